"""The short queries of an event loop, each of which wakes the loop once and has no task or timer of its own."""

import asyncio
import contextlib
import time
from collections.abc import Callable
from functools import partial

import zenoh
from zenoh.handlers import Callback

from ._channel import Channel, Query
from ._doorbell import TOKEN_BYTES, Doorbell
from ._failover import Pending

_TICK = 0.05
"""Interval at which deadlines are checked, and samples are taken from queries that a frozen replica keeps open."""


class Flight:
    """A query that its first sample decides."""

    __slots__ = "deadline", "error", "key", "pending", "replies"

    def __init__(self, key: str, deadline: float) -> None:
        self.key = key
        self.deadline = deadline
        self.replies: list[zenoh.Reply] = []
        self.error: Exception | None = None
        """Why the query was not sent."""
        self.pending: Pending | None = None

    def query(self) -> Query | None:
        """Returns what to send, unless nobody waits any longer. The sending thread may call this."""
        raise NotImplementedError

    def land(self) -> bool:
        """Is called once on the loop, when the query has ended. Returns whether a serving replica replied."""
        raise NotImplementedError


class Flights:
    """Sends flights in order. They end without a reply when the channel moves or closes."""

    def __init__(self, channel: Channel, loop: asyncio.AbstractEventLoop) -> None:
        self._channel, self._loop = channel, loop
        self._flights: dict[bytes, Flight] = {}
        self._bell = Doorbell(loop, self._land)
        self._count = 0
        self._is_ticking = False
        channel.interrupts.add(self.interrupt)

    def start(self, flight: Flight, size: int) -> None:
        channel = self._channel
        self._count += 1
        token = self._count.to_bytes(TOKEN_BYTES, "little")
        self._flights[token] = flight
        if channel.can_move:
            flight.pending = channel.monitor(flight.key, flight.deadline - time.monotonic())
        if not self._is_ticking:
            self._is_ticking = True
            self._loop.call_later(_TICK, self._tick)
        if channel.cannot_block(size):
            self._send(flight, partial(self._bell.ring, token))
        else:
            channel.submit(partial(self._send, flight, partial(self._bell.ring, token)))
        channel.unanswered = token

    def interrupt(self) -> None:
        """Ends the flights. Any thread may call this."""
        for flight in self._flights.copy().values():
            flight.deadline = 0
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._sweep)

    def retire(self) -> None:
        """Lets the pipe be closed when the channel is used by another loop. The timer ends the remaining flights."""
        self._channel.interrupts.discard(self.interrupt)
        if self._loop.is_closed():
            self._bell.close()
        else:
            self._loop.call_soon_threadsafe(self._bell.close)

    def _send(self, flight: Flight, ring: Callable[[], object]) -> None:
        try:
            if (timeout := flight.deadline - time.monotonic()) > 0 and (query := flight.query()) is not None:
                self._channel.send(query, timeout, Callback(flight.replies.append, ring, indirect=False))
                return
        except Exception as error:  # noqa: BLE001 - The callers raise it.
            flight.error = error
        ring()

    def _land(self, token: bytes) -> None:
        if (flight := self._flights.pop(token, None)) is not None:
            is_served = flight.land()
            if is_served and self._channel.unanswered == token:
                self._channel.unanswered = None
            if flight.pending is not None:
                self._channel.settle(flight.pending, is_served=is_served)

    def _tick(self) -> None:
        self._is_ticking = bool(self._flights)
        if self._is_ticking:
            self._loop.call_later(_TICK, self._tick)
            self._sweep()

    def _sweep(self) -> None:
        now = time.monotonic()
        for token, flight in self._flights.copy().items():
            if now >= flight.deadline or flight.error or any(reply.ok is not None for reply in flight.replies):
                self._land(token)
        if self._channel.is_closed:
            self._bell.close()
