"""A subscription that follows its channel to another node."""

import contextlib
import threading
import time
from collections import deque
from typing import Any

import zenoh
from zenoh.handlers import Callback, Handler, RingChannel

from ._channel import Channel, check_not_forked, is_forked
from ._waiting import Signal, is_blocking

MAX_EVENTS = 4096
"""Capacity of zenoh's queue of a subscription, which a thread empties. The oldest events are dropped, and replayed later."""
MAX_EVENT_BYTES = 32 << 20
"""Maximum size of the events in each queue of this package."""
EVENT_OVERHEAD_BYTES = 512


class Subscription:
    """The samples of a key expression, in a bounded queue. Call `declare` first, and `close` even if that fails."""

    def __init__(self, channel: Channel, key: str, tokens: str) -> None:
        """`tokens` matches the liveliness tokens of the publishers."""
        self._channel = channel
        self._samples: deque[tuple[zenoh.Sample, int]] = deque()
        self._bytes, self._queueing = 0, threading.Lock()
        self._woken = Signal()
        self._is_for_task = not is_blocking()
        self.closed = False
        self._has_moved = False
        self._tokens = tokens
        self._token_changes: Handler[zenoh.Sample] | None = None
        self._key, self._declaring = key, threading.Lock()
        self._session: zenoh.Session | None = None
        self._subscribers: list[zenoh.Subscriber[Any]] = []
        channel.after_move.add(self.declare)
        channel.cleanups.add(self.close)

    def declare(self) -> None:
        """Subscribes on the current session of the channel."""
        with self._declaring:
            self._channel.on_session(self._declare_on)

    def _declare_on(self, session: zenoh.Session) -> None:
        if session is self._session:
            return
        # Without the history, zenoh would not report the loss of a token that exists already.
        tokens = session.liveliness().declare_subscriber(self._tokens, RingChannel(1), history=True)
        self._token_changes = tokens.handler
        if self._is_for_task:
            self._subscribers = [tokens, session.declare_subscriber(self._key, Callback(self._add, indirect=False))]
        else:
            subscriber = session.declare_subscriber(self._key, RingChannel(MAX_EVENTS))
            handler, self._subscribers = subscriber.handler, [tokens, subscriber]
            self._channel.spawn_thread("events", lambda: self._receive(session, (tokens, subscriber), handler))
        self._has_moved, self._session = self._session is not None, session
        self.wake()
        if self.closed:
            self.close()

    def _receive(self, session: zenoh.Session, _subscribers: object, handler: "Handler[zenoh.Sample]") -> None:
        """Keeps the subscribers until their session has closed, because undeclaring can block on a frozen node."""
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

    @property
    def is_empty(self) -> bool:
        return not self._samples

    def was_interrupted(self) -> bool:
        """Returns whether the channel has moved, or a publisher was lost or found, since the last call."""
        if self._has_moved:
            self._has_moved = False
            return True
        with self._channel.call(), contextlib.suppress(zenoh.ZError):  # It has just been closed.
            return self._token_changes is not None and self._token_changes.try_recv() is not None
        return False

    def monitor(self, keys: list[str]) -> None:
        """Keeps checking that the node reaches these keys, because a frozen node looks like an idle one."""
        self._channel.watched[self] = keys
        if self.closed:
            self._channel.watched.pop(self, None)

    def postpone_probe(self) -> None:
        """Notes that a monitored request is checking the node already."""
        self._channel.probed = time.monotonic()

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
        self._channel.watched.pop(self, None)
        self.wake()
        self._channel.submit(self._undeclare)

    def _undeclare(self) -> None:
        while self._subscribers:
            with contextlib.suppress(IndexError, zenoh.ZError):  # It is closed already.
                self._subscribers.pop().undeclare()  # type: ignore[no-untyped-call]
