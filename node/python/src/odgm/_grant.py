"""Keeps a granted lock by renewals.

A node starts the time to live after it receives a request. The client counts from when it sent the request, and gives
up a tenth earlier, so it never believes that it holds a lock that has expired.
"""

from dataclasses import dataclass

import zenoh

from . import _decode, _encode, _uptime
from ._attempt import Request
from ._client import CLEANUP_TIMEOUT, Client
from ._errors import Compacted, Conflict, Error
from ._waiting import Signal

RETRY_PAUSE = 0.05


@dataclass(frozen=True, slots=True)
class Target:
    """A lock, and the client that requests it."""

    client: Client
    collection: str
    name: str
    ttl: float

    async def send(
        self, request: Request, *, wait: float = 0, timeout: float | None = None
    ) -> zenoh.Sample:
        return await self.client.command(
            self.collection, self.name, self.name, request, wait=wait, timeout=timeout
        )


class Grant:
    """One period during which a lock is held."""

    def __init__(self, target: Target, reply: zenoh.Sample, sent: float) -> None:
        self._target, self._sent = target, sent
        self.token, self.incarnation = (
            int(reply.payload.to_bytes()),
            _decode.written(reply).incarnation,
        )
        self._ended = Signal()
        self.is_released = False
        self._is_lost = False

    def _held_until(self) -> float:
        return self._sent + self._target.ttl * 0.9

    @property
    def is_lost(self) -> bool:
        """Once true, this stays true, even if a late renewal succeeds."""
        if not self.is_released and (
            self._ended.is_set() or _uptime.now() >= self._held_until()
        ):
            self._is_lost = True
        return self._is_lost

    async def wait_until_ended(self, deadline: float) -> None:
        while not (self.is_lost or self.is_released) and _uptime.now() < deadline:
            await _uptime.wait(self._ended, min(deadline, self._held_until()))

    async def keep(self) -> None:
        """Renews the lock after each third of its time to live, until it is released or may be lost."""
        ttl = self._target.ttl
        try:
            due = self._sent + ttl / 3
            while not await _uptime.wait(self._ended, due) and not self.is_lost:
                sent = _uptime.now()
                # A request to a stalled node must leave time for another.
                timeout = min(
                    self._target.client.attempt_timeout,
                    ttl / 4,
                    self._held_until() - sent,
                )
                try:
                    await self._send({"op": "touch", "ttl": _encode.millis(ttl)}, timeout)
                except Error as error:
                    if not error.retry:
                        return
                    due = _uptime.now() + RETRY_PAUSE
                else:
                    if not self.is_lost:
                        self._sent, due = sent, sent + ttl / 3
        finally:
            self._ended.set()

    def end(self) -> None:
        """Stops holding the lock, without a request."""
        self._is_lost, self.is_released = self.is_lost, True
        self._ended.set()

    async def release(self, timeout: float | None) -> None:
        self.end()
        try:
            await self._send({"op": "delete"}, timeout)
        except (Conflict, Compacted):
            self._is_lost = True
        finally:
            # Until now, `close` repeats the release, because the loop of this task may stop.
            self._target.client.channel.cleanups.discard(self.abandon)

    async def abandon(self) -> None:
        """Releases the lock because the grid is closing, which its holder sees as a loss."""
        self._is_lost = True
        await self.release(min(CLEANUP_TIMEOUT, self._target.client.channel.cleanup_limit))

    async def _send(self, parameters: dict[str, object], timeout: float | None) -> None:
        condition = {"if_created": self.token, "incarnation": self.incarnation}
        # A renewal must not wait behind large values. A release must not overtake the writes of the holder.
        request = Request(parameters | condition, is_urgent=parameters["op"] == "touch")
        await self._target.send(request, timeout=timeout)
