"""Ends a lock, a claim or a wait for either, also during an outage."""

import contextlib
import logging
import sys
import time
from collections.abc import Awaitable, Callable, Iterator

from . import _uptime
from ._client import Client
from ._errors import Busy, Closed, Conflict, Error, NotLeader, OutcomeUnknown
from ._shutdown import CLEANUP_TIMEOUT
from ._waiting import Signal, run

RETRY_PAUSE = 0.05
_LAST_TIMEOUT = 0.02
"""Lets a request leave even after the deadline of `close`."""
_log = logging.getLogger("odgm")


def is_undecided(error: Error) -> bool:
    return error.retry and isinstance(error, OutcomeUnknown | NotLeader | Busy)


class Ending:
    """A request that is repeated until a node decides, or what it ends has expired. `close` waits for it briefly.

    `request` gets its timeout. It must be conditional, so that a repeat is harmless after its id is forgotten.
    """

    def __init__(self, client: Client, subject: str, ttl: float, request: Callable[[float], Awaitable[object]]) -> None:
        self._client, self._subject, self._request = client, subject, request
        self._expiry = _uptime.now() + ttl
        self._is_over, self._has_thread = Signal(), False
        client.channel.cleanups.add(self._at_close)

    async def complete(self, unless: Callable[[], Awaitable[bool]] | None = None) -> None:
        """Waits for the outcome. The request continues if the caller is cancelled or interrupted.

        It also continues, while this raises the last error, if `unless` returns true after a timeout.
        """
        try:
            await self._repeat(unless)
        finally:
            self.continue_in_background()

    async def hurry(self, timeout: float = CLEANUP_TIMEOUT) -> None:
        """Waits only briefly, and only once per outage. The request then continues. Errors are logged."""
        channel = self._client.channel
        try:
            with self._logging_errors():
                if not channel.shutdown.is_in_outage and await self._try(timeout) is not None:
                    channel.shutdown.is_in_outage = True
        finally:
            self.continue_in_background()

    def continue_in_background(self) -> None:
        def work() -> None:
            with self._logging_errors():
                run(self._repeat(None))

        # A task would end with its loop. Some versions of Python start no thread during the exit.
        if not (self._is_over.is_set() or self._has_thread or sys.is_finalizing()):
            with contextlib.suppress(RuntimeError):
                self._client.channel.spawn_thread("ending", work)
                self._has_thread = True

    async def _repeat(self, unless: Callable[[], Awaitable[bool]] | None) -> None:
        unknown: OutcomeUnknown | None = None
        while (error := await self._try(self._client.timeout)) is not None:
            unknown = error if isinstance(error, OutcomeUnknown) else unknown
            if _uptime.now() >= self._expiry:
                self._conclude()
                raise unknown or error
            if unless is not None and await unless():
                raise unknown or error
            _log.warning("the end of %s is waiting for the cluster: %s", self._subject, error)
            await self._client.channel.sleep(RETRY_PAUSE)

    async def _try(self, timeout: float) -> Error | None:
        """Returns the error of a request that no node has decided."""
        try:
            await self._request(timeout)
        except Exception as error:
            if isinstance(error, Error) and is_undecided(error):
                return error
            self._conclude()
            raise
        self._conclude()
        self._client.channel.shutdown.is_in_outage = False
        return None

    def _conclude(self) -> None:
        self._is_over.set()
        self._client.channel.cleanups.discard(self._at_close)

    def _at_close(self) -> None:
        """All requests start before any is awaited."""
        self.continue_in_background()
        self._client.channel.shutdown.waits.add(self._await_deadline)

    async def _await_deadline(self) -> None:
        left = self._client.channel.shutdown.deadline - time.monotonic()
        if not (self._has_thread or self._is_over.is_set()):
            await self._try(max(left, _LAST_TIMEOUT))
        if not await self._is_over.wait(left if self._has_thread else 0):
            _log.warning("failed to end %s, which expires by itself: no node has replied", self._subject)

    @contextlib.contextmanager
    def _logging_errors(self) -> Iterator[None]:
        try:
            yield
        except Closed:
            pass
        except Conflict:
            _log.warning("%s had ended already", self._subject)
        except Error as error:
            _log.warning("failed to end %s, which expires by itself: %s", self._subject, error)
