"""Queries, subscriptions and threads on a zenoh session that can be replaced, and their shutdown.

No Python callback is given to zenoh: it would run in a thread that keeps the interpreter from exiting. Replies and
samples arrive in zenoh's own queues instead, whose `recv` handles Ctrl-C. A daemon thread that returns from zenoh while
the interpreter is finalizing can abort the process, so an exit handler closes each channel and waits for such calls.
"""

import atexit
import contextlib
import ctypes
import math
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

import zenoh
from zenoh.handlers import FifoChannel, Handler, RingChannel

from ._errors import Closed, Error
from ._failover import OVERDUE, Pending

_T = TypeVar("_T")

MAX_REPLIES = 1 << 16
"""Capacity of the queue of a query. A page must fit, because a full queue blocks the whole session."""
MAX_EVENTS = 4096
"""Capacity of zenoh's queue of a subscription, which a thread empties. The oldest events are dropped, and replayed later."""
MAX_EVENT_BYTES = 32 << 20
"""Maximum size of the events in each queue of this package."""
EVENT_OVERHEAD_BYTES = 512
_SHUTDOWN_TIMEOUT = 2.0
_EXIT_TIMEOUT = 4.0
"""How long the exit waits for background threads. By default, an attempt to connect ends sooner."""


class Channel:
    """A session, and everything that must end before it is closed."""

    def __init__(
        self, session: zenoh.Session, *, owned: bool, open_lasting: Callable[[], zenoh.Session] | None = None
    ) -> None:
        """A channel that moves needs `open_lasting`, which opens the session for `lasting_session`."""
        self.session = session
        self._open_lasting = open_lasting
        self._lasting = None if open_lasting else session
        self._opening = threading.Lock()
        self._in_use: list[zenoh.Session] = []
        self.pending: set[Pending] = set()
        self.subscriptions: set[Subscription] = set()
        self._owned = owned
        self._cancel = zenoh.CancellationToken()
        self._closed = threading.Event()
        self._changed = threading.Condition()
        self._calls: set[object] = set()
        self.is_closing = False
        self.cleanups: set[Callable[[], object]] = set()
        """Functions that `close` runs while requests are still possible."""
        _open.add(self)

    def lasting_session(self) -> zenoh.Session:
        """Returns a session that no move closes."""
        check_not_forked()
        with self._opening:
            if self._lasting is None and self._open_lasting is not None and not self._closed.is_set():
                self._lasting = self._open_lasting()
            return self._lasting or self.session

    def monitor(self, key: str, seconds: float = math.inf) -> Pending:
        """Registers a request or a watch, for which the channel moves if its node cannot serve `key`."""
        now = time.monotonic()
        pending = Pending(key, now + OVERDUE, now + seconds)
        if self._open_lasting is not None:
            self.pending.add(pending)
        return pending

    def move_to(self, session: zenoh.Session) -> None:
        """Replaces the session. The queries in flight end without a reply."""
        cancel, self._cancel = self._cancel, zenoh.CancellationToken()
        former, self.session = self.session, session

        def retire() -> None:
            with contextlib.suppress(zenoh.ZError):
                cancel.cancel()  # type: ignore[no-untyped-call]
            # Closing does not release a blocked sender, and would block zenoh's only sending thread too.
            with self._changed:
                self._changed.wait_for(lambda: former not in self._in_use)
            _close(former)

        in_background("close", retire)
        if self._closed.is_set():
            _close(session)
        for subscription in self.subscriptions.copy():
            subscription.declare()

    def on_session(self, operation: Callable[[zenoh.Session], _T]) -> _T:
        """Repeats an operation that failed, and thus sent nothing, because a move closed its session."""
        with self.call():
            while True:
                self._in_use.append(session := self.session)
                try:
                    return operation(session)
                except zenoh.ZError:
                    if session is self.session:
                        raise
                finally:
                    self._in_use.remove(session)

    def check_open(self) -> None:
        check_not_forked()
        if self._closed.is_set():
            raise closed("the grid is closed")

    def sleep(self, seconds: float) -> None:
        self._closed.wait(seconds)
        self.check_open()

    @contextlib.contextmanager
    def call(self) -> Iterator[None]:
        """Marks a block that calls zenoh."""
        check_not_forked()
        call = object()
        try:
            self._calls.add(call)
            self.check_open()
            yield
        except zenoh.ZError as error:
            self.check_open()
            if self.session.is_closed():
                raise closed("the zenoh session is closed") from None
            raise Error(f"zenoh failed: {error}") from error
        finally:
            with self._changed:
                self._calls.discard(call)
                self._changed.notify_all()

    def get(
        self,
        selector: str,
        timeout: float,
        payload: bytes | None = None,
        encoding: str | None = None,
        attachment: bytes | None = None,
        is_urgent: bool = False,
    ) -> "Handler[zenoh.Reply]":
        return self.on_session(
            lambda session: session.get(
                selector,
                FifoChannel(MAX_REPLIES),
                consolidation=zenoh.ConsolidationMode.NONE,
                timeout=max(timeout, 0.001),
                payload=payload,
                encoding=encoding,
                attachment=attachment,
                priority=zenoh.Priority.INTERACTIVE_HIGH if is_urgent else None,
                cancellation_token=self._cancel,
            )
        )

    def spawn(self, name: str, work: Callable[[], None]) -> None:
        """Runs `work` in a daemon thread, for which `close` waits."""

        def run() -> None:
            with contextlib.suppress(Closed), self.call():
                work()

        # The thread still releases the objects of `work` after the call, and their destructors enter zenoh too.
        in_background(name, run)

    def close(self) -> None:
        if _forked.is_set():
            return
        self.is_closing = True
        try:
            while True:
                try:
                    cleanup = self.cleanups.pop()
                except KeyError:
                    break
                with contextlib.suppress(Error):
                    cleanup()
        finally:
            self._closed.set()
            self._cancel.cancel()  # type: ignore[no-untyped-call]
            if self._owned:
                _close(self.session)
                if self._lasting is not None and self._lasting is not self.session:
                    _close(self._lasting)
            with self._changed:
                self._changed.wait_for(lambda: not self._calls, _SHUTDOWN_TIMEOUT)
            _open.discard(self)


class Subscription:
    """The samples of a key expression, in a bounded queue on which a thread can wait with a timeout."""

    def __init__(self, channel: Channel, key: str) -> None:
        self._channel = channel
        self._samples: deque[tuple[zenoh.Sample, int]] = deque()
        self._bytes, self._queueing = 0, threading.Lock()
        self._woken = threading.Event()
        self.closed = False
        self.has_moved = False
        """Set when events may have been lost because the channel has moved."""
        self._key, self._declaring = key, threading.Lock()
        self._session: zenoh.Session | None = None
        self._subscribers: list[zenoh.Subscriber[Handler[zenoh.Sample]]] = []
        self._monitored: list[Pending] = []
        channel.subscriptions.add(self)
        channel.cleanups.add(self.close)
        try:
            self.declare()
        except BaseException:
            self.close()
            raise

    def declare(self) -> None:
        """Subscribes on the current session of the channel."""
        with self._declaring:
            self._channel.on_session(self._declare_on)

    def _declare_on(self, session: zenoh.Session) -> None:
        if session is self._session:
            return
        subscriber = session.declare_subscriber(self._key, RingChannel(MAX_EVENTS))
        handler = subscriber.handler
        self._subscribers = [subscriber]
        self.has_moved, self._session = self._session is not None, session
        self._channel.spawn("events", lambda: self._receive(session, subscriber, handler))
        self.wake()
        if self.closed:
            self.close()

    def _receive(self, session: zenoh.Session, _subscriber: object, handler: "Handler[zenoh.Sample]") -> None:
        """Keeps the subscriber until its session has closed, because undeclaring can block on a frozen node."""
        for sample in handler:
            size = len(sample.payload) + len(sample.attachment or b"") + EVENT_OVERHEAD_BYTES
            with self._queueing:
                while self._samples and self._bytes + size > MAX_EVENT_BYTES:
                    self._bytes -= self._samples.popleft()[1]
                self._samples.append((sample, size))
                self._bytes += size
            self._woken.set()
        if session is self._channel.session:
            self.closed = True
        self._woken.set()

    def monitor(self, keys: Iterable[str]) -> None:
        """Keeps checking that the node reaches these keys, because missing events are not noticed otherwise."""
        self._channel.pending.difference_update(self._monitored)
        self._monitored = [self._channel.monitor(key) for key in keys]

    def take(self, timeout: float) -> list[zenoh.Sample]:
        """Returns the samples that have arrived. If there are none, waits for one, for `wake`, or for `timeout`."""
        check_not_forked()
        self._woken.wait(max(timeout, 0))
        self._woken.clear()
        with self._queueing:
            samples, self._samples, self._bytes = self._samples, deque(), 0
        return [sample for sample, _ in samples]

    def wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        """Takes no lock of this object, because the garbage collector may call it in any thread."""
        self.closed = True
        if _forked.is_set():
            return
        self._channel.cleanups.discard(self.close)
        self._channel.subscriptions.discard(self)
        self.monitor(())
        with contextlib.suppress(IndexError, zenoh.ZError):  # It is closed already.
            self._subscribers.pop().undeclare()  # type: ignore[no-untyped-call]


def in_background(name: str, work: Callable[[], None]) -> None:
    """Runs work that may wait for a silent node. Only the exit of the program waits for it."""
    thread = threading.Thread(target=work, name=f"odgm-{name}", daemon=True)
    _background.add(thread)
    thread.start()


def _close(session: zenoh.Session) -> None:
    with contextlib.suppress(zenoh.ZError):
        session.close()  # type: ignore[no-untyped-call]


_background: weakref.WeakSet[threading.Thread] = weakref.WeakSet()
_open: weakref.WeakSet[Channel] = weakref.WeakSet()
"""A channel that nothing refers to is collected, and zenoh then closes its session."""
_exiting = threading.Event()
_has_used_zenoh, _forked = threading.Event(), threading.Event()


def closed(message: str) -> BaseException:
    """The exception that ends a call when its grid closes. At exit, it ends a daemon thread without a traceback."""
    return SystemExit() if _exiting.is_set() and threading.current_thread().daemon else Closed(message)


def check_not_forked() -> None:
    if _forked.is_set():
        raise Error(
            "zenoh does not work in a process that was forked after its parent had connected: "
            'use multiprocessing.get_context("spawn"), or connect only after the fork'
        )


def start_using_zenoh() -> None:
    check_not_forked()
    _has_used_zenoh.set()


def _after_fork() -> None:
    """A child has none of zenoh's threads, and must not close the sessions or release the locks of its parent."""
    if _has_used_zenoh.is_set():
        _forked.set()
    # This reference is never released, because dropping a session would wait for those threads.
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(list(_open)))
    _open.clear()


@atexit.register
def _close_all() -> None:
    _exiting.set()
    for channel in list(_open):
        channel.close()
    deadline = time.monotonic() + _EXIT_TIMEOUT
    for thread in threading.enumerate():
        if thread in _background and thread.is_alive():
            thread.join(max(deadline - time.monotonic(), 0))


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
