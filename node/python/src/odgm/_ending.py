"""Ends a lock, a claim or a wait for either, also during an outage."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterator

from . import _uptime
from ._background import start_shielded
from ._client import CLEANUP_TIMEOUT, Client
from ._errors import Busy, Closed, Conflict, Error, NotLeader, OutcomeUnknown
from ._waiting import run

RETRY_PAUSE = 0.05
_HURRIED_TIMEOUT = 0.05
"""Replaces `CLEANUP_TIMEOUT` once a cleanup has got no reply, so that an outage delays an exit only once."""
_log = logging.getLogger("odgm")


def is_undecided(error: Error) -> bool:
    return error.retry and isinstance(error, OutcomeUnknown | NotLeader | Busy)


class Ending:
    """A request that is repeated until a node decides, or what it ends has expired. `close` makes a last attempt.

    `request` gets its timeout. It must be conditional, so that a repeat is harmless after its id is forgotten.
    """

    def __init__(self, client: Client, subject: str, ttl: float, request: Callable[[float], Awaitable[object]]) -> None:
        self._client, self._subject, self._request = client, subject, request
        self._expiry = _uptime.now() + ttl
        client.channel.cleanups.add(self._try_briefly)

    async def complete(self) -> None:
        """Waits for the outcome. The request continues if the caller is cancelled or interrupted."""
        try:
            await self._repeat()
        except asyncio.CancelledError:
            start_shielded(self._try_briefly())
            raise
        except (KeyboardInterrupt, SystemExit):
            self.continue_in_background()
            raise

    async def hurry(self) -> None:
        """Waits only briefly, for a program that may be exiting, and logs errors."""
        await self._client.channel.shield(self._try_briefly())

    async def _repeat(self) -> None:
        unknown: OutcomeUnknown | None = None
        while (error := await self._try(self._client.timeout)) is not None:
            unknown = error if isinstance(error, OutcomeUnknown) else unknown
            if _uptime.now() >= self._expiry:
                self._client.channel.cleanups.discard(self._try_briefly)
                raise unknown or error
            _log.warning("the end of %s is waiting for the cluster: %s", self._subject, error)
            await self._client.channel.sleep(RETRY_PAUSE)

    async def _try(self, timeout: float) -> Error | None:
        """Returns the error of a request that no node has decided."""
        channel = self._client.channel
        try:
            await self._request(timeout)
        except Exception as error:
            if isinstance(error, Error) and is_undecided(error):
                return error
            channel.cleanups.discard(self._try_briefly)
            raise
        channel.cleanups.discard(self._try_briefly)
        channel.is_in_outage = False
        return None

    async def _try_briefly(self) -> None:
        channel = self._client.channel
        with self._logging_errors():
            if (error := await self._try(_HURRIED_TIMEOUT if channel.is_in_outage else CLEANUP_TIMEOUT)) is None:
                return
            channel.is_in_outage = True
            if channel.is_closing:
                channel.cleanups.discard(self._try_briefly)
                raise error
            self.continue_in_background()

    def continue_in_background(self) -> None:
        def work() -> None:
            with self._logging_errors():
                run(self._repeat())

        # A task would end with its loop. No thread can start during the exit.
        with contextlib.suppress(RuntimeError):
            self._client.channel.spawn_thread("ending", work)

    @contextlib.contextmanager
    def _logging_errors(self) -> Iterator[None]:
        try:
            yield
        except (Conflict, Closed):
            pass
        except Error as error:
            _log.warning("failed to end %s, which expires by itself: %s", self._subject, error)
