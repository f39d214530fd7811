"""A generator ends when a read is cancelled, which would make a partial list look complete."""

import asyncio
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from typing import ParamSpec, TypeVar

from ._errors import Closed

_T = TypeVar("_T")
_P = ParamSpec("_P")


class _Guarded(AsyncIterator[_T]):
    def __init__(self, items: AsyncGenerator[_T, None]) -> None:
        self._items, self._was_cancelled = items, False

    async def __anext__(self) -> _T:
        if self._was_cancelled:
            raise Closed("an earlier read of this list was cancelled; start a new list")
        try:
            return await anext(self._items)
        except asyncio.CancelledError:
            self._was_cancelled = True
            raise

    async def aclose(self) -> None:
        await self._items.aclose()


def fails_after_cancellation(generate: Callable[_P, AsyncGenerator[_T, None]]) -> Callable[_P, AsyncIterator[_T]]:
    @functools.wraps(generate)
    def guarded(*args: _P.args, **kwargs: _P.kwargs) -> AsyncIterator[_T]:
        return _Guarded(generate(*args, **kwargs))

    return guarded
