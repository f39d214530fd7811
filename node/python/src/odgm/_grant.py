"""A granted lock."""

import uuid
from dataclasses import dataclass

import zenoh

from . import _decode, _encode, _uptime
from ._attempt import Request
from ._client import Client
from ._ending import Ending
from ._errors import Compacted, Conflict, LockLost
from ._lease import Lease


@dataclass(frozen=True, slots=True)
class Target:
    """A lock, and the client that requests it."""

    client: Client
    collection: str
    name: str
    ttl: float

    def __str__(self) -> str:
        return f"lock {self.collection}/{self.name}"

    async def send(self, request: Request, *, wait: float = 0, timeout: float) -> zenoh.Sample:
        return await self.client.command(
            self.collection, self.name, self.name, request, wait=wait, timeout=timeout
        )


class Grant(Lease):
    """One period during which a lock is held."""

    def __init__(self, target: Target, reply: zenoh.Sample, sent: float) -> None:
        super().__init__(target.client, str(target), target.ttl, sent)
        self._target, self._release_rid = target, uuid.uuid4().hex
        self.token, self.incarnation = int(reply.payload.to_bytes()), _decode.written(reply).incarnation
        self.is_released = self._is_lost = False

    @property
    def is_lost(self) -> bool:
        """Once true, this stays true, even if a late renewal succeeds."""
        if not self.is_running and not self.is_released:
            self._is_lost = True
        return self._is_lost

    async def wait_until_ended(self, deadline: float) -> None:
        while not (self.is_lost or self.is_released) and _uptime.now() < deadline:
            await _uptime.wait(self.ended, min(deadline, self.held_until))

    def release(self) -> Ending:
        self._is_lost, self.is_released = self.is_lost, True
        return self._end(self.release_once)

    async def release_once(self, timeout: float) -> None:
        try:
            await self._send({"op": "delete", "rid": self._release_rid}, timeout)
        except (Conflict, Compacted):
            self._is_lost = True

    def abandon(self) -> None:
        """The holder sees this as a loss."""
        self._is_lost = True
        self.release()

    async def _touch(self, timeout: float) -> None:
        if not self.is_lost:
            await self._send({"op": "touch", "ttl": _encode.millis(self._ttl)}, timeout)
        if self.is_lost:
            raise LockLost(f"{self.subject} was not renewed in time")

    async def _send(self, parameters: dict[str, object], timeout: float) -> None:
        condition = {"if_created": self.token, "incarnation": self.incarnation}
        # A renewal must not wait behind large values. A release must not overtake the writes of the holder.
        request = Request(parameters | condition, is_urgent=parameters["op"] == "touch")
        await self._target.send(request, timeout=timeout)
