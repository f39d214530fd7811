"""soak.py PROGRAM [MINUTES]: checks that the resources of three nodes with TLS and logins level off, by default in an hour.

The amount of data stays constant, while clients, watches, collections and leaders come and go. Exits with 1 if the
mean of a figure is higher in the last quarter of the run than in the second, by more than it usually varies. Other work
on the machine changes the rate of writes, and so the figures. Needs `openssl`, and `psutil` and `eclipse-zenoh` for
Python.
"""

import contextlib
import itertools
import os
import pathlib
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable

os.environ["ODGM"] = sys.argv[1]
NODE = pathlib.Path(__file__).resolve().parents[1]
sys.path[:0] = [str(NODE / "tests/support"), str(NODE / "python/src")]

import odgm
import psutil
from nodes import PROGRAM, Node, prepare_cluster, running
from stock import PASSWORD, configure

SECONDS = 60 * float(sys.argv[2] if sys.argv[2:] else 60)
INTERVAL = 15
MAX_GROWTH = {"memory, MiB": 1.05, "threads": 1.05, "descriptors": 1.1, "disk, MiB": 1.2, "metric series": 1.1}
EVENTS = {"retain": {"count": 2000}}
# The default budgets would take hours to fill.
STORAGE = {"log": {"cache_bytes": "8MiB"}, "data": {"cache_bytes": "8MiB", "write_buffer_bytes": "32MiB"}}
# A log grows until its partition takes a snapshot or flushes. With tiny values, the first time is after several hours.
PADDING = os.urandom(2048).hex()
COLLECTIONS = [
    {"name": "things", "partitions": 4, "events": EVENTS},
    {"name": "twins", "partitions": 1, "replication": "mst", "events": EVENTS, "capture": [{"keys": "door/*"}]},
    {"name": "jobs", "partitions": 1, "events": EVENTS},
    {"name": "levels", "partitions": 1, "events": EVENTS, "capture": [{"keys": "tank/*", "series": "2m"}]},
]


class Load:
    """The activities. Each gets a number that it has not had before."""

    def __init__(self, nodes: list[Node], directory: pathlib.Path) -> None:
        self.nodes, self.cacert, self.password = nodes, directory / "ca.pem", directory / "password"
        self.password.write_text(PASSWORD)
        self.grid = self.connect(nodes)

    def connect(self, nodes: list[Node]) -> odgm.Grid:
        return odgm.connect([it.endpoint for it in nodes], user="admin", password=PASSWORD, cacert=self.cacert)

    def command(self, *arguments: str) -> list[str]:
        login = ["--user", "admin", "--password-file", str(self.password), "--cacert", str(self.cacert)]
        return [str(PROGRAM), "--connect", random.choice(self.nodes).endpoint, *login, *arguments]

    def write(self, number: int) -> None:
        self.grid.collection("things").put_many({f"thing{random.randrange(1000)}": os.urandom(8192) for _ in range(4)})
        # So many keys fill the caches of the partitions within the first quarter.
        self.grid.collection("things").put_many({f"session{number}-{key}": "online" for key in range(8)}, ttl=30)
        self.grid.collection("twins").put(f"twin{number % 100}", {"seen": number, "notes": PADDING})
        self.grid.session.put(f"tank/{number % 20}", f"{number} {PADDING}")
        self.grid.session.put(f"door/{number % 20}", random.choice(["open", "shut"]))

    def work(self, number: int) -> None:
        jobs = self.grid.collection("jobs")
        jobs.put(f"job{number}", 40 * PADDING)
        with self.grid.collection("things").lock(f"lock{number}", ttl=10):
            while claim := jobs.claim():
                claim.finish()

    def visit(self, number: int) -> None:
        with self.connect([random.choice(self.nodes)]) as grid:
            things = grid.collection("things")
            with things.watch(f"visitor{number}"), grid.collection("twins").cache():
                things.put(f"visitor{number}", "here", ttl=5)

    def kill_watcher(self, number: int) -> None:
        pattern = "things" if number % 2 else f"things/unused{number}"
        command = self.command("watch", pattern)
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT) as watcher:
            time.sleep(2)
            watcher.kill()

    def replace_collection(self, number: int) -> None:
        name = f"trial{number}"
        try:
            trial = self.grid.create_collection(name, partitions=2, replication="mst" if number % 2 else "raft")
            trial.put_many({f"key{key}": key for key in range(100)})
        finally:
            self.grid.delete_collection(name)

    def transfer(self, number: int) -> None:
        transfer = self.command("shard", "transfer", f"things/{number % 4}", "--to", random.choice(self.nodes).name)
        subprocess.run(transfer, check=True, capture_output=True)

    def freeze(self, number: int) -> None:
        with self.nodes[number % 3].frozen():
            time.sleep(4)


def repeat(activity: Callable[[int], None], pause: float, stop: threading.Event, results: Counter[str]) -> None:
    for number in itertools.count():
        if stop.wait(pause):
            return
        try:
            activity(number)
            results[activity.__name__] += 1
        except (odgm.Error, subprocess.CalledProcessError) as error:
            results[f"{activity.__name__}: {type(error).__name__}"] += 1


def disk_bytes(directory: pathlib.Path) -> int:
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += 512 * os.lstat(os.path.join(folder, name)).st_blocks
    return total


def measure(nodes: list[Node]) -> list[int]:
    """Returns the figures, summed over the nodes."""
    each = []
    for node in nodes:
        process = psutil.Process(node.pid)
        series = sum(line[:1].isalpha() for line in node.http("/metrics").splitlines())
        # The kernel evicts the pages of the program's file, which would hide a leak.
        pages = process.memory_info()
        memory, disk = (pages.rss - pages.shared) >> 20, disk_bytes(node.directory / "data") >> 20
        each.append((memory, process.num_threads(), process.num_fds(), disk, series))
    return [sum(column) for column in zip(*each, strict=True)]


def run(directory: pathlib.Path) -> list[list[int]]:
    nodes = prepare_cluster(directory, *COLLECTIONS)
    configure(nodes, directory, "peer", "tls")
    for node in nodes:
        node.config["storage"] = STORAGE
    rows, stop, results = [], threading.Event(), Counter[str]()
    with running(nodes), contextlib.ExitStack() as stack:
        load = Load(nodes, directory)
        stack.enter_context(load.grid)
        # zenoh can keep a closed client for as long as another one subscribes to the same keys.
        for node in nodes:
            stack.enter_context(stack.enter_context(load.connect([node])).collection("twins").cache())
        # With thousands of collections and visitors, a few kilobytes that remain of each show in the total.
        pauses = {load.write: 0.1, load.work: 1, load.visit: 1, load.kill_watcher: 2}
        for activity, pause in (pauses | {load.replace_collection: 1, load.transfer: 10, load.freeze: 180}).items():
            thread = threading.Thread(target=repeat, args=(activity, pause, stop, results))
            thread.start()
            stack.callback(thread.join)
        stack.callback(stop.set)
        for _ in range(int(SECONDS / INTERVAL)):
            time.sleep(INTERVAL)
            rows.append(measure(nodes))
            print(*rows[-1], file=sys.stderr)
    print(dict(results))
    if any(results[name.partition(":")[0]] < count for name, count in results.items()):
        sys.exit("an activity failed more often than it succeeded")
    return rows


with tempfile.TemporaryDirectory() as scratch:
    measured = run(pathlib.Path(scratch))
quarter, has_grown = len(measured) // 4, False
for (figure, limit), values in zip(MAX_GROWTH.items(), zip(*measured, strict=True), strict=True):
    means = [sum(values[start * quarter : (start + 1) * quarter]) // quarter for start in range(4)]
    has_grown |= means[3] > limit * means[1]
    print(f"{figure}, mean of each quarter:", *means)
sys.exit(has_grown)
