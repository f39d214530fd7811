"""Work queues: claims the oldest unclaimed object of a collection's partitions.

A worker waits with a peek, which claims nothing, so one that leaves or dies while it waits takes no object with it.
It claims only where a peek has answered, so that an unavailable partition does not delay the others.
"""

import contextlib
import functools
import json
import logging
import random
import threading
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import Literal, TypeAlias

from . import _encode, _uptime
from ._attempt import Attempt, Request
from ._channel import closed
from ._claim import Claim
from ._client import Client
from ._ending import Ending
from ._errors import Conflict, Error, InvalidKey, NotFound, OutcomeUnknown, Refused, WrongPartition
from ._failover import is_served
from ._held import Held
from ._values import Item

_WAIT = 5.0
"""Maximum time that one peek waits."""
_POLL = 0.5
"""Interval at which partitions are polled during an outage, or if their nodes know no peek."""
_log = logging.getLogger("odgm")

_Partitions: TypeAlias = int | Literal["any", "all", "blind"]
"""Where to claim next. `blind` is any partition without a peek, to learn why none has answered."""


class Search:
    """One call of `claim`. All its requests share an id, so a claim whose reply was lost is found again."""

    def __init__(
        self,
        client: Client,
        collection: str,
        get: Callable[[str], Awaitable[Item | None]],
        ttl: float,
        request: Request,
        *,
        renew: bool,
    ) -> None:
        self._client, self._collection, self._get, self._ttl, self._request = client, collection, get, ttl, request
        self._renew = renew
        self._rid = uuid.uuid4().hex
        self._unsettled: dict[int, float] = {}
        """The partitions in which an object may be claimed for this call, with the time of the first such request."""
        self._is_peeking = self._has_left = False
        self._mutex = threading.RLock()

    async def run(self, wait: float) -> Claim | None:
        self._client.channel.cleanups.add(self._leave)
        try:
            return await self._find(time.monotonic() + wait)
        finally:
            self._client.channel.cleanups.discard(self._leave)
            await self._leave()

    async def _find(self, deadline: float) -> Claim | None:
        partitions: _Partitions = "any"
        while True:
            is_last = deadline - time.monotonic() < 0.001
            try:
                if (found := await self._claim("all" if is_last else partitions, is_last)) is not None or is_last:
                    return found
            except Error as error:
                if not error.retry or is_last or time.monotonic() >= deadline:
                    raise
                _log.warning("claim is waiting for the cluster: %s", error)
                if partitions == "all":
                    await self._client.channel.sleep(min(_POLL, deadline - time.monotonic()))
                partitions = "all"
            else:
                partitions = await self._await_work(min(max(deadline - time.monotonic(), 0), _WAIT))

    async def _await_work(self, wait: float) -> _Partitions:
        self._is_peeking, earliest = True, time.monotonic() + min(wait, _POLL)
        attempt = await self._peek("*", wait).wait()
        if attempt.succeeded:
            return int(json.loads(attempt.samples[0].payload.to_bytes())["partition"])
        self._is_peeking = False
        await self._client.channel.sleep(earliest - time.monotonic())
        return "blind" if attempt.refusal is None else "all" if isinstance(attempt.refusal, InvalidKey) else "any"

    def _peek(self, partition: int | str, wait: float) -> Attempt:
        """Waits until a partition has work, and ends the earlier peeks of this call there."""
        client, request = self._client, Request({"op": "peek", "wait": _encode.millis(wait), "rid": self._rid})
        key = f"{client.root}/@cmd/{self._collection}/{partition}"
        return client.start(key, request, client.attempt_timeout + wait)

    async def _answers(self, partition: int) -> bool:
        attempt = await self._peek(partition, 0).wait()
        return attempt.succeeded or (attempt.refusal is not None and is_served(attempt.refusal.code))

    async def _claim(self, which: _Partitions, is_last: bool) -> Claim | None:
        while True:
            partitions = await self._client.partitions(self._collection, _WAIT)
            first = which if isinstance(which, int) else random.randrange(partitions)
            if which != "all":
                is_silent = which == "any" and partitions > 1 and not await self._answers(first)
                return None if is_silent else await self._claim_in(first)
            found = await self._claim_in_each([*range(first, partitions), *range(first)], is_last)
            # The collection may have been repartitioned.
            if found is not None or await self._client.fetch_partitions(self._collection) == partitions:
                return found

    async def _claim_in_each(self, partitions: list[int], is_last: bool) -> Claim | None:
        """Only the last round waits for silent partitions, because it must not report them as empty."""
        silent, failure = [], None
        for partition in partitions:
            try:
                if len(partitions) > 1 and not await self._answers(partition):
                    silent.append(partition)
                elif (found := await self._claim_in(partition)) is not None:
                    return found
            except Error as error:
                if not error.retry:
                    raise
                failure = error
        if failure is not None:
            raise failure
        for partition in silent if is_last else ():
            if (found := await self._claim_in(partition)) is not None:
                return found
        return None

    async def _claim_in(self, partition: int) -> Claim | None:
        while True:
            with self._mutex:
                self._check_present()
                is_repeat = partition in self._unsettled
                sent = self._unsettled.setdefault(partition, _uptime.now())
            try:
                held = await self._send(partition, self._rid, self._client.timeout, sent)
            except Refused as refusal:
                # A temporary refusal says nothing about earlier requests.
                if not (is_repeat and refusal.retry):
                    self._unsettled.pop(partition, None)
                raise
            if held is None:
                self._unsettled.pop(partition, None)
                return None
            item = await self._get(held.key)
            if item is None or item.revision != held.token:
                try:
                    await held.confirm(self._client.timeout)
                except (Conflict, NotFound):
                    item = None
            elif _uptime.now() - sent >= self._ttl / 3:
                # After an outage, the time of the grant is unknown.
                with contextlib.suppress(Error):
                    await held.renew(self._client.timeout)
            with self._mutex:
                self._check_present()
                claim = None if item is None else Claim(held, item, renew=self._renew)
                del self._unsettled[partition]
                for ending in self._settle(held):
                    ending.continue_in_background()
            if claim is not None:
                return claim
            self._rid = uuid.uuid4().hex

    async def _send(self, partition: int, rid: str, timeout: float, sent: float) -> Held | None:
        request = replace(self._request, parameters={**self._request.parameters, "rid": rid})
        try:
            reply = await self._client.command(self._collection, partition, "", request, timeout=timeout)
        except (NotFound, WrongPartition):
            return None
        except OutcomeUnknown:
            # A claim in a partition that was removed meanwhile expires.
            if partition >= await self._client.partitions(self._collection):
                return None
            raise
        return Held(self._client, self._collection, self._ttl, reply, sent)

    def _check_present(self) -> None:
        if self._has_left:
            raise closed("the grid is closed")

    def _settle(self, kept: Held | None) -> list[Ending]:
        """Returns the requests that release what else may have been claimed for this call."""
        rid, unsettled, self._unsettled = self._rid, self._unsettled, {}

        async def release(partition: int, timeout: float) -> None:
            held = await self._send(partition, rid, timeout, 0)
            # After a repartition, a repeat in another partition can name the claim that is kept.
            if held is not None and (kept is None or held.key != kept.key):
                await held.release_once(timeout)

        subject = f"a possible claim in {self._collection}"
        return [Ending(self._client, subject, self._ttl, functools.partial(release, it)) for it in unsettled]

    async def _leave(self) -> None:
        """A call that has found its object does not wait here, because a cancellation would lose the object."""
        with self._mutex:
            self._has_left, endings = True, self._settle(None)
        for ending in endings:
            await ending.hurry()
        if self._is_peeking:
            with contextlib.suppress(Error):
                self._peek("*", 0).abandon()


class Claims(AsyncIterator[Claim]):
    """One claim after another. Unlike a generator, it continues after an error or a cancellation."""

    def __init__(self, claim: Callable[[], Awaitable[Claim | None]]) -> None:
        self._claim, self._has_ended = claim, False

    async def __anext__(self) -> Claim:
        if self._has_ended or (claim := await self._claim()) is None:
            self._has_ended = True
            raise StopAsyncIteration
        claim._is_of_loop = True
        return claim
