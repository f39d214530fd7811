"""A claimed object."""

import logging
import weakref
from typing import Any, NamedTuple

from ._compat import Self
from ._ending import is_undecided
from ._errors import Compacted, Conflict, Error, OutcomeUnknown
from ._held import Held
from ._transaction import Step
from ._values import Item

_log = logging.getLogger("odgm")


class Failure(NamedTuple):
    """An object that was set aside."""

    key: str
    attempts: int
    reason: str


class Claim:
    """A claimed object. Its methods raise `Conflict` if the claim has ended, for example because it has expired.

    An `async with` block finishes the claim. If the block raises an exception, the attempt has failed; after
    a cancellation, the object is only released. `finish`, `fail` and `release` continue if their caller is cancelled.
    """

    def __init__(self, held: Held, item: Item, *, renew: bool) -> None:
        self.item = item
        """The object and its value."""
        self._held, self._has_ended, self._is_of_loop = held, False, False
        # Neither the renewals nor the grid refer to this object.
        self._finalizer = weakref.finalize(self, held.lapse)
        self._finalizer.atexit = False
        held.start(renew=renew)

    @property
    def held(self) -> bool:
        """False once the claim has ended or a renewal was refused, and while no renewal has succeeded in time."""
        return self._held.is_running

    @property
    def finished(self) -> bool:
        """Whether a node has confirmed that this claim has deleted the object."""
        return self._held.is_finished

    @property
    def key(self) -> str:
        """The id of the object."""
        return self.item.key

    @property
    def attempt(self) -> int:
        """One more than the number of claims on this object that failed or expired."""
        return self._held.attempt

    @property
    def token(self) -> int:
        """Identifies the claim. A value that is written with `if_claim=token` is no new job."""
        return self._held.token

    def json(self) -> Any:
        """Parses the value of the object as JSON."""
        return self.item.json()

    async def renew(self) -> None:
        """Restarts the time to live of the claim now, and thereby checks that it and its value are still current."""
        await self._held.confirm(self._held.client.timeout)

    async def finish(self, *steps: Step) -> None:
        """Deletes the object. Of all callers that ever claim a value, this succeeds for one.

        `steps` on other objects of the same partition are applied atomically with the delete, and thus exactly once.
        A value that was put meanwhile stays as a new job, and this raises `Conflict`.
        """
        self._end()
        try:
            await self._held.finish(steps, must_delete=True).complete()
        except Exception as error:
            self._has_ended = isinstance(error, OutcomeUnknown)
            raise

    async def finish_eventually(self) -> None:
        """Like `finish`, but continues in the background if no node replies within 2 s, and only logs errors."""
        self._end()
        await self._held.finish((), must_delete=False).hurry()

    async def release(self) -> None:
        """Returns the object to the queue, at once in its first three deliveries. This does not count as an attempt."""
        self._end()
        await self._held.give_back(None).complete()

    async def fail(self, reason: object = "") -> None:
        """Reports that the attempt failed. The object returns after a delay, or is set aside."""
        self._end()
        await self._held.give_back(str(reason)).complete()

    def __repr__(self) -> str:
        return f"<odgm.Claim of {self._held.collection}/{self.key}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, raised: BaseException | None, *_: object
    ) -> bool | None:
        held = self._held
        if self._is_of_loop and isinstance(raised, Conflict) and raised in held.losses:
            held.lapse()
            _log.warning("skipped the rest of %s, whose claim has ended: %s", self.key, raised)
            return True
        if self._has_ended:
            return None
        self._end()
        if kind is not None:
            has_failed = issubclass(kind, Exception) and not (held.client.channel.is_closing or _follows_stop(raised))
            await held.give_back(repr(raised) if has_failed else None).hurry()
            return None
        try:
            await held.finish((), must_delete=False).complete(unless=held.has_other_work if self._is_of_loop else None)
        except Error as error:
            if not (self._is_of_loop and (isinstance(error, Conflict | Compacted) or is_undecided(error))):
                raise
            _log.warning("%s is not known to be finished, and may be offered again: %s", self.key, error)
        return None

    def _end(self) -> None:
        self._has_ended = True
        self._finalizer.detach()  # A finalizer would swallow the exception of a signal handler.


def _follows_stop(raised: BaseException | None) -> bool:
    """Returns whether an error comes from a cleanup during an exit."""
    return raised is not None and isinstance(raised.__context__, SystemExit | KeyboardInterrupt)
