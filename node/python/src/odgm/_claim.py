"""A claimed object, and the renewals that keep it."""

import contextlib
import json
import logging
import time
import uuid
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple

import zenoh

from . import _decode, _encode, _transaction
from ._attempt import Request
from ._client import CLEANUP_TIMEOUT, Client
from ._compat import Self
from ._errors import Busy, Closed, Conflict, Error, InvalidParameter, NotLeader, OutcomeUnknown, Refused, Unsupported
from ._grant import RETRY_PAUSE
from ._transaction import Check, Delete, Step
from ._values import Item
from ._waiting import Mutex, Signal

_MAX_REASON_BYTES = 4096
_log = logging.getLogger("odgm")


class Failure(NamedTuple):
    """An object that was set aside."""

    key: str
    attempts: int
    reason: str


class Held:
    """The condition of a claim's requests. Each renewal changes it."""

    def __init__(self, client: Client, collection: str, ttl: float, reply: zenoh.Sample) -> None:
        claimed = json.loads(reply.payload.to_bytes())
        self.client, self.collection, self._ttl = client, collection, ttl
        self.key: str = claimed["object"]
        self.revision: int = claimed["revision"]
        self.attempt: int = claimed.get("attempt", 1)
        self.incarnation = _decode.written(reply).incarnation
        self.ended = Signal()
        self._mutex = Mutex()
        self._renewing: str | None = None
        """The request id of a renewal whose outcome is unknown."""

    @contextlib.asynccontextmanager
    async def settled(self, timeout: float | None = None) -> AsyncIterator[None]:
        """Marks a block in which `revision` is known and no other caller changes it."""
        self.client.channel.check_open()
        async with self._mutex:
            if self._renewing is not None:
                await self.renew(timeout)
            yield

    async def renew(self, timeout: float | None) -> None:
        was_settled, self._renewing = self._renewing is None, self._renewing or uuid.uuid4().hex
        try:
            reply = await self.send("/claim", timeout, op="touch", ttl=_encode.millis(self._ttl), rid=self._renewing)
        except Refused:
            if was_settled:
                self._renewing = None
            raise
        self.revision, self._renewing = _decode.written(reply).revision, None

    async def keep(self) -> None:
        """Renews the claim after each third of its time to live, until it ends or that is refused."""
        # A request to a stalled node must leave time for another.
        pause, timeout = self._ttl / 3, min(self.client.attempt_timeout, self._ttl / 4)
        while not await self.ended.wait(pause):
            try:
                async with self.settled(timeout):
                    if not self.ended.is_set():
                        await self.renew(timeout)
                pause = self._ttl / 3
            except Error as error:
                if not error.retry:
                    if not self.ended.is_set():
                        _log.warning("lost the claim on %s: %s", self.key, error)
                    return
                pause = RETRY_PAUSE

    def stop(self) -> None:
        self.ended.set()
        self.client.channel.cleanups.discard(self.abandon)

    async def abandon(self) -> None:
        """Gives the object back because the grid is closing. That is a failed attempt only after a crash."""
        channel = self.client.channel
        self.ended.set()
        await self._give_back(channel.crash, min(CLEANUP_TIMEOUT, channel.cleanup_limit))

    async def give_back(self, reason: str | None, timeout: float | None) -> None:
        """Ends the claim, with a reason as a failed attempt. Earlier versions can only release it."""
        if not self.client.channel.is_closing:  # Otherwise `close` must still wait for the release.
            self.stop()
        await self.client.channel.shield(self._give_back(reason, timeout))

    async def _give_back(self, reason: str | None, timeout: float | None) -> None:
        if reason is not None:
            payload = reason.encode(errors="replace")[:_MAX_REASON_BYTES]
            with contextlib.suppress(Unsupported, InvalidParameter):
                return await self.end(lambda rid: self.send("", timeout, payload, op="fail", rid=rid), timeout)
        await self.end(lambda rid: self.send("/claim", timeout, op="delete", rid=rid), timeout)

    async def end(self, request: Callable[[str], Awaitable[object]], timeout: float | None = None) -> None:
        """Without a timeout, repeats a request with one id until a node decides or the claim has expired.

        The request is conditional, so a repeat changes nothing even if the nodes have forgotten its id.
        """
        rid, expiry = uuid.uuid4().hex, time.monotonic() + self._ttl
        while True:
            try:
                async with self.settled(timeout):
                    await request(rid)
                return
            except (OutcomeUnknown, NotLeader, Busy) as error:
                if timeout is not None or not error.retry or time.monotonic() >= expiry:
                    raise
                _log.warning("the end of the claim on %s is waiting for the cluster: %s", self.key, error)
            await self.client.channel.sleep(RETRY_PAUSE)

    async def send(self, entry: str, timeout: float | None, payload: bytes | None = None, **given: str) -> zenoh.Sample:
        parameters = {**given, "if_revision": self.revision, "incarnation": self.incarnation}
        request = Request(parameters, payload, is_urgent=given["op"] == "touch")
        timeout = self.client.timeout if timeout is None else timeout
        return await self.client.command(self.collection, self.key, self.key + entry, request, timeout=timeout)


class Claim:
    """A claimed object. Its methods raise `Conflict` if the claim has expired or the object was changed.

    An `async with` block finishes the claim. If the block raises an exception, the attempt has failed; after
    a cancellation, the object is only released. `finish`, `fail` and `release` continue if their caller is cancelled.
    """

    def __init__(self, held: Held, item: Item, *, renew: bool) -> None:
        self.item = item
        """The object and its value."""
        self._held, self._has_ended = held, False
        # Neither the renewals nor the grid refer to this object, so a claim that is collected expires.
        weakref.finalize(self, held.stop).atexit = False
        held.client.channel.cleanups.add(held.abandon)
        if renew:
            held.client.channel.spawn("claim", held.keep)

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
        async with self._held.settled():
            await self._held.renew(None)

    async def finish(self, *steps: Step) -> None:
        """Deletes the object. Of all callers that ever claim an object, this succeeds for one.

        `steps` on other objects of the same partition are applied atomically with the delete, and thus exactly once.
        """
        self._held.stop()
        await self._held.client.channel.shield(self._finish(steps))

    async def _finish(self, steps: tuple[Step, ...]) -> None:
        held, client = self._held, self._held.client

        async def request(rid: str) -> None:
            when, then = [Check(self.key, revision=held.revision)], [Delete(self.key), *steps]
            if not steps:
                await held.send("", None, op="delete", rid=rid)
            elif not await _transaction.run(
                client, held.collection, when, then, [], timeout=client.timeout, incarnation=held.incarnation, rid=rid
            ):
                raise Conflict(f"the claim on {self.key} has expired, or the object was changed")

        await held.end(request)
        self._has_ended = True

    async def release(self) -> None:
        """Returns the object to its place in the queue at once. This does not count as an attempt."""
        self._has_ended = True
        await self._held.give_back(None, None)

    async def fail(self, reason: object = "") -> None:
        """Reports that the attempt failed. The object returns after a delay, or is set aside."""
        self._has_ended = True
        await self._held.give_back(str(reason), None)

    def __repr__(self) -> str:
        return f"<odgm.Claim of {self._held.collection}/{self.key}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, raised: BaseException | None, *_: object) -> None:
        if self._has_ended:
            return
        if kind is None:
            await self.finish()
            return
        has_failed = issubclass(kind, Exception) and not self._held.client.channel.is_closing
        try:
            await self._held.give_back(repr(raised) if has_failed else None, CLEANUP_TIMEOUT)
        except (Conflict, Closed):
            pass
        except Error as error:
            _log.warning("failed to release the claim on %s, which expires by itself: %s", self.key, error)
