"""The waits of the client's coroutines, which serve both interfaces.

On an event loop, a wait suspends the task. Inside `run`, it blocks the thread, so the coroutine never suspends and
needs no loop.
"""

import asyncio
import contextlib
import math
import sys
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from typing import Any, TypeAlias, TypeVar

_T = TypeVar("_T")
Call: TypeAlias = Coroutine[Any, Any, _T]


class _Thread(threading.local):
    is_blocking = False


_thread = _Thread()


def is_blocking() -> bool:
    return _thread.is_blocking


def run(call: Call[_T]) -> _T:
    """Runs a coroutine of this package to its end, even in a thread whose event loop is running."""
    was_blocking, hooks = _thread.is_blocking, sys.get_asyncgen_hooks()
    try:
        _thread.is_blocking = True
        # Such a loop would adopt the generators of a list, and close them when it ends.
        if hooks != (None, None):
            sys.set_asyncgen_hooks(None, None)
        call.send(None)
    except StopIteration as stop:
        result: _T = stop.value
        return result
    finally:
        _thread.is_blocking = was_blocking
        if hooks != (None, None):
            sys.set_asyncgen_hooks(*hooks)
    raise AssertionError("a blocking call was suspended")


def iterate(items: AsyncIterator[_T]) -> Generator[_T, None, None]:
    """Like `run`, for an iterator."""

    async def advance() -> _T:
        return await anext(items)

    with contextlib.suppress(StopAsyncIteration):
        while True:
            yield run(advance())


async def yield_to_loop() -> None:
    if not is_blocking():
        await asyncio.sleep(0)


class Signal:
    """An event for threads and tasks. `set` never waits, so zenoh's threads and the garbage collector may call it."""

    def __init__(self) -> None:
        self._is_set = False
        self._wakers: set[Callable[[], object]] = set()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        while self._wakers:
            with contextlib.suppress(KeyError, RuntimeError):  # The waiter has left, or its loop is closed.
                self._wakers.pop()()

    def clear(self) -> None:
        self._is_set = False

    async def wait(self, timeout: float = math.inf) -> bool:
        """Returns whether the signal is set."""
        if not self._is_set and timeout > 0:
            await (self._block if is_blocking() else self._suspend)(min(timeout, threading.TIMEOUT_MAX / 2))
        return self._is_set

    async def _block(self, timeout: float) -> None:
        gate = threading.Lock()
        gate.acquire()
        self._wakers.add(gate.release)
        try:
            if not self._is_set:
                gate.acquire(timeout=timeout)
        finally:
            self._wakers.discard(gate.release)

    async def _suspend(self, timeout: float) -> None:
        # Before Python 3.12, `asyncio.wait_for` can swallow a cancellation.
        loop, gate = asyncio.get_running_loop(), asyncio.Event()
        timer = loop.call_later(timeout, gate.set)
        self._wakers.add(wake := lambda: loop.call_soon_threadsafe(gate.set))
        try:
            if not self._is_set:
                await gate.wait()
        finally:
            self._wakers.discard(wake)
            timer.cancel()


class Mutex:
    """A lock that may be held across waits. Its users are either all threads or all tasks."""

    def __init__(self) -> None:
        self._lock = threading.RLock() if is_blocking() else asyncio.Lock()

    async def __aenter__(self) -> None:
        if isinstance(self._lock, asyncio.Lock):
            await self._lock.acquire()
        else:
            self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()
