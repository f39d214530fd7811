"""Cancels an `async with` block from outside, as `asyncio.timeout` does."""

import asyncio
import sys
from collections.abc import Awaitable, Callable


class Interrupt:
    """Cancels the current task if `condition` returns true before `end` is called."""

    def __init__(self, condition: Callable[[], Awaitable[bool]]) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._has_cancelled = task, False
        if sys.version_info >= (3, 11):
            self._earlier = task.cancelling()
        self._guard = asyncio.create_task(self._cancel_if(condition), name="odgm-guard")

    async def _cancel_if(self, condition: Callable[[], Awaitable[bool]]) -> None:
        self._has_cancelled = await condition() and self._task.cancel()

    def end(self, kind: type[BaseException] | None) -> bool:
        """Returns whether the block ends with this cancellation alone. Python 3.10 does not count cancellations."""
        self._guard.cancel()
        if sys.version_info >= (3, 11) and self._has_cancelled and self._task.uncancel() > self._earlier:
            return False
        return self._has_cancelled and kind is asyncio.CancelledError
