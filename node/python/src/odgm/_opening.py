"""The result of `connect`, `watch` and `cache` in `odgm.aio`."""

from collections.abc import Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar

from ._waiting import Call

_T_co = TypeVar("_T_co", bound=AbstractAsyncContextManager[Any], covariant=True)


class Opening(Coroutine[Any, Any, _T_co]):
    """A coroutine that `async with` accepts too, and then closes its result."""

    def __init__(self, call: Call[_T_co]) -> None:
        self._call = call

    def __await__(self) -> Generator[Any, None, _T_co]:
        return self._call.__await__()

    def send(self, value: Any) -> Any:
        return self._call.send(value)

    def throw(self, *error: Any) -> Any:
        return self._call.throw(*error)

    def close(self) -> None:
        self._call.close()

    async def __aenter__(self) -> _T_co:
        self._opened = await self._call
        return self._opened

    async def __aexit__(self, kind: type[BaseException] | None, raised: BaseException | None, *_: object) -> None:
        await self._opened.__aexit__(kind, raised, None)
