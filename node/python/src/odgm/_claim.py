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
        self.finished = False
        """Whether `finish`, or the end of the block, has succeeded."""
        self._held, self._has_ended, self._is_of_loop = held, False, False
        # Neither the renewals nor the grid refer to this object.
        weakref.finalize(self, held.lapse).atexit = False
        held.start(renew=renew)

    @property
    def held(self) -> bool:
        """False once the claim has ended or a renewal was refused, and while no renewal has succeeded in time."""
        return self._held.is_running

    @property
    def key(self) -> str:
        """The id of the object."""
        return self.item.key

    @property
    def attempt(self) -> int:
        """One more than the number of claims on this object that failed or expired."""
        return self._held.attempt

    def json(self) -> Any:
        """Parses the value of the object as JSON."""
        return self.item.json()

    async def renew(self) -> None:
        """Restarts the time to live of the claim now, and thereby checks that it is still held."""
        await self._held.renew(self._held.client.timeout)

    async def finish(self, *steps: Step) -> None:
        """Deletes the object. Of all callers that ever claim a value, this succeeds for one.

        `steps` on other objects of the same partition are applied atomically with the delete, and thus exactly once.
        A value that was put meanwhile stays as a new job. With `steps`, that raises `Conflict`.
        """
        self._has_ended = True
        try:
            await self._held.finish(steps).complete()
        except Exception as error:
            self._has_ended = isinstance(error, OutcomeUnknown)
            raise
        self.finished = True

    async def release(self) -> None:
        """Returns the object to its place in the queue at once. This does not count as an attempt."""
        self._has_ended = True
        await self._held.give_back(None).complete()

    async def fail(self, reason: object = "") -> None:
        """Reports that the attempt failed. The object returns after a delay, or is set aside."""
        self._has_ended = True
        await self._held.give_back(str(reason)).complete()

    def __repr__(self) -> str:
        return f"<odgm.Claim of {self._held.collection}/{self.key}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, raised: BaseException | None, *_: object) -> None:
        if self._has_ended:
            return
        if kind is not None:
            has_failed = issubclass(kind, Exception) and not self._held.client.channel.is_closing
            await self._held.give_back(repr(raised) if has_failed else None).hurry()
            return
        try:
            await self.finish()
        except Error as error:
            if not (self._is_of_loop and (isinstance(error, Conflict | Compacted) or is_undecided(error))):
                raise
            _log.warning("failed to finish %s, which may be offered again: %s", self.key, error)
