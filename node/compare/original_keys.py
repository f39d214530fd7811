"""Scenarios on a fleet's own keys under `grid/`, which a zenohd storage or an odgm capture stores.

The client is a stock zenoh session with default settings, and does not know which system answers.
"""

import contextlib
import statistics
import time
from collections.abc import Callable, Iterable
from typing import Protocol

import zenoh

BLOCK = zenoh.CongestionControl.BLOCK
VALUE_BYTES = 256
KEYS = 10_000
# Samples in flight in the rate scenario: fewer than a partition queues, so that none is dropped.
WINDOW = 2_000


class Figures(Protocol):
    def note(self, name: str, value: object) -> None: ...


class Servers(Protocol):
    def open(self, number: int) -> zenoh.Session: ...
    def serving(self, collection: str) -> int: ...
    def end(self, which: Iterable[int]) -> None: ...
    def restart(self) -> None: ...


Start = Callable[[], contextlib.AbstractContextManager[Servers]]


def samples(session: zenoh.Session, selector: str) -> list[zenoh.Sample]:
    return [reply.ok for reply in session.get(selector) if reply.ok]


def holds_soon(condition: Callable[[], bool], seconds: float = 20) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.001)
    return True


def has_value(session: zenoh.Session, key: str, value: bytes) -> bool:
    return any(sample.payload.to_bytes() == value for sample in samples(session, key))


def put_and_wait(session: zenoh.Session, key: str, value: bytes) -> None:
    session.put(key, value, congestion_control=BLOCK)
    if not holds_soon(lambda: has_value(session, key, value)):
        raise TimeoutError(f"{key} was not stored")


def behavior(figures: Figures, start: Start, rounds: int) -> None:
    """Puts, gets, deletes and history, before and after SIGKILL of all processes."""
    keys = [f"grid/fleet/site{site}/robot{robot}/battery" for site in range(10) for robot in range(100)]
    card = "grid/fleet/site0/robot0"
    for _ in range(rounds):
        with start() as servers:
            session = servers.open(0)
            for key in keys[:-1]:
                session.put(key, b"87", congestion_control=BLOCK)
            put_and_wait(session, keys[-1], b"87")
            took = []
            for number in range(100):
                began = time.monotonic()
                put_and_wait(session, card, str(number).encode())
                took.append(time.monotonic() - began)
            figures.note("ms until a put can be read, p50", round(statistics.median(took) * 1000, 2))
            figures.note("versions, of 100, that _time returns", len(samples(session, f"{card}?_time=[now(-1h)..]")))
            session.put(card, b"{}", encoding="application/json", attachment=b"by=alice", congestion_control=BLOCK)
            session.delete("grid/fleet/site9/**", congestion_control=BLOCK)
            put_and_wait(session, "grid/done", b"")
            for when in ("", ", after SIGKILL"):
                if when:
                    servers.restart()
                    session = servers.open(0)
                replies = list(session.get("grid/fleet/**"))
                figures.note(f"samples of a wildcard get, of 901{when}", sum(bool(reply.ok) for reply in replies))
                figures.note(f"error replies{when}", sum(not reply.ok for reply in replies))
                found = next(iter(samples(session, card)), None)
                figures.note(f"encoding{when}", found and str(found.encoding))
                attachment = found.attachment if found else None
                figures.note(f"attachment{when}", attachment and attachment.to_string())


def failover(figures: Figures, start: Start, rounds: int, count: int = 1000) -> None:
    """Publishes 200 samples a second through one server while another is killed: in odgm, the serving one."""
    for _ in range(rounds):
        with start() as servers:
            victim = servers.serving("grid")
            session = servers.open(0 if victim else 1)
            put_and_wait(session, "grid/ready", b"")
            for number in range(count):
                if number == count // 4:
                    servers.end([victim])
                session.put(f"grid/fleet/{number}", b"87", congestion_control=BLOCK)
                time.sleep(0.005)
            put_and_wait(session, "grid/done", b"")
            figures.note(f"samples stored, of {count}", len(samples(session, "grid/fleet/*")))


def stored_per_second(session: zenoh.Session, prefix: str, seconds: float) -> float:
    """Publishes windows of samples, each after the last sample of the previous one can be read."""
    keys = [zenoh.KeyExpr(f"{prefix}/robot{number}") for number in range(KEYS)]
    sent, began = 0, time.monotonic()
    while time.monotonic() - began < seconds:
        value = str(time.time_ns()).encode().ljust(VALUE_BYTES)
        for number in range(sent, sent + WINDOW - 1):
            session.put(keys[number % KEYS], value, congestion_control=BLOCK)
        sent += WINDOW
        put_and_wait(session, f"{prefix}/last", value)
    return sent / (time.monotonic() - began)


def rate(figures: Figures, start: Start, rounds: int, seconds: float = 3) -> None:
    """Captured samples and plain puts, in interleaved runs on one cluster, each through its serving node."""
    with start() as servers:
        prefixes = {"grid": "grid", "default": "odgm/default/0"}
        sessions = {collection: servers.open(servers.serving(collection)) for collection in prefixes}
        ratios = []
        for number in range(-1, rounds):
            order = sorted(prefixes, reverse=number % 2 == 1)
            rates = {name: stored_per_second(sessions[name], prefixes[name], seconds) for name in order}
            if number >= 0:  # the first round creates the keys
                figures.note("captured samples/s", round(rates["grid"]))
                figures.note("plain puts/s", round(rates["default"]))
                ratios.append(rates["grid"] / rates["default"])
        figures.note("captured / plain, median", round(statistics.median(ratios), 2))
