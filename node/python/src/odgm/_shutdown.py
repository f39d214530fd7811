"""What a channel must end while requests are still possible."""

import asyncio
import math
import time
from collections.abc import Callable
from typing import TypeAlias

from ._background import start_shielded
from ._errors import Error
from ._waiting import Call, is_blocking

Cleanup: TypeAlias = Callable[[], Call[None] | None]

CLEANUP_TIMEOUT = 2.0
"""How long a caller waits for the end of a lock or a claim that can also continue in the background."""
_CLOSE_TIMEOUT = 5.0
"""How long an exit waits for all such ends. It outlasts an election and a move."""


class Shutdown:
    def __init__(self) -> None:
        self.cleanups: set[Cleanup] = set()
        """They may run more than once, and add others."""
        self.waits: set[Cleanup] = set()
        """They run when no cleanups are left, until `deadline` at most."""
        self.lapsing: dict[Cleanup, float] = {}
        """The cleanups of the claims that nothing refers to, and when these expire."""
        self.deadline = math.inf
        self.crash: str | None = None
        """The exception that is closing the channel, if any."""
        self.is_in_outage = False
        """Whether an end has got no reply, and no request of a lock or a claim has succeeded since."""

    async def run(self) -> None:
        waited = CLEANUP_TIMEOUT if self.is_in_outage else 0
        self.deadline = min(self.deadline, time.monotonic() + _CLOSE_TIMEOUT - waited)
        while due := self.cleanups or self.waits:
            if is_blocking():
                for cleanup in due.copy():
                    await _run(cleanup, due)
            else:
                await asyncio.gather(*(start_shielded(_run(cleanup, due)) for cleanup in due.copy()))


async def _run(cleanup: Cleanup, due: set[Cleanup]) -> None:
    """A cleanup stays registered until it has ended, so that a concurrent `close` does not disconnect before."""
    try:
        if cleanup in due and (call := cleanup()) is not None:
            await call
    except Error:
        pass
    finally:
        due.discard(cleanup)
