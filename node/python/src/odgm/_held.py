"""The requests of a claim. Each names its token, and the node decides."""

import contextlib
import json
import logging
import uuid
import weakref
from collections.abc import Awaitable, Callable, Iterator

import zenoh

from . import _decode, _encode, _transaction
from ._attempt import Request
from ._by_revision import ByRevision
from ._client import Client
from ._ending import Ending
from ._errors import Conflict, Error, InvalidParameter, Unsupported
from ._lease import Lease
from ._transaction import Check, Delete, Step

_MAX_REASON_BYTES = 4096
_log = logging.getLogger("odgm")


class Held(Lease):
    """A granted claim. Its requests may run concurrently."""

    def __init__(self, client: Client, collection: str, ttl: float, reply: zenoh.Sample, sent: float) -> None:
        claimed = json.loads(reply.payload.to_bytes())
        self.collection = collection
        self.key: str = claimed["object"]
        self.attempt: int = claimed.get("attempt", 1)
        self.token: int = claimed["revision"]
        self._by_revision = None if "token" in claimed else ByRevision(client, collection, self.key, self.attempt, reply)
        self._incarnation = _decode.written(reply).incarnation
        self.is_finished = False
        self._replacement: dict[str, object] | None = None
        """The details of the conflict, once the value is known to be replaced."""
        self.losses: weakref.WeakSet[Conflict] = weakref.WeakSet()
        """The errors that have reported the loss of this claim."""
        super().__init__(client, f"the claim on {self.key}", ttl, sent)

    def finish(self, steps: tuple[Step, ...], *, must_delete: bool) -> Ending:
        """Unless it `must_delete` the object, this succeeds too if the value was replaced."""
        rid = uuid.uuid4().hex

        async def transact(number: int, timeout: float) -> None:
            check = Check(self.key, claim=number) if self._by_revision is None else Check(self.key, revision=number)
            if not await _transaction.run(
                self.client,
                self.collection,
                [check],
                [Delete(self.key), *steps],
                [],
                timeout=timeout,
                incarnation=self._incarnation,
                rid=f"{rid}-{number}",
            ):
                if self._by_revision is None:
                    await self.confirm(timeout)
                raise Conflict(f"{self.subject} has expired, or the object was changed")

        async def request(timeout: float) -> None:
            with contextlib.nullcontext() if must_delete else self._unless_replaced():
                if steps:
                    await self._conditionally(lambda number: transact(number, timeout), timeout)
                else:
                    await self._send("", rid, timeout, op="delete")
                self.is_finished = True

        return self._end(request)

    async def confirm(self, timeout: float) -> None:
        """Renews the claim, or ends it with `Conflict` if its value was replaced."""
        await self.renew(timeout)
        if self._replacement is not None:
            self.ended.set()
            await self.release_once(timeout)
            conflict = Conflict(f"the value of {self.key} was replaced", self._replacement)
            self.losses.add(conflict)
            raise conflict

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
            with self._unless_replaced():
                if reason is not None:
                    payload = reason.encode(errors="replace")[:_MAX_REASON_BYTES]
                    with contextlib.suppress(Unsupported, InvalidParameter):
                        return await self._send("", rid, timeout, payload, op="fail")
                await self._send("/claim", rid, timeout, op="delete")

        return self._end(request)

    async def release_once(self, timeout: float) -> None:
        """Releases a claim that no worker needs, unless it has expired."""
        with contextlib.suppress(Conflict):
            await self._send("/claim", uuid.uuid4().hex, timeout, op="delete")

    def abandon(self) -> None:
        self.give_back(self.client.channel.shutdown.crash)

    async def _touch(self, timeout: float) -> None:
        try:
            await self._send("/claim", uuid.uuid4().hex, timeout, op="touch", ttl=_encode.millis(self._ttl))
        except Error as error:
            if not (error.retry or self.ended.is_set() or self._replacement):
                _log.warning("lost %s: %s", self.subject, error)
            if not error.retry:
                self.ended.set()
            raise

    @contextlib.contextmanager
    def _unless_replaced(self) -> Iterator[None]:
        """Ignores a conflict if the value was replaced, because nothing of the claimed job is left then."""
        try:
            yield
        except Conflict:
            if self._replacement is None:
                raise

    def _note_replacement(self, revision: object) -> None:
        if self._replacement is None:
            _log.warning("%s was written while it was claimed; its new value is a new job", self.key)
        self._replacement = {"replaced": True, "revision": revision}

    async def _conditionally(self, request: Callable[[int], Awaitable[None]], timeout: float) -> None:
        """`request` gets the token, or the revision that takes its place."""
        try:
            await (request(self.token) if self._by_revision is None else self._by_revision.run(request, timeout))
        except Conflict as conflict:
            self.losses.add(conflict)
            if conflict.details.get("replaced"):
                self._note_replacement(conflict.details.get("revision"))
            raise

    async def _send(self, entry: str, rid: str, timeout: float, payload: bytes | None = None, **given: str) -> None:
        condition, is_renewal = "if_claim" if self._by_revision is None else "if_revision", given["op"] == "touch"

        async def request(number: int) -> None:
            parameters = {**given, condition: number, "incarnation": self._incarnation, "rid": f"{rid}-{number}"}
            command = Request(parameters, payload, is_urgent=is_renewal)
            reply = await self.client.command(self.collection, self.key, self.key + entry, command, timeout=timeout)
            if reply.payload.to_bytes() == b"replaced":
                self._note_replacement(_decode.written(reply).revision)
            elif is_renewal and self._by_revision is not None:
                self._by_revision.learn(reply)

        await self._conditionally(request, timeout)
