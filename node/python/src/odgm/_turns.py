"""Limits the requests that tasks have in flight, so that a large `gather` does not drown in its own retries.

Each partition has its own limit, so one that is unavailable delays no other. Threads are limited by their number.
"""

import math
import time
import weakref
from collections import OrderedDict
from collections.abc import Callable
from typing import TypeVar

from ._errors import Refused
from ._waiting import Call, Signal, is_blocking

_T = TypeVar("_T")

MAX_IN_FLIGHT = 64


class Line:
    """The requests to one plane of a partition. Whoever has entered must leave."""

    def __init__(self) -> None:
        self.active = 0
        self.served = -math.inf
        """The time of the last decisive reply."""
        self._waiting: OrderedDict[Signal, None] = OrderedDict()

    def try_enter(self) -> bool:
        if self.active == MAX_IN_FLIGHT:
            return False
        self.active += 1
        return True

    async def enter(self) -> float:
        """Returns the part of the wait that counts towards a timeout: the time since another request was served."""
        if self.try_enter():
            return 0
        turn, called = Signal(), time.monotonic()
        self._waiting[turn] = None
        try:
            await turn.wait()
        except BaseException:
            self._waiting.pop(turn, None)
            if turn.is_set():
                self.leave()
            raise
        return time.monotonic() - max(called, self.served)

    def refused(self, refusal: Refused) -> None:
        if not refusal.retry:
            self.served = time.monotonic()

    def leave(self) -> None:
        if self._waiting:
            self._waiting.popitem(last=False)[0].set()
        else:
            self.active -= 1


class Turns:
    """Starts the requests to each plane of a partition in the order of their calls."""

    def __init__(self, root: str) -> None:
        self._prefix = f"{root}/"
        self._lines: weakref.WeakValueDictionary[tuple[str, ...], Line] = weakref.WeakValueDictionary()

    def line(self, key: str) -> Line:
        path = key.removeprefix(self._prefix)
        return self._lines.setdefault(tuple(path.split("/")[: 3 if path.startswith("@") else 2]), Line())

    async def run(self, key: str, timeout: float, request: Callable[[float], Call[_T]]) -> _T:
        """Calls `request` with what is left of `timeout`."""
        if is_blocking():
            return await request(timeout)
        line = self.line(key)
        timeout -= await line.enter()
        try:
            result = await request(timeout)
            line.served = time.monotonic()
            return result
        except Refused as refusal:
            line.refused(refusal)
            raise
        finally:
            line.leave()
