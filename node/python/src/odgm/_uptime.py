"""The clock for locks: it cannot be set, and it advances while the machine is suspended."""

import sys
import time

from ._waiting import Signal

_RECHECK_INTERVAL = 0.1
"""Timeouts stop during a suspend, so a wait reads the clock again at this interval."""


def now() -> float:
    """Returns seconds since an arbitrary start. Only Linux has a clock that includes suspends."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


async def wait(event: Signal, deadline: float) -> bool:
    """Waits until `event` is set or `now` has reached `deadline`. Returns whether the event is set."""
    while (left := deadline - now()) > 0:
        if await event.wait(min(left, _RECHECK_INTERVAL)):
            break
    return event.is_set()
