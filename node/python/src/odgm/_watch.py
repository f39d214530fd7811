"""Watches that miss no change, and the holders of a lock."""

import contextlib
import logging
import re
import time
import weakref
from collections.abc import AsyncIterator
from functools import partial

from . import _encode
from ._client import Client
from ._compat import Self
from ._errors import Closed, Compacted, InvalidParameter, OutcomeUnknown
from ._follower import Follower
from ._opening import Opening
from ._track import Place
from ._values import Duration, Event, Item
from ._waiting import Signal

_CHECK_INTERVAL = 2.0
"""Interval at which a watch asks a changing partition for missed events."""
_IDLE_INTERVAL = 10.0
"""The same for idle partitions. This finds an event that was dropped although no connection was lost."""
_POSITION = re.compile(r"\d{1,4}(,\d{1,4}:\d{1,20}:[0-9a-f]{32})+")

_log = logging.getLogger("odgm")


class Watch:
    """An iterator of changes: each once, and in order within its partition. See `Collection.watch`.

    It waits through outages, and ends when it is closed. A cancelled read consumes no event.
    """

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._reading: Signal | None = None
        """Signals the end of the read in progress."""
        weakref.finalize(self, follower.close).atexit = False

    @property
    def position(self) -> str | None:
        """The position after the last returned event, for `watch(after=...)`. `None` while values are being listed."""
        places = self._follower.places
        known = [
            f"{number}:{place.next}:{place.incarnation}"
            for number, place in places.items()
            if place is not None
        ]
        return (
            ",".join([str(self._follower.partitions), *known])
            if len(known) == len(places)
            else None
        )

    async def poll(self, timeout: Duration | None = 0) -> Event | None:
        """Returns the next change, or `None` if there is none within `timeout`."""
        deadline = time.monotonic() + _encode.limit(timeout, "timeout")
        while (other := self._reading) is not None:
            if not await other.wait(deadline - time.monotonic()):
                return None
        ended = Signal()
        try:
            self._reading = ended
            while (event := await _step(self._follower, deadline)) is None and time.monotonic() < deadline:
                pass
        finally:
            self._reading = None
            ended.set()
        return event

    async def close(self) -> None:
        self._follower.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        with contextlib.suppress(Closed):
            if (event := await self.poll(None)) is not None:
                return event
        raise StopAsyncIteration

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class OpeningWatch(Opening[Watch]):
    """The result of `Collection.watch`, for `await`, `async with` or `async for`."""

    async def __aiter__(self) -> AsyncIterator[Event]:
        async with self as watch:
            async for event in watch:
                yield event


async def open_watch(
    client: Client, collection: str, pattern: str, *, initial: bool, after: str | None, previous: bool = False
) -> Watch:
    partitions, places = (None, None) if after is None else _parse(after)
    lists = initial and after is None
    await client.warn_of_series_keys(collection, pattern)
    follower = Follower(
        client,
        collection,
        await client.resolve_pattern(collection, pattern),
        lists=lists,
        interval=_CHECK_INTERVAL,
        idle_interval=_IDLE_INTERVAL,
        previous=previous,
    )
    async with follower.opening():
        if partitions not in (None, follower.partitions):
            raise Compacted(f"collection {collection} has {follower.partitions} partitions, not {partitions}")
        follower.start(places)
        if not lists and places is None:
            await follower.wait_until_placed()
    return Watch(follower)


class Leaders(AsyncIterator[Item | None]):
    """The current holder of a lock, and then each new one. Unlike a generator, it continues after a cancellation."""

    def __init__(self, client: Client, collection: str, name: str) -> None:
        self._open = partial(open_watch, client, collection, name, initial=True, after=None)
        self._watch: Watch | None = None
        self._holder: Item | None = None
        self._reported: object = ...
        self._is_closed = False

    async def __anext__(self) -> Item | None:
        watch = self._watch = self._watch or await self._open()
        with contextlib.suppress(Closed):
            while not self._is_closed:
                if (event := await _step(watch._follower, None)) is not None:
                    self._holder = None if event.deleted else event
                holder = self._holder
                # A renewal is a put too, but keeps the request id in the attachment.
                grant = holder and (holder.created_revision, holder.attachment, holder.value)
                if grant != self._reported and watch.position is not None:
                    self._reported = grant
                    return holder
        await self.aclose()
        raise StopAsyncIteration

    async def aclose(self) -> None:
        self._is_closed = True
        if self._watch is not None:
            await self._watch.close()


async def _step(follower: Follower, deadline: float | None) -> Event | None:
    try:
        return await follower.step(deadline)
    except OutcomeUnknown as error:
        _log.warning("watch is waiting for the cluster: %s", error)
        return None


def _parse(position: str) -> tuple[int, dict[int, Place]]:
    if not _POSITION.fullmatch(position):
        raise InvalidParameter(
            f"after must be the position of a watch, not {position!r:.80}"
        )
    partitions, *parts = position.split(",")
    places = (part.split(":") for part in parts)
    return int(partitions), {
        int(number): Place(int(revision), incarnation)
        for number, revision, incarnation in places
    }
