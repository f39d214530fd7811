"""A subscription that follows its channel to another node."""

import contextlib
import threading
from collections import deque
from collections.abc import Iterable
from typing import Any

import zenoh
from zenoh.handlers import Callback, Handler, RingChannel

from ._channel import Channel, check_not_forked, is_forked
from ._failover import Pending
from ._waiting import Signal, is_blocking

MAX_EVENTS = 4096
"""Capacity of zenoh's queue of a subscription, which a thread empties. The oldest events are dropped, and replayed later."""
MAX_EVENT_BYTES = 32 << 20
"""Maximum size of the events in each queue of this package."""
EVENT_OVERHEAD_BYTES = 512


class Subscription:
    """The samples of a key expression, in a bounded queue. Call `declare` first, and `close` even if that fails."""

    def __init__(self, channel: Channel, key: str) -> None:
        self._channel = channel
        self._samples: deque[tuple[zenoh.Sample, int]] = deque()
        self._bytes, self._queueing = 0, threading.Lock()
        self._woken = Signal()
        self._is_for_task = not is_blocking()
        self.closed = False
        self.has_moved = False
        """Set when events may have been lost because the channel has moved."""
        self._key, self._declaring = key, threading.Lock()
        self._session: zenoh.Session | None = None
        self._subscribers: list[zenoh.Subscriber[Any]] = []
        self._monitored: list[Pending] = []
        channel.after_move.add(self.declare)
        channel.cleanups.add(self.close)

    def declare(self) -> None:
        """Subscribes on the current session of the channel."""
        with self._declaring:
            self._channel.on_session(self._declare_on)

    def _declare_on(self, session: zenoh.Session) -> None:
        if session is self._session:
            return
        if self._is_for_task:
            self._subscribers = [session.declare_subscriber(self._key, Callback(self._add, indirect=False))]
        else:
            subscriber = session.declare_subscriber(self._key, RingChannel(MAX_EVENTS))
            handler, self._subscribers = subscriber.handler, [subscriber]
            self._channel.spawn_thread("events", lambda: self._receive(session, subscriber, handler))
        self.has_moved, self._session = self._session is not None, session
        self.wake()
        if self.closed:
            self.close()

    def _receive(self, session: zenoh.Session, _subscriber: object, handler: "Handler[zenoh.Sample]") -> None:
        """Keeps the subscriber until its session has closed, because undeclaring can block on a frozen node."""
        for sample in handler:
            self._add(sample)
        if session is self._channel.session:
            self.closed = True
        self._woken.set()

    def _add(self, sample: zenoh.Sample) -> None:
        size = len(sample.payload) + len(sample.attachment or b"") + EVENT_OVERHEAD_BYTES
        with self._queueing:
            while self._samples and self._bytes + size > MAX_EVENT_BYTES:
                self._bytes -= self._samples.popleft()[1]
            self._samples.append((sample, size))
            self._bytes += size
        self._woken.set()

    def monitor(self, keys: Iterable[str]) -> None:
        """Keeps checking that the node reaches these keys, because missing events are not noticed otherwise."""
        self._channel.pending.difference_update(self._monitored)
        self._monitored = [self._channel.monitor(key) for key in keys]

    async def take(self, timeout: float) -> list[zenoh.Sample]:
        """Returns the samples that have arrived. If there are none, waits for one, for `wake`, or for `timeout`."""
        check_not_forked()
        await self._woken.wait(timeout)
        self._woken.clear()
        with self._queueing:
            samples, self._samples, self._bytes = self._samples, deque(), 0
        return [sample for sample, _ in samples]

    def wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        """Takes no lock of this object, because the garbage collector may call it in any thread."""
        self.closed = True
        if is_forked():
            return
        self._channel.cleanups.discard(self.close)
        self._channel.after_move.discard(self.declare)
        self.monitor(())
        self.wake()
        self._channel.submit(self._undeclare)

    def _undeclare(self) -> None:
        with contextlib.suppress(IndexError, zenoh.ZError):  # It is closed already.
            self._subscribers.pop().undeclare()  # type: ignore[no-untyped-call]
