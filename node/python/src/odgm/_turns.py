"""Limits the requests that tasks have in flight, so that a large `gather` does not drown in its own retries.

Each partition has its own limit, so one that is unavailable delays no other. Threads are limited by their number.
"""

import math
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeVar

from ._errors import Refused
from ._waiting import Call, Signal, is_blocking

_T = TypeVar("_T")

MAX_IN_FLIGHT = 64


@dataclass(slots=True)
class _Line:
    active: set[Signal] = field(default_factory=set)
    waiting: OrderedDict[Signal, None] = field(default_factory=OrderedDict)
    served: float = -math.inf
    """The time of the last decisive reply."""

    def advance(self) -> None:
        while self.waiting and len(self.active) < MAX_IN_FLIGHT:
            turn, _ = self.waiting.popitem(last=False)
            self.active.add(turn)
            turn.set()


class Turns:
    """Starts the requests to each plane of a partition in the order of their calls."""

    def __init__(self, root: str) -> None:
        self._prefix = f"{root}/"
        self._lines: dict[tuple[str, ...], _Line] = {}

    async def run(self, key: str, timeout: float, request: Callable[[float], Call[_T]]) -> _T:
        """Calls `request` with what is left of `timeout`. The wait counts only while no other request is served."""
        if is_blocking():
            return await request(timeout)
        path = key.removeprefix(self._prefix)
        name = tuple(path.split("/")[: 3 if path.startswith("@") else 2])
        line, turn, called = self._lines.setdefault(name, _Line()), Signal(), time.monotonic()
        try:
            line.waiting[turn] = None
            line.advance()
            await turn.wait()
            result = await request(max(called, line.served) + timeout - time.monotonic())
            line.served = time.monotonic()
            return result
        except Refused as refusal:
            if not refusal.retry:
                line.served = time.monotonic()
            raise
        finally:
            line.waiting.pop(turn, None)
            line.active.discard(turn)
            line.advance()
            if not line.active:
                self._lines.pop(name, None)
