"""The requests of a claim. Each has the revision of the claimed object as its condition."""

import contextlib
import json
import logging
import uuid
import weakref
from collections.abc import Awaitable, Callable
from typing import Literal, NamedTuple

import zenoh

from . import _decode, _encode, _transaction
from ._attempt import Request
from ._client import Client
from ._ending import Ending
from ._errors import Conflict, Error, InvalidParameter, NotFound, Unsupported
from ._lease import Lease
from ._transaction import Check, Delete, Step

_MAX_REASON_BYTES = 4096
_MAX_RACES = 5
"""How often an outdated entry `claim` is deleted in vain, while its object keeps changing, before it may expire."""
_log = logging.getLogger("odgm")


class _Stamp(NamedTuple):
    """The state of an object, and the time at which one of its keys was written."""

    revision: int
    created: int
    version: int
    time: int


def _stamp(sample: zenoh.Sample) -> _Stamp:
    written, time = _decode.written(sample), _decode.reply(sample)[0]
    return _Stamp(written.revision, written.created_revision, written.version, time or 0)


def _cause(known: _Stamp, entry: _Stamp, value: _Stamp) -> Literal["renewed", "replaced", "lost"]:
    """Explains a conflict by the entry `claim` and the value. `docs/reference/protocol.md` has the rule."""
    if entry.time == known.time:
        return "replaced" if value.time > entry.time else "lost"
    is_only_change = (entry.created, entry.version) == (known.created, known.version + 1)
    return "renewed" if is_only_change and value.time < entry.time else "lost"


class Held(Lease):
    """A granted claim. Its requests may run concurrently."""

    def __init__(self, client: Client, collection: str, ttl: float, reply: zenoh.Sample, sent: float) -> None:
        claimed = json.loads(reply.payload.to_bytes())
        self.collection = collection
        self.key: str = claimed["object"]
        self.attempt: int = claimed.get("attempt", 1)
        self._known, self._incarnation = _stamp(reply), _decode.written(reply).incarnation
        self._is_replaced = self.is_finished = False
        self.losses: weakref.WeakSet[Conflict] = weakref.WeakSet()
        """The errors that have reported the loss of this claim."""
        super().__init__(client, f"the claim on {self.key}", ttl, sent)

    @property
    def revision(self) -> int:
        return self._known.revision

    def finish(self, steps: tuple[Step, ...]) -> Ending:
        rid = uuid.uuid4().hex

        async def transact(revision: int, timeout: float) -> None:
            when, then = [Check(self.key, revision=revision)], [Delete(self.key), *steps]
            if not await _transaction.run(
                self.client,
                self.collection,
                when,
                then,
                [],
                timeout=timeout,
                incarnation=self._incarnation,
                rid=f"{rid}-{revision}",
            ):
                raise Conflict(f"{self.subject} has expired, or the object was changed")

        async def request(timeout: float) -> None:
            await (self._conditionally(transact, timeout) if steps else self._leave("", "delete", rid, timeout))
            self.is_finished = True

        return self._end(request)

    async def has_other_work(self) -> bool:
        """Returns whether another partition of the queue is available, and has an unclaimed object."""
        client, key = self.client, f"{self.client.root}/@cmd/{self.collection}/*"
        peek = await client.start(key, Request({"op": "peek"}), client.attempt_timeout).wait()
        own = await client.locate("@cmd", self.collection, self.key, "")
        return peek.succeeded and str(peek.samples[0].key_expr) != own

    def give_back(self, reason: str | None) -> Ending:
        """Ends the claim, with a reason as a failed attempt. Earlier versions can only release it."""
        rid = uuid.uuid4().hex

        async def request(timeout: float) -> None:
            if reason is not None:
                payload = reason.encode(errors="replace")[:_MAX_REASON_BYTES]
                with contextlib.suppress(Unsupported, InvalidParameter):
                    return await self._leave("", "fail", rid, timeout, payload)
            await self._leave("/claim", "delete", rid, timeout)

        return self._end(request)

    async def release_once(self, timeout: float) -> None:
        """Releases a claim that no worker has seen, unless it has expired."""
        with contextlib.suppress(Conflict):
            await self._leave("/claim", "delete", uuid.uuid4().hex, timeout)

    def abandon(self) -> None:
        self.give_back(self.client.channel.shutdown.crash)

    async def _touch(self, timeout: float) -> None:
        async def request(revision: int, timeout: float) -> None:
            reply = await self._send("/claim", revision, timeout, op="touch", ttl=_encode.millis(self._ttl))
            self._known = max(self._known, _stamp(reply))

        try:
            await self._conditionally(request, timeout)
        except Error as error:
            if not (error.retry or self.ended.is_set() or self._is_replaced):
                _log.warning("lost %s: %s", self.subject, error)
            if not error.retry:
                self.ended.set()
            raise

    async def _leave(self, entry: str, op: str, rid: str, timeout: float, payload: bytes | None = None) -> None:
        """Succeeds too if the value was replaced, because nothing of the claimed job is left then."""

        async def request(revision: int, timeout: float) -> None:
            await self._send(entry, revision, timeout, payload, op=op, rid=f"{rid}-{revision}")

        try:
            await self._conditionally(request, timeout)
        except Conflict:
            if not self._is_replaced:
                raise

    async def _conditionally(self, request: Callable[[int, float], Awaitable[None]], timeout: float) -> None:
        """Repeats a request whose revision was outdated by a renewal of this claim."""
        while True:
            revision = self.revision
            try:
                return await request(revision, timeout)
            except Conflict as conflict:
                await self._reconcile(timeout)
                if self.revision == revision:
                    self.losses.add(conflict)
                    raise

    async def _reconcile(self, timeout: float) -> None:
        """Learns of a renewal whose reply was lost, or offers a new value to the workers."""
        for _ in range(_MAX_RACES):
            try:
                entry, value = await self._read("/claim", timeout), await self._read("", timeout)
            except NotFound:
                return
            if (cause := _cause(self._known, entry, value)) == "renewed":
                self._known = entry
            if cause != "replaced":
                return
            if not self._is_replaced:
                _log.warning("%s was written while it was claimed; its new value is a new job", self.key)
            has_attempts, self._is_replaced = self.attempt > 1 and not self._is_replaced, True
            with contextlib.suppress(Conflict):
                await self._send("/claim.attempts" if has_attempts else "/claim", entry.revision, timeout, op="delete")
                if not has_attempts:
                    return

    async def _read(self, entry: str, timeout: float) -> _Stamp:
        reply = await self.client.ask(
            lambda: self.client.locate("", self.collection, self.key, self.key + entry),
            Request(),
            self.collection,
            timeout=timeout,
            names_object=True,
            takes_turn=False,
        )
        return _stamp(reply.samples[0])

    async def _send(
        self, entry: str, revision: int, timeout: float, payload: bytes | None = None, **given: str
    ) -> zenoh.Sample:
        parameters = {**given, "if_revision": revision, "incarnation": self._incarnation}
        request = Request(parameters, payload, is_urgent=given["op"] == "touch")
        return await self.client.command(self.collection, self.key, self.key + entry, request, timeout=timeout)
