"""Queries, subscriptions and threads on one zenoh session, and their shutdown.

No Python callback is given to zenoh: it would run in a thread that keeps the interpreter from exiting. Replies and
samples arrive in zenoh's own queues instead, whose `recv` handles Ctrl-C. A daemon thread that returns from zenoh while
the interpreter is finalizing can abort the process, so an exit handler closes each channel and waits for such calls.
"""

import atexit
import contextlib
import os
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator

import zenoh
from zenoh.handlers import FifoChannel, Handler, RingChannel

from ._errors import Closed, Error

MAX_REPLIES = 1 << 16
"""Capacity of the queue of a query. A page must fit, because a full queue blocks the whole session."""
MAX_EVENTS = 4096
"""Capacity of the queues of a subscription. The oldest events are dropped, and replayed later."""
_SHUTDOWN_TIMEOUT = 2.0


class Channel:
    """A session, and everything that must end before it is closed."""

    def __init__(self, session: zenoh.Session, *, owned: bool) -> None:
        self.session = session
        self._owned = owned
        self._cancel = zenoh.CancellationToken()
        self._closed = threading.Event()
        self._changed = threading.Condition()
        self._calls: set[object] = set()
        self.cleanups: set[Callable[[], object]] = set()
        """Functions that `close` runs while requests are still possible."""
        _open.add(self)

    def check_open(self) -> None:
        if self._closed.is_set():
            if _exiting.is_set() and threading.current_thread().daemon:
                raise SystemExit  # Ends the thread without a traceback.
            raise Closed("the grid is closed")

    def sleep(self, seconds: float) -> None:
        self._closed.wait(seconds)
        self.check_open()

    @contextlib.contextmanager
    def call(self) -> Iterator[None]:
        """Marks a block that calls zenoh."""
        call = object()
        try:
            self._calls.add(call)
            self.check_open()
            yield
        except zenoh.ZError as error:
            self.check_open()
            if self.session.is_closed():
                raise Closed("the zenoh session is closed") from None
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
    ) -> "Handler[zenoh.Reply]":
        with self.call():
            return self.session.get(
                selector,
                FifoChannel(MAX_REPLIES),
                consolidation=zenoh.ConsolidationMode.NONE,
                timeout=max(timeout, 0.001),
                payload=payload,
                encoding=encoding,
                attachment=attachment,
                cancellation_token=self._cancel,
            )

    def spawn(self, name: str, work: Callable[[], None]) -> None:
        """Runs `work` in a daemon thread, for which `close` waits."""

        def run() -> None:
            with contextlib.suppress(Closed), self.call():
                work()

        threading.Thread(target=run, name=f"odgm-{name}", daemon=True).start()

    def close(self) -> None:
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
                with contextlib.suppress(zenoh.ZError):
                    self.session.close()  # type: ignore[no-untyped-call]
            with self._changed:
                self._changed.wait_for(lambda: not self._calls, _SHUTDOWN_TIMEOUT)
            _open.discard(self)


class Subscription:
    """The samples of a key expression, in a bounded queue on which a thread can wait with a timeout."""

    def __init__(self, channel: Channel, key: str) -> None:
        self._channel = channel
        self._samples: deque[zenoh.Sample] = deque(maxlen=MAX_EVENTS)
        self._woken = threading.Event()
        self.closed = False
        with channel.call():
            subscriber = channel.session.declare_subscriber(
                key, RingChannel(MAX_EVENTS)
            )
            self._subscribers = [subscriber]
            handler = subscriber.handler
            channel.cleanups.add(self.close)
        channel.spawn("events", lambda: self._receive(handler))

    def _receive(self, handler: "Handler[zenoh.Sample]") -> None:
        for sample in handler:
            self._samples.append(sample)
            self._woken.set()
        self.closed = True
        self._woken.set()

    def take(self, timeout: float) -> list[zenoh.Sample]:
        """Returns the samples that have arrived. If there are none, waits for one, for `wake`, or for `timeout`."""
        self._woken.wait(max(timeout, 0))
        self._woken.clear()
        return [self._samples.popleft() for _ in range(len(self._samples))]

    def wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        """Takes no lock of this object, because the garbage collector may call it in any thread."""
        self.closed = True
        self._channel.cleanups.discard(self.close)
        with contextlib.suppress(IndexError, zenoh.ZError):  # It is closed already.
            self._subscribers.pop().undeclare()  # type: ignore[no-untyped-call]


_open: weakref.WeakSet[Channel] = weakref.WeakSet()
"""A channel that nothing refers to is collected, and zenoh then closes its session."""
_exiting = threading.Event()


@atexit.register
def _close_all() -> None:
    _exiting.set()
    for channel in list(_open):
        channel.close()


if hasattr(os, "register_at_fork"):
    # A child must not release the locks of its parent when it exits.
    os.register_at_fork(after_in_child=_open.clear)
