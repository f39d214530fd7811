"""Acquires a lock in turn."""

import asyncio
import contextlib
import logging
import math
import threading
import uuid

from . import _encode, _uptime
from ._attempt import Request
from ._channel import closed
from ._client import Client
from ._compat import Self
from ._ending import RETRY_PAUSE, Ending
from ._errors import (
    Conflict,
    Error,
    InvalidParameter,
    Locked,
    LockLost,
    NotLeader,
    OutcomeUnknown,
    Refused,
)
from ._grant import Grant, Target
from ._interrupt import Interrupt
from ._lease import holder_payload
from ._shutdown import CLEANUP_TIMEOUT
from ._values import Duration, Value
from ._waiting import Signal, is_blocking

_WAITS = 0.25, 5.0
"""Bounds of the time that one request waits in the queue. A caller that dies keeps its place that much longer."""
_MAX_LATE_GRANTS = 5
"""Number of consecutive grants that arrive too late to be used, before the time to live is reported as too short."""
_MAX_TTL = 365 * 86_400
_CANCELLED = "the wait was ended by a release of the lock, or because the grid is closing"

_log = logging.getLogger("odgm")


class _Contender:
    """A caller that wants a lock."""

    def __init__(self, target: Target, holder: tuple[bytes, str]) -> None:
        self._target, self._holder, self._rid = target, holder, uuid.uuid4().hex
        self.has_left = self._has_asked = False
        self.ended = Signal()
        self._loop = None if is_blocking() else asyncio.get_running_loop()

    async def acquire(self, deadline: float) -> Grant:
        ttl, is_queued, late_grants = self._target.ttl, False, 0
        while not (self.has_left or self._target.client.channel.is_closing):
            sent = _uptime.now()
            # The last request does not wait, which gives up the place.
            wait = round(
                max(0, min(max(ttl / 3, _WAITS[0]), _WAITS[1], deadline - sent)), 3
            )
            try:
                # Until the partition is known, nothing is requested that `leave` would have to undo.
                await self._target.client.partitions(self._target.collection)
                self._has_asked = True
                grant = await self._request(wait, self._target.client.timeout)
            except (
                Conflict
            ):  # The lock was granted and has expired, but the reply was lost.
                self._rid = uuid.uuid4().hex
            except Error as error:
                is_outage = isinstance(error, OutcomeUnknown | NotLeader)
                is_over = wait == 0 or (is_outage and _uptime.now() >= deadline)
                if is_over or not (error.retry and (is_queued or is_outage or isinstance(error, Locked))):
                    raise
                if is_outage:
                    _log.warning("lock is waiting for the cluster: %s", error)
                is_queued, late_grants = True, 0
                if not isinstance(error, Locked):
                    await self._target.client.channel.sleep(RETRY_PAUSE)
            else:
                if (took := _uptime.now() - sent) < ttl / 2:
                    return grant
                # The time of the grant is unknown. A repeat renews the lock.
                late_grants += 1
                if late_grants > _MAX_LATE_GRANTS:
                    await self.leave()
                    raise InvalidParameter(
                        f"a ttl of {ttl} s is too short: the request took {took:.3f} s"
                    )
        raise closed(_CANCELLED)

    async def leave(self) -> None:
        """Leaves the queue, or releases the lock if it was granted meanwhile. After a failure, either expires."""
        self.has_left = True
        if self._has_asked:
            target = self._target
            await Ending(target.client, f"the wait for {target}", target.ttl, self._withdraw).hurry()

    async def _withdraw(self, timeout: float) -> None:
        with contextlib.suppress(Locked, Conflict):
            await (await self._request(0, timeout)).release_once(timeout)

    async def dismiss(self) -> None:
        """Leaves, and waits for the waiting caller to end, because its last request may reach the node later."""
        deadline = _uptime.now() + CLEANUP_TIMEOUT
        await self.leave()
        if self._loop is not None and not self._loop.is_running():
            return
        shutdown = self._target.client.channel.shutdown
        while not (shutdown.is_in_outage or await self.ended.wait(RETRY_PAUSE)) and _uptime.now() < deadline:
            await self.leave()

    async def _request(self, wait: float, timeout: float) -> Grant:
        ttl, sent = _encode.millis(self._target.ttl), _uptime.now()
        request = Request(
            {"op": "lock", "ttl": ttl, "wait": _encode.millis(wait), "rid": self._rid},
            *self._holder,
        )
        return Grant(
            self._target, await self._target.send(request, wait=wait, timeout=timeout), sent
        )


class Lock:
    """A lock that callers get in the order of their requests. See `Collection.lock`.

    It is not reentrant. Each task needs its own `Lock` object. A cancelled `acquire` leaves the queue. If the lock is
    lost, its `async with` block is cancelled and raises `LockLost`.
    """

    def __init__(
        self,
        client: Client,
        collection: str,
        name: str,
        ttl: Duration,
        holder: Value,
        wait: Duration | None,
    ) -> None:
        self._target = Target(
            client, collection, _encode.name(name), _encode.positive(ttl, "ttl")
        )
        if self._target.ttl > _MAX_TTL:
            raise InvalidParameter("the ttl of a lock must be at most 365 days")
        self._holder, self._wait = holder_payload(holder), _encode.limit(wait, "wait")
        self._grant: Grant | None = None
        self._in_use = threading.Lock()
        self._contender: _Contender | None = None
        self._mutex = threading.RLock()

    @property
    def token(self) -> int:
        """The fencing token. It is greater than that of every earlier holder, also after a restore."""
        return self._granted().token

    @property
    def incarnation(self) -> str:
        """The incarnation of the collection that the token belongs to."""
        return self._granted().incarnation

    @property
    def held(self) -> bool:
        """Whether the lock is certainly still held, unless a client has deleted it since the last renewal."""
        return (
            self._grant is not None
            and not self._grant.is_released
            and not self._grant.is_lost
        )

    @property
    def lost(self) -> bool:
        """Whether a renewal was refused, or none succeeded in time. In the second case, a tenth of the ttl remains."""
        return self._grant is not None and self._grant.is_lost

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost or released, or until `timeout` has passed. Returns `lost`."""
        await self._granted().wait_until_ended(
            _uptime.now() + _encode.limit(timeout, "timeout")
        )
        return self.lost

    async def acquire(self) -> Self:
        """Waits for the lock, and starts renewing it. Raises `Locked` after `wait`, `Closed` after `release`."""
        if not self._in_use.acquire(blocking=False):
            raise RuntimeError(
                "this Lock object is already in use; release it first, or create another"
            )
        channel, contender = (
            self._target.client.channel,
            _Contender(self._target, self._holder),
        )
        try:
            self._contender = contender
            channel.cleanups.add(contender.dismiss)
            grant = await contender.acquire(_uptime.now() + self._wait)
            with self._mutex:
                if contender.has_left:
                    raise closed(_CANCELLED)
                self._grant, self._contender = grant, None
                grant.start(renew=True)
        except BaseException as error:
            self._grant = self._contender = None
            self._in_use.release()
            # A refusal is final, so there is no place to give up. A coroutine that is being destroyed cannot wait.
            if not isinstance(error, Refused | GeneratorExit):
                await contender.leave()
            raise
        finally:
            channel.cleanups.discard(contender.dismiss)
            contender.ended.set()
        return self

    async def release(self) -> None:
        """Releases the lock. Succeeds if it was lost or released before. After an error, the lock expires.

        If another task is waiting in `acquire`, that call ends without the lock.
        """
        await self._release(None)

    async def _release(self, timeout: float | None) -> None:
        """After `timeout`, the release continues in the background."""
        with self._mutex:
            if (contender := self._contender) is not None:
                contender.has_left = True
        if contender is not None:
            await contender.leave()
        elif (grant := self._grant) is not None and not grant.is_released:
            self._in_use.release()
            ending = grant.release()
            timeout = CLEANUP_TIMEOUT if grant.is_lost else timeout
            await (ending.complete() if timeout is None else ending.hurry(min(timeout, self._target.client.timeout)))

    def _granted(self) -> Grant:
        if self._grant is None:
            raise RuntimeError("the lock has not been acquired")
        return self._grant

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._interrupt = Interrupt(self.wait_lost)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._end_block(None if self._interrupt.end(kind) else kind)

    async def _end_block(self, kind: type[BaseException] | None) -> None:
        # The block was protected to its end even if the lock expires while an outage delays the release.
        held_until = self._grant.held_until if self._grant is not None and self.held else math.inf
        try:
            await self._release(math.inf if kind is None else CLEANUP_TIMEOUT)
        except Error as error:
            _log.warning("failed to release %s, which expires by itself: %s", self._target, error)
        if kind is None and self.lost and _uptime.now() < held_until:
            raise LockLost(f"{self._target} was lost before the block ended")
