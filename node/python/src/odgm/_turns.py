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
    """The requests to one plane of a partition. Whoever has entered must leave.

    A batch may reach the partition through another one, so a query that is sent later could overtake it. A command
    that cannot be batched therefore waits for the batchable ones, and those behind it are not batched.
    """

    def __init__(self) -> None:
        self.active = 0
        self.batchable = 0
        """The number of attempts that may be in a batch."""
        self.unbatchable = 0
        """The number of commands that cannot be batched, including those that wait."""
        self.served = -math.inf
        """The time of the last decisive reply."""
        self._waiting: OrderedDict[Signal, None] = OrderedDict()
        self._entering = 0
        """Also counts the tasks that have their turn, but have not run yet."""

    def try_enter(self) -> bool:
        if self._entering or self.active == MAX_IN_FLIGHT or (self.unbatchable and self.batchable):
            return False
        self.active += 1
        return True

    async def enter(self) -> float:
        """Returns the part of the wait that counts towards a timeout: the time since another request was served."""
        if self.try_enter():
            return 0
        turn, called = Signal(), time.monotonic()
        self._waiting[turn] = None
        self._entering += 1
        try:
            await turn.wait()
        except BaseException:
            self._waiting.pop(turn, None)
            self.active -= turn.is_set()
            raise
        finally:
            self._entering -= 1
            self.advance()
        return time.monotonic() - max(called, self.served)

    def refused(self, refusal: Refused) -> None:
        if not refusal.retry:
            self.served = time.monotonic()

    def leave(self) -> None:
        self.active -= 1
        if self._waiting:
            self.advance()

    def advance(self) -> None:
        while self._waiting and self.active < MAX_IN_FLIGHT and not (self.unbatchable and self.batchable):
            self.active += 1
            self._waiting.popitem(last=False)[0].set()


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
        is_command = key.startswith(f"{self._prefix}@cmd/")
        line.unbatchable += is_command
        try:
            return await _run_in(line, timeout, request)
        finally:
            line.unbatchable -= is_command
            line.advance()


async def _run_in(line: Line, timeout: float, request: Callable[[float], Call[_T]]) -> _T:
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
