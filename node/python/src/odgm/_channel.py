"""Queries, threads and tasks on a zenoh session that can be replaced, and their shutdown.

A thread that enters Python from zenoh while the interpreter is finalizing can abort the process, so an exit handler
closes each channel, waits for the calls of daemon threads, and drops the callbacks that serve event loops.
"""

import asyncio
import atexit
import contextlib
import ctypes
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from typing import Any, TypeAlias, TypeVar

import zenoh
from zenoh.handlers import FifoChannel

from ._background import in_background, join_threads, off_loop, retain, shielded
from ._errors import Closed, Error
from ._failover import OVERDUE, Pending
from ._replies import Replies, TaskReplies, ThreadReplies
from ._sender import Sender
from ._shutdown import Shutdown
from ._waiting import Call, Signal, is_blocking, run

_T = TypeVar("_T")
Query: TypeAlias = tuple[str, bytes | None, str | None, bytes | None]
"""A selector with its payload, encoding and attachment."""

MAX_REPLIES = 1 << 16
"""Capacity of the queue of a query. A page must fit, because a full queue blocks the whole session."""
_QUEUE: object = FifoChannel(MAX_REPLIES)
_UNCONSOLIDATED, _REMOTE = zenoh.ConsolidationMode.NONE, zenoh.Locality.REMOTE
_UNBLOCKED_BYTES = 1024
"""A request of this size fits into an empty transmission queue, even with the small frames of a datagram link."""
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
        self.can_move = open_lasting is not None
        self._is_shared = not owned
        """Whether the application can send on the session too."""
        self.unanswered: object = None
        """Identifies the last message of a task, until a reply shows that it has left, and with it all earlier ones."""
        self.interrupts: set[Callable[[], None]] = set()
        """Functions that end queries in flight, at a move and when the channel is closed."""
        self._opening = threading.Lock()
        self._in_use: list[zenoh.Session] = []
        self.pending: set[Pending] = set()
        self.watched: dict[object, list[str]] = {}
        """The keys of each watch. One of all these is probed from time to time."""
        self.probed = time.monotonic()
        self.after_move: set[Callable[[], None]] = set()
        self._senders: dict[bool, Sender] = {}
        """By whether their queries are urgent."""
        self._in_flight: set[TaskReplies] = set()
        self._owned = owned
        self._cancel = zenoh.CancellationToken()
        self._closed = Signal()
        self._changed = threading.Condition()
        self._observers: list[object] = []
        self._calls: set[object] = set()
        self.is_closing = False
        self.shutdown = Shutdown()
        self.cleanups = self.shutdown.cleanups
        _open.add(self)

    def serve_tasks(self) -> None:
        """Prepares for calls from an event loop."""
        _serving_tasks.add(self)
        self._replace_senders({False: Sender(), True: Sender()})

    def _replace_senders(self, senders: dict[bool, Sender]) -> None:
        former, self._senders = self._senders, senders
        for replies in self._in_flight.copy():
            replies.end()
        for interrupt in self.interrupts.copy():
            interrupt()
        for sender in former.values():
            sender.close()

    def submit(self, job: Callable[[], None], *, is_urgent: bool = False) -> None:
        """Runs a job in the sending thread, if there is one."""
        self.unanswered = True
        if (sender := self._senders.get(is_urgent)) is None:
            job()
        else:
            sender.submit(job)

    def cannot_block(self, size: int) -> bool:
        """Returns whether an event loop may send a request itself, because zenoh's queue is certainly empty."""
        if self.unanswered is not None or self._is_shared or size > _UNBLOCKED_BYTES:
            return False
        senders = self._senders
        return bool(senders) and not (senders[False].unfinished or senders[True].unfinished)

    def lasting_session(self) -> zenoh.Session:
        """Returns a session that no move closes."""
        check_not_forked()
        self._is_shared = not self.can_move
        with self._opening:
            if self._lasting is None and self._open_lasting is not None and not self._closed.is_set():
                self._lasting = self._open_lasting()
            return self._lasting or self.session

    def monitor(self, key: str, seconds: float) -> Pending:
        """Registers a request, for which the channel moves if its node cannot serve `key`."""
        now = time.monotonic()
        pending = Pending(key, now + OVERDUE, now + seconds)
        if self.can_move:
            self.pending.add(pending)
        return pending

    def settle(self, pending: Pending, *, is_served: bool) -> None:
        """A request that was not served is checked once more, so that a client whose timeouts are short moves too."""
        pending.until = 0
        if is_served:
            self.pending.discard(pending)

    def move_to(self, session: zenoh.Session) -> None:
        """Replaces the session. The queries in flight end without a reply."""
        cancel, self._cancel = self._cancel, zenoh.CancellationToken()
        former, self.session = self.session, session

        def retire() -> None:
            with contextlib.suppress(zenoh.ZError):
                cancel.cancel()  # type: ignore[no-untyped-call]
            # Closing does not release a blocked sender, and would block zenoh's only sending thread too.
            self._wait_for_calls(lambda: former not in self._in_use)
            _close(former)

        in_background("close", retire)
        if self._senders:  # They may be blocked on the former session.
            self._replace_senders({False: Sender(), True: Sender()})
        if self._closed.is_set():
            self._replace_senders({})
            _close(session)
        for declare in self.after_move.copy():
            declare()

    def on_session(self, operation: Callable[..., _T], *arguments: object) -> _T:
        """Repeats an operation that failed, and thus sent nothing, because a move closed its session."""
        while True:
            self._in_use.append(session := self.session)
            try:
                if self.is_closing or _forked.is_set():
                    self.check_open()
                return operation(session, *arguments)
            except zenoh.ZError as error:
                if session is self.session:
                    raise self._explain(error) from error
            finally:
                self._in_use.remove(session)
                if self._observers:
                    self._notify()

    @property
    def is_closed(self) -> bool:
        return self._closed.is_set()

    def check_open(self) -> None:
        check_not_forked()
        if self._closed.is_set():
            raise closed("the grid is closed")

    async def sleep(self, seconds: float) -> None:
        await self._closed.wait(seconds)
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
            raise self._explain(error) from error
        finally:
            self._calls.discard(call)
            if self._observers:
                self._notify()

    def _explain(self, error: zenoh.ZError) -> BaseException:
        self.check_open()
        return closed("the zenoh session is closed") if self.session.is_closed() else Error(f"zenoh failed: {error}")

    def _wait_for_calls(self, condition: Callable[[], bool], timeout: float | None = None) -> None:
        self._observers.append(condition)
        with self._changed:
            self._changed.wait_for(condition, timeout)
        self._observers.remove(condition)

    def _notify(self) -> None:
        if not is_forked():
            with self._changed:
                self._changed.notify_all()

    def send(self, query: Query, timeout: float, handler: object, priority: zenoh.Priority | None = None) -> Any:
        """Sends a query from this thread, which blocks while the link is congested."""
        return self.on_session(self._send, query, timeout, handler, priority)

    def _send(
        self, session: zenoh.Session, query: Query, timeout: float, handler: Any, priority: zenoh.Priority | None
    ) -> Any:
        selector, payload, encoding, attachment = query
        return session.get(
            selector,
            handler,
            consolidation=_UNCONSOLIDATED,
            timeout=timeout,
            payload=payload,
            encoding=encoding,
            attachment=attachment,
            priority=priority,
            allowed_destination=None if self._is_shared else _REMOTE,
            cancellation_token=self._cancel if handler is _QUEUE else _callbacks,
        )

    def exchange(self, query: Query, timeout: float) -> list[zenoh.Reply]:
        """Blocks until a query has its first sample or has ended, and returns the replies."""
        return self.on_session(self._exchange, query, timeout)

    def _exchange(self, session: zenoh.Session, query: Query, timeout: float) -> list[zenoh.Reply]:
        replies = []
        for reply in self._send(session, query, timeout, _QUEUE, None):
            replies.append(reply)
            if reply.err is None:
                break
        return replies

    def get(
        self,
        selector: str,
        timeout: float,
        payload: bytes | None = None,
        encoding: str | None = None,
        attachment: bytes | None = None,
        is_urgent: bool = False,
    ) -> Replies:
        def query(handler: Any, seconds: float) -> Any:
            priority = zenoh.Priority.INTERACTIVE_HIGH if is_urgent else None
            return self.send((selector, payload, encoding, attachment), max(seconds, 0.001), handler, priority)

        if is_blocking():
            return ThreadReplies(query(_QUEUE, timeout))
        self.check_open()
        replies = TaskReplies(timeout, self._in_flight)
        self.submit(lambda: replies.send(query), is_urgent=is_urgent)
        return replies

    def spawn(self, name: str, work: Callable[[], Call[object]]) -> None:
        """Runs `work` in a task, or for a blocking caller in a daemon thread. `close` waits for it."""

        async def perform() -> None:
            with contextlib.suppress(Closed), self.call():
                await work()

        if is_blocking():
            self.spawn_thread(name, lambda: run(work()))
        else:
            retain(asyncio.create_task(perform(), name=f"odgm-{name}"))

    def spawn_thread(self, name: str, work: Callable[[], object]) -> None:
        def perform() -> None:
            with contextlib.suppress(Closed), self.call():
                work()

        # The thread still releases the objects of `work` after the call, and their destructors enter zenoh too.
        in_background(name, perform)

    async def close(self, raised: BaseException | None = None) -> None:
        if isinstance(raised, Exception) and not self.is_closing:
            self.shutdown.crash = repr(raised)
        await shielded(self._close())

    async def _close(self) -> None:
        if _forked.is_set():
            return
        self.is_closing = True
        try:
            await self.shutdown.run()
        finally:
            self._closed.set()
            self._replace_senders({})
            await off_loop("close", self._disconnect)

    def _disconnect(self) -> None:
        self._cancel.cancel()  # type: ignore[no-untyped-call]
        if self._owned:
            _close(self.session)
            if self._lasting is not None and self._lasting is not self.session:
                _close(self._lasting)
        self._wait_for_calls(lambda: not (self._calls or self._in_use), _SHUTDOWN_TIMEOUT)
        _open.discard(self)
        _serving_tasks.discard(self)


def _close(session: zenoh.Session) -> None:
    with contextlib.suppress(zenoh.ZError):
        session.close()  # type: ignore[no-untyped-call]


_open: weakref.WeakSet[Channel] = weakref.WeakSet()
"""A channel that nothing refers to is collected, and zenoh then closes its session."""
_serving_tasks: set[Channel] = set()
"""These are never collected, because that could close a session in one of its own callbacks."""
_callbacks = zenoh.CancellationToken()
"""Cancelled only at exit: zenoh then takes the GIL under a lock, for which `Session.is_closed` waits with the GIL."""
_exiting = threading.Event()
_has_used_zenoh, _forked = threading.Event(), threading.Event()


def closed(message: str) -> BaseException:
    """The exception that ends a call when its grid closes. At exit, it ends a daemon thread without a traceback."""
    # In a task, `SystemExit` would stop the loop while other tasks release their locks.
    ends_thread = _exiting.is_set() and is_blocking() and threading.current_thread().daemon
    return SystemExit() if ends_thread else Closed(message)


def is_forked() -> bool:
    return _forked.is_set()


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
        run(channel.close(getattr(sys, "last_value", None)))
    if _has_used_zenoh.is_set() and not _forked.is_set():
        _callbacks.cancel()  # type: ignore[no-untyped-call]
    join_threads(_EXIT_TIMEOUT)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
