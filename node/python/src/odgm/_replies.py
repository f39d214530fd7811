"""The replies to one query, for a thread or for a task."""

import time
from collections import deque
from collections.abc import Callable
from typing import TypeAlias

import zenoh
from zenoh.handlers import Callback, Handler

from ._waiting import Signal


class ThreadReplies:
    """Replies in zenoh's own queue, whose `recv` handles Ctrl-C."""

    def __init__(self, handler: "Handler[zenoh.Reply]") -> None:
        self._handler = handler
        self.is_exhausted = False

    def poll(self) -> zenoh.Reply | None:
        try:
            return self._handler.try_recv()
        except zenoh.ZError:
            self.is_exhausted = True
            return None

    async def next(self) -> zenoh.Reply | None:
        """Returns `None` when the query has ended."""
        return next(self._handler, None)


class TaskReplies:
    """Replies that zenoh's threads pass to an event loop. The timeout includes the wait for the sending thread."""

    def __init__(self, timeout: float, in_flight: set["TaskReplies"]) -> None:
        self._deadline, self._in_flight = time.monotonic() + timeout, in_flight
        self._replies: deque[zenoh.Reply | BaseException] = deque()
        self._changed = Signal()
        self._is_sent = self._is_dropped = False
        in_flight.add(self)

    @property
    def _time_left(self) -> float:
        return self._deadline - time.monotonic()

    @property
    def is_exhausted(self) -> bool:
        return self._time_left <= 0 and not self._replies

    def send(self, query: Callable[["Callback[zenoh.Reply]", float], object]) -> None:
        """Sends the query, unless it has timed out or was cancelled meanwhile. Blocks while the link is congested."""
        if (timeout := self._time_left) <= 0:
            self.end()
            return
        try:
            # An indirect callback would start a thread for each query.
            query(Callback(self._add, self._dropped, indirect=False), timeout)
        except BaseException as error:  # noqa: BLE001 - `poll` raises it.
            self._add(error)
            self._is_dropped = True
        self._is_sent = True
        if self._is_dropped:
            self.end()

    def _dropped(self) -> None:
        """zenoh also drops the callback of a query that fails, which must not end before its error is stored."""
        self._is_dropped = True
        if self._is_sent:
            self.end()

    def _add(self, reply: zenoh.Reply | BaseException) -> None:
        self._replies.append(reply)
        self._changed.set()

    def end(self) -> None:
        self._deadline = 0
        self._in_flight.discard(self)
        self._changed.set()

    def poll(self) -> zenoh.Reply | None:
        reply = self._replies.popleft() if self._replies else None
        if isinstance(reply, BaseException):
            raise reply
        return reply

    async def next(self) -> zenoh.Reply | None:
        """Returns `None` when the query has ended. A cancellation ends it."""
        try:
            while (reply := self.poll()) is None and not self.is_exhausted:
                await self._changed.wait(self._time_left)
                self._changed.clear()
        except BaseException:
            self.end()
            raise
        return reply


Replies: TypeAlias = ThreadReplies | TaskReplies
