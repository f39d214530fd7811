"""The thread that checks the node of a client with several endpoints, and moves the client.

zenoh leaves a node only when the connection closes, and cannot be told to leave one. Each session here therefore has
one endpoint, and a move replaces the session. A check is a generator, which advances once per tick.
"""

import contextlib
import math
import random
import time
import weakref
from collections.abc import Iterator

import zenoh

from . import _probe
from ._background import in_background
from ._channel import Channel
from ._dial import Dial, Opener, first, is_connected
from ._errors import Closed, Error
from ._failover import CHECK_INTERVAL, CHECK_TIMEOUT, OVERDUE, PROBE_INTERVAL, Check, Failover, Pending

_TICK, _IDLE_TICK = 0.025, 0.15
_WATCH_PROBE_INTERVAL = 3.0
"""Interval of the one probe that all watches of a channel share."""
_MAX_CHECKS = 64
_SERVICE_CONNECTIONS = 5
"""The connections among which a client with one endpoint chooses. At a Service, each may reach another node."""


def open_channel(opener: Opener, endpoints: list[str], root: str) -> Channel:
    """Connects to the first endpoint that responds. The channel is monitored until it is closed or collected."""
    endpoint, session = first(opener, endpoints)
    monitor = _Monitor(opener, endpoints * (_SERVICE_CONNECTIONS if len(endpoints) == 1 else 1), root, endpoint)
    channel = Channel(session, owned=True, open_lasting=monitor.open_lasting)
    reference = weakref.ref(channel)
    in_background("failover", lambda: monitor.run(reference))
    return channel


class _Monitor:
    def __init__(self, opener: Opener, endpoints: list[str], root: str, endpoint: int) -> None:
        self._opener, self._endpoints, self._root = opener, endpoints, root
        self._failover = Failover(endpoint)
        self._checks: dict[str, Iterator[bool]] = {}
        self._spares: list[Dial] = []
        """One more connection to each endpoint, including the current one."""
        self._spares_needed = -math.inf
        self._random = random.Random()

    def open_lasting(self) -> zenoh.Session:
        current = self._failover.current
        return self._opener(self._endpoints[current:] + self._endpoints[:current])

    def run(self, reference: "weakref.ref[Channel]") -> None:
        try:
            while (channel := reference()) is not None:
                channel.check_open()
                # After a failure in zenoh, the next check starts again. No thread can start during the exit.
                with contextlib.suppress(Error, RuntimeError), channel.call():
                    if self._must_move(channel):
                        session = self._spares[self._failover.current].take()
                        self._checks.clear()
                        self._end_spares()
                        channel.move_to(session)
                pause = self._pause(channel)
                del channel
                time.sleep(pause)
        except Closed:
            pass
        finally:
            self._end_spares()

    def _pause(self, channel: Channel) -> float:
        soon = time.monotonic() + _IDLE_TICK
        is_due = any(min(pending.due, pending.until) < soon for pending in channel.pending.copy())
        return _TICK if is_due or self._checks or self._spares else _IDLE_TICK

    def _must_move(self, channel: Channel) -> bool:
        now, current = time.monotonic(), channel.session
        if not is_connected(current):
            for endpoint in range(len(self._endpoints)):
                if self._spare(endpoint) is not None:
                    self._failover = Failover(endpoint)
                    return True
        if now >= channel.probed + _WATCH_PROBE_INTERVAL and (watches := list(channel.watched.values())):
            channel.probed = now
            channel.pending.add(Pending(self._random.choice(self._random.choice(watches)), now, now))
        for pending in channel.pending.copy():
            if now >= pending.due:
                subject = _probe.subject(self._root, pending.key)
                if subject not in self._checks and len(self._checks) < _MAX_CHECKS:
                    self._checks[subject], pending.due = self._check(current, pending.key), now + CHECK_INTERVAL
                if now >= pending.until:
                    channel.pending.discard(pending)
        for subject, check in list(self._checks.items()):
            if moves := next(check, None):
                return True
            if moves is None:
                del self._checks[subject]
        if self._spares and now > self._spares_needed + CHECK_TIMEOUT:
            self._checks.clear()  # They may be waiting for a ping on a spare connection.
            self._end_spares()
        return False

    def _check(self, current: zenoh.Session, key: str) -> Iterator[bool]:
        """Sends probes until the rule decides. Yields whether to move."""
        own, check = self._failover.current, Check(time.monotonic())
        probes: list[tuple[int, _probe.Query]] = []
        sent = [-math.inf] * len(self._endpoints)
        for _ in self._until_congested(current):
            now = time.monotonic()
            for endpoint, probe in probes:
                if probe.poll().is_served:
                    check.served(endpoint, probe.sent, now)
            step = self._failover.step(check, now)
            if step == "stay":
                break
            if step == "move":
                yield True
            for endpoint in range(len(sent)) if step == "probe all" else [own]:
                session = current if endpoint == own else self._spare(endpoint)
                if session is not None and now >= sent[endpoint] + PROBE_INTERVAL:
                    sent[endpoint] = now
                    probes.append((endpoint, _probe.probe(session, self._root, key)))
            yield False
        yield from _sleep(OVERDUE)  # Limits the rate of checks when many requests are slow.

    def _until_congested(self, current: zenoh.Session) -> Iterator[bool]:
        """Ends when the node replies on a second connection much sooner than on the current one.

        Probes then wait behind a large transfer, which a move would only start again.
        """
        while True:
            yield False
            if self._spares and (second := self._spares[self._failover.current].session) is not None:
                ping = _probe.ping(current, self._root)
                for _ in self._two_pings(second):
                    yield False
                    if ping.poll().has_ended:
                        break
                else:
                    self._spares_needed = time.monotonic()
                    return
                yield from _sleep(PROBE_INTERVAL)

    def _two_pings(self, session: zenoh.Session) -> Iterator[bool]:
        for _ in range(2):
            ping = _probe.ping(session, self._root)
            yield from _sleep(PROBE_INTERVAL / 2)
            while not ping.poll().has_ended or ping.has_timed_out or not is_connected(session):
                yield False

    def _spare(self, endpoint: int) -> zenoh.Session | None:
        """Returns the spare connection to an endpoint. The first call starts to connect to all."""
        self._spares = self._spares or [Dial(self._opener, endpoint) for endpoint in self._endpoints]
        self._spares_needed = time.monotonic()
        session = self._spares[endpoint].session
        return session if session is not None and is_connected(session) else None

    def _end_spares(self) -> None:
        while self._spares:
            self._spares.pop().end()


def _sleep(seconds: float) -> Iterator[bool]:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield False
