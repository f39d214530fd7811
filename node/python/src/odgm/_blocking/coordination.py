"""Blocking locks and claims."""

from typing import Any

from .. import aio
from .._compat import Self
from .._transaction import Step
from .._values import Duration
from .._waiting import run


class Lock:
    """A lock that callers get in the order of their requests. See `Collection.lock`.

    It is not reentrant. Each thread needs its own `Lock` object.
    """

    def __init__(self, core: aio.Lock) -> None:
        self._core = core

    @property
    def token(self) -> int:
        """The fencing token. It is greater than that of every earlier holder, also after a restore."""
        return self._core.token

    @property
    def incarnation(self) -> str:
        """The incarnation of the collection that the token belongs to."""
        return self._core.incarnation

    @property
    def held(self) -> bool:
        """Whether the lock is certainly still held, unless a client has deleted it since the last renewal."""
        return self._core.held

    @property
    def lost(self) -> bool:
        """Whether a renewal was refused, or none succeeded in time. In the second case, a tenth of the ttl remains."""
        return self._core.lost

    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost or released, or until `timeout` has passed. Returns `lost`."""
        return run(self._core.wait_lost(timeout))

    def acquire(self) -> Self:
        """Waits for the lock, and starts renewing it. Raises `Locked` after `wait`, `Closed` after `release`."""
        run(self._core.acquire())
        return self

    def release(self) -> None:
        """Releases the lock. Succeeds if it was lost or released before. After an error, the lock expires.

        If another thread is waiting in `acquire`, that call ends without the lock.
        """
        run(self._core.release())

    def __enter__(self) -> Self:
        return self.acquire()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        run(self._core._end_block(kind))


class Claim:
    """A claimed object. Its methods raise `Conflict` if the claim has ended, for example because it has expired.

    A `with` block finishes the claim. If the block raises an exception, the attempt has failed; after
    `KeyboardInterrupt` or `SystemExit`, the object is only released. Any thread may use a claim.
    """

    def __init__(self, core: aio.Claim) -> None:
        self._core = core
        self.item = core.item
        """The object and its value."""

    @property
    def key(self) -> str:
        """The id of the object."""
        return self._core.key

    @property
    def attempt(self) -> int:
        """One more than the number of claims on this object that failed or expired."""
        return self._core.attempt

    @property
    def held(self) -> bool:
        """False once the claim has ended or a renewal was refused, and while no renewal has succeeded in time."""
        return self._core.held

    @property
    def finished(self) -> bool:
        """Whether a node has confirmed that this claim has deleted the object."""
        return self._core.finished

    @property
    def token(self) -> int:
        """Identifies the claim. A value that is written with `if_claim=token` is no new job."""
        return self._core.token

    def json(self) -> Any:
        """Parses the value of the object as JSON."""
        return self.item.json()

    def renew(self) -> None:
        """Restarts the time to live of the claim now, and thereby checks that it and its value are still current."""
        run(self._core.renew())

    def finish(self, *steps: Step) -> None:
        """Deletes the object. Of all callers that ever claim a value, this succeeds for one.

        `steps` on other objects of the same partition are applied atomically with the delete, and thus exactly once.
        A value that was put meanwhile stays as a new job, and this raises `Conflict`.
        """
        run(self._core.finish(*steps))

    def finish_eventually(self) -> None:
        """Like `finish`, but continues in the background if no node replies within 2 s, and only logs errors."""
        run(self._core.finish_eventually())

    def release(self) -> None:
        """Returns the object to the queue, at once in its first three deliveries. This does not count as an attempt."""
        run(self._core.release())

    def fail(self, reason: object = "") -> None:
        """Reports that the attempt failed. The object returns after a delay, or is set aside."""
        run(self._core.fail(reason))

    def __repr__(self) -> str:
        return repr(self._core)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, raised: BaseException | None = None, *_: object
    ) -> bool | None:
        return run(self._core.__aexit__(kind, raised))
