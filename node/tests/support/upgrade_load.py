"""Clients that write, read and watch during an upgrade, and check every reply."""

import itertools
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Self

import odgm
from nodes import Node, until

INDEXES = [{"name": "group", "path": "/group"}]
KINDS = ["raft", "mst", "eventual", "none"]
COLLECTIONS = [
    *({"name": kind, "replication": kind, "partitions": 2, "indexes": INDEXES} for kind in KINDS),
    {"name": "counters", "partitions": 3},
    {"name": "jobs", "partitions": 1},
    {"name": "locks", "partitions": 1},
]
PAUSE_SECONDS = 0.2


class Load:
    """Runs inside a `with` block. `check` raises the first failure of any client."""

    def __init__(self, nodes: list[Node], formats: int) -> None:
        self._grid = odgm.connect(",".join(node.endpoint for node in nodes), timeout=60)
        self._readers = {node.name: odgm.connect(node.endpoint, timeout=2) for node in nodes}
        counters = self._grid.collection("counters")
        self._counts = dict.fromkeys({counters.partition(key): key for key in "abcdefghijkl"}.values(), 0)
        self._written = dict.fromkeys(KINDS, 0)
        self._watch = counters.watch()
        self._watched = self._counts.copy()
        self._token = 0
        self._clients: dict[str, Callable[[int], None]] = {
            "increment": self._increment,
            **{f"write {kind}": partial(self._write, kind) for kind in KINDS},
            **{f"read {name}": partial(self._read, grid) for name, grid in self._readers.items()},
            **({"lock": self._lock, "claim": self._claim} if formats >= 5 else {}),
        }
        self._stop, self._pool = threading.Event(), ThreadPoolExecutor(len(self._clients) + 1)
        self._running: list[Future[None]] = []
        self.rounds: Counter[str] = Counter()

    def __enter__(self) -> Self:
        self._running = [self._pool.submit(self._repeat, name) for name in self._clients]
        self._running.append(self._pool.submit(self._follow))
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for grid in self._grid, *self._readers.values():
            grid.close()
        self._pool.shutdown()

    def check(self, without: Node | None = None) -> None:
        """Waits until the clients have advanced, and every write that was acknowledged before is stored and watched.

        The clients that depend on the node `without` need not advance.
        """
        before, counts, written = self.rounds.copy(), self._counts.copy(), self._written.copy()
        names = self._clients.keys() - ({f"read {without.name}", "write none"} if without else set())

        def has_advanced() -> bool:
            for ended in filter(Future.done, self._running):
                ended.result()
            is_watched = all(self._watched[key] >= count for key, count in counts.items())
            return is_watched and all(self.rounds[name] > before[name] + 5 for name in names)

        until(has_advanced)
        for kind, count in written.items():
            if kind in ("mst", "eventual"):
                until(partial(self._is_stored, kind, count))
            elif f"write {kind}" in names:
                assert self._is_stored(kind, count), f"{kind} lost a write"

    def _is_stored(self, kind: str, count: int) -> bool:
        collection = self._grid.collection(kind)
        stored = {item.json()["number"] for item in collection.list()}
        indexed = {item.json()["number"] for item in collection.list(index="group", eq=0)}
        return stored >= set(range(count)) and indexed >= set(range(0, count, 3))

    def _repeat(self, name: str) -> None:
        for number in itertools.count():
            if self._stop.wait(PAUSE_SECONDS):
                return
            try:
                self._clients[name](number)
                self.rounds[name] += 1
            except odgm.Error as error:
                # These clients depend on one node, which may be down.
                if not (error.retry and name.startswith(("read", "write none"))):
                    raise

    def _increment(self, _: int) -> None:
        for key, last in self._counts.items():
            count = self._grid.collection("counters").increment(key)
            assert count == last + 1, f"an increment was lost or repeated: {count} follows {last}"
            self._counts[key] = count

    def _write(self, kind: str, _: int) -> None:
        number = self._written[kind]
        self._grid.collection(kind).put(f"key{number}", {"number": number, "group": number % 3}, ttl=36_000)
        self._written[kind] += 1

    def _read(self, grid: odgm.Grid, _: int) -> None:
        for key, acknowledged in self._counts.items():
            item = grid.collection("counters").get(key)
            assert (int(item.value) if item else 0) >= acknowledged, f"stale read after {acknowledged}: {item}"

    def _follow(self) -> None:
        for event in self._watch:
            assert int(event.value) == self._watched[event.key] + 1, f"an event is missing before {event}"
            self._watched[event.key] += 1

    def _lock(self, _: int) -> None:
        with self._grid.lock("locks/dock", ttl=120) as lock:
            assert lock.token > self._token, f"token {lock.token} follows {self._token}"
            self._token = lock.token

    def _claim(self, number: int) -> None:
        jobs = self._grid.collection("jobs")
        jobs.put(f"job{number}", number)
        claim = jobs.claim(ttl=120, wait=30)
        assert claim and claim.json() == number, f"{claim} instead of job {number}"
        claim.finish()
