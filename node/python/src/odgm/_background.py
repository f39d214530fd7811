"""Work that continues without its caller, in threads and tasks."""

import asyncio
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

from ._waiting import Call, Signal, is_blocking

_T = TypeVar("_T")

_threads: weakref.WeakSet[threading.Thread] = weakref.WeakSet()
_tasks: set[asyncio.Task[Any]] = set()
"""An event loop refers to its tasks only weakly."""


def in_background(name: str, work: Callable[[], None]) -> None:
    """Runs work that may wait for a silent node. Only the exit of the program waits for it."""
    thread = threading.Thread(target=work, name=f"odgm-{name}", daemon=True)
    _threads.add(thread)
    thread.start()


def join_threads(timeout: float) -> None:
    deadline = time.monotonic() + timeout
    for thread in threading.enumerate():
        if thread in _threads and thread.is_alive():
            thread.join(max(deadline - time.monotonic(), 0))


async def off_loop(name: str, work: Callable[[], _T], undo: Callable[[_T], None] | None = None) -> _T:
    """Keeps a blocking call of zenoh off the event loop. If the caller is cancelled, `undo` gets the result."""
    if is_blocking():
        return work()
    outcome: Future[_T] = Future()
    done = Signal()

    def perform() -> None:
        try:
            outcome.set_result(work())
        except BaseException as error:  # noqa: BLE001 - The caller raises it.
            outcome.set_exception(error)
        done.set()

    def discard() -> None:
        if undo is not None and outcome.exception() is None:
            undo(outcome.result())

    in_background(name, perform)
    try:
        await done.wait()
    except asyncio.CancelledError:
        in_background(name, discard)
        raise
    return outcome.result()


def retain(task: asyncio.Task[_T]) -> asyncio.Task[_T]:
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


class _Cleanup(asyncio.Task[_T]):
    def cancel(self, msg: object = None) -> bool:
        """Refuses, so that `asyncio.run` waits for this task when it cancels all others."""
        return False


async def shielded(call: Call[_T]) -> _T:
    """Completes a call, which must have a timeout, even if its caller is cancelled."""
    if is_blocking():
        return await call
    task = start_shielded(call)
    await asyncio.wait([task])
    return task.result()


def start_shielded(call: Call[_T]) -> asyncio.Task[_T]:
    # Without `loop`, Python 3.11 crashes here while it destroys an unfinished task at exit.
    task = retain(_Cleanup(call, loop=asyncio.get_running_loop(), name="odgm-cleanup"))
    task.add_done_callback(asyncio.Task.exception)  # A cancelled caller does not retrieve it.
    return task
