"""Work queues: claims the oldest unclaimed object of a collection's partitions.

A worker waits with a peek, which claims nothing, so one that leaves or dies while it waits takes no object with it.
"""

import contextlib
import json
import logging
import random
import threading
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import Literal, TypeAlias

from . import _encode
from ._attempt import Attempt, Request
from ._channel import closed
from ._claim import Claim, Held
from ._client import CLEANUP_TIMEOUT, Client
from ._errors import Error, InvalidKey, NotFound, OutcomeUnknown, Refused, WrongPartition
from ._values import Item

_WAIT = 5.0
"""Maximum time that one peek waits."""
_POLL = 0.5
"""Interval at which partitions are polled during an outage, or if their nodes know no peek."""
_log = logging.getLogger("odgm")

_Partitions: TypeAlias = int | Literal["any", "all"]


class Search:
    """One call of `claim`. All its requests share an id, so a claim whose reply was lost is found again."""

    def __init__(
        self,
        client: Client,
        collection: str,
        get: Callable[[str], Awaitable[Item | None]],
        ttl: float,
        request: Request,
    ) -> None:
        self._client, self._collection, self._get, self._ttl, self._request = client, collection, get, ttl, request
        self._rid = uuid.uuid4().hex
        self._unsettled: set[int] = set()
        """The partitions in which an object may be claimed for this call."""
        self._is_peeking = self._has_left = False
        self._mutex = threading.RLock()

    async def run(self, wait: float, *, renew: bool) -> Claim | None:
        self._client.channel.cleanups.add(self._leave)
        try:
            found = await self._find(time.monotonic() + wait)
            return None if found is None else Claim(*found, renew=renew)
        finally:
            self._client.channel.cleanups.discard(self._leave)
            await self._leave()

    async def _find(self, deadline: float) -> tuple[Held, Item] | None:
        partitions: _Partitions = "any"
        while True:
            is_last = deadline - time.monotonic() < 0.001
            try:
                if (found := await self._claim("all" if is_last else partitions)) is not None or is_last:
                    return found
            except Error as error:
                if not error.retry or is_last or time.monotonic() >= deadline:
                    raise
                _log.warning("claim is waiting for the cluster: %s", error)
                await self._client.channel.sleep(min(_POLL, deadline - time.monotonic()))
            partitions = await self._await_work(min(max(deadline - time.monotonic(), 0), _WAIT))

    async def _await_work(self, wait: float) -> _Partitions:
        self._is_peeking, earliest = True, time.monotonic() + min(wait, _POLL)
        attempt = await self._peek(wait).wait()
        if attempt.succeeded:
            return int(json.loads(attempt.samples[0].payload.to_bytes())["partition"])
        self._is_peeking = False
        await self._client.channel.sleep(earliest - time.monotonic())
        return "all" if isinstance(attempt.refusal, InvalidKey) else "any"

    def _peek(self, wait: float) -> Attempt:
        """Waits until any partition has work, and ends the earlier peeks of this call."""
        client, request = self._client, Request({"op": "peek", "wait": _encode.millis(wait), "rid": self._rid})
        return client.start(f"{client.root}/@cmd/{self._collection}/*", request, client.attempt_timeout + wait)

    async def _claim(self, which: _Partitions) -> tuple[Held, Item] | None:
        while True:
            partitions = await self._client.partitions(self._collection, _WAIT)
            first = random.randrange(partitions)
            if which != "all":
                return await self._claim_in(first if which == "any" else which)
            for partition in (*range(first, partitions), *range(first)):
                if (found := await self._claim_in(partition)) is not None:
                    return found
            # The collection may have been repartitioned.
            if await self._client.fetch_partitions(self._collection) == partitions:
                return None

    async def _claim_in(self, partition: int) -> tuple[Held, Item] | None:
        while True:
            with self._mutex:
                self._check_present()
                self._unsettled.add(partition)
            if (held := await self._send(partition, None)) is None:
                return None
            item = await self._get(held.key)
            with self._mutex:
                self._check_present()
                # After a repartition, a repeat in another partition could name this very claim. Any others expire.
                self._unsettled.clear()
            # A claim on an object that has changed since could not be finished.
            if item is not None and item.revision == held.revision:
                return held, item
            self._rid = uuid.uuid4().hex

    async def _send(self, partition: int, timeout: float | None) -> Held | None:
        request = replace(self._request, parameters={**self._request.parameters, "rid": self._rid})
        try:
            reply = await self._client.command(self._collection, partition, "", request, timeout=timeout)
        except Refused as refusal:
            self._unsettled.discard(partition)
            if isinstance(refusal, NotFound | WrongPartition):
                return None
            raise
        except OutcomeUnknown:
            # A claim in a partition that was removed meanwhile expires.
            if partition >= await self._client.partitions(self._collection):
                self._unsettled.discard(partition)
                return None
            raise
        return Held(self._client, self._collection, self._ttl, reply)

    def _check_present(self) -> None:
        if self._has_left:
            raise closed("the grid is closed")

    async def _leave(self) -> None:
        """Releases what may have been claimed for this call. After a failure, that expires."""
        with self._mutex:
            self._has_left, unsettled, self._unsettled = True, self._unsettled, set()
        with contextlib.suppress(Error):
            # A call that has found its object must not wait here, because a cancellation would lose the object.
            if unsettled:
                await self._client.channel.shield(self._release(unsettled))
            if self._is_peeking:
                self._peek(0).abandon()

    async def _release(self, partitions: set[int]) -> None:
        for partition in partitions:
            if (held := await self._send(partition, CLEANUP_TIMEOUT)) is not None:
                await held.give_back(None, CLEANUP_TIMEOUT)


class Claims(AsyncIterator[Claim]):
    """One claim after another. Unlike a generator, it continues after an error or a cancellation."""

    def __init__(self, claim: Callable[[], Awaitable[Claim | None]]) -> None:
        self._claim, self._has_ended = claim, False

    async def __anext__(self) -> Claim:
        if self._has_ended or (claim := await self._claim()) is None:
            self._has_ended = True
            raise StopAsyncIteration
        return claim
