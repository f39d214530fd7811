"""A local copy of the keys that match a pattern, which is kept up to date in the background."""

import threading
import time
import weakref
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from typing import TypeVar

from . import _encode
from ._channel import check_not_forked
from ._client import Client
from ._compat import Self
from ._errors import Closed, Error
from ._follower import Follower
from ._values import Item
from ._waiting import Signal

_CHECK_INTERVAL = 1.0
"""Interval at which a cache confirms with each partition that it has missed nothing."""
_IDLE_INTERVAL = 2.0
"""The same for idle partitions. It must be well below `_MAX_STALENESS`."""
_MAX_STALENESS = 3.0


class CacheView(Mapping[str, Item]):
    """The members of a cache that never wait, for both interfaces."""

    def __init__(self, copy: "Copy") -> None:
        self._copy, self._follower = copy, copy.follower
        # The background work does not refer to this object, so it ends when the cache is collected.
        weakref.finalize(self, self._follower.close).atexit = False

    @property
    def is_current(self) -> bool:
        """Whether the cache certainly has every write that was acknowledged more than 3 s ago.

        In `mst` and `eventual` collections, this covers the writes that the serving replica has received.
        """
        staleness = self.staleness
        return staleness is not None and staleness <= _MAX_STALENESS

    @property
    def staleness(self) -> float | None:
        """The age in seconds beyond which all writes are in the cache. `None` during a list and after an error."""
        synced = self._copy.synced
        return (
            None
            if synced is None or self._follower.closed
            else time.monotonic() - synced
        )

    @property
    def error(self) -> Error | None:
        """The last error in the background, unless the cache has caught up since."""
        failure = self._copy.failure
        return None if failure is None else failure[1]

    def snapshot(self) -> dict[str, Item]:
        """Returns a copy that later changes do not affect. Iteration uses one too."""
        with self._copy.mutex:
            return self._copy.items.copy()

    def __getitem__(self, key: str) -> Item:
        with self._copy.mutex:
            return self._copy.items[key]

    def __len__(self) -> int:
        with self._copy.mutex:
            return len(self._copy.items)

    def __iter__(self) -> Iterator[str]:
        return iter(self.snapshot())

    def items(self) -> ItemsView[str, Item]:
        return self.snapshot().items()

    def values(self) -> ValuesView[Item]:
        return self.snapshot().values()

    def __repr__(self) -> str:
        return f"<odgm.Cache of {len(self)} keys, {'current' if self.is_current else 'not current'}>"


class Cache(CacheView):
    """A read-only mapping of keys to items that sends no request when it is read. See `odgm.Cache`."""

    async def sync(self) -> None:
        """Waits until the cache has every write that was acknowledged before this call, or raises the next error."""
        await self._copy.sync()

    async def close(self) -> None:
        """Stops following. The values remain readable."""
        self._follower.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


_View = TypeVar("_View", bound=CacheView)


async def open_cache(view: type[_View], client: Client, collection: str, pattern: str) -> _View:
    started = time.monotonic()
    await client.warn_of_series_keys(collection, pattern)
    pattern = _encode.pattern(await client.resolve_pattern(collection, pattern))
    await client.fetch_partitions(collection)
    follower = Follower(
        client, collection, pattern, lists=True, interval=_CHECK_INTERVAL, idle_interval=_IDLE_INTERVAL, whole_commits=True
    )
    copy = Copy(follower)
    async with copy.follower.opening():
        copy.follower.start()
        client.channel.spawn("cache", copy.follow)
        await copy.wait_until_synced(started)
    return view(copy)


class Copy:
    """The state that is written in the background."""

    def __init__(self, follower: Follower) -> None:
        self.follower = follower
        self.mutex, self._reported = threading.RLock(), Signal()
        self.items: dict[str, Item] = {}
        self.synced: float | None = None
        self.failure: tuple[float, Error] | None = None

    async def follow(self) -> None:
        try:
            while True:
                try:
                    await self._step()
                except Closed:
                    return
                except Error as error:
                    self._report(None, (time.monotonic(), error))
        finally:
            self.follower.close()
            self._report(None, (float("inf"), Closed("the cache is closed")))

    async def _step(self) -> None:
        event = await self.follower.step()
        if event is None:
            synced = self.follower.synced
            return self._report(synced, self.failure if synced is None else None)
        events = [event]
        while self.follower.has_ready and (event := await self.follower.step()) is not None:
            events.append(event)
        with self.mutex:
            for event in events:
                if event.deleted:
                    self.items.pop(event.key, None)
                else:
                    self.items[event.key] = event
        return None

    def _report(
        self, synced: float | None, failure: tuple[float, Error] | None
    ) -> None:
        with self.mutex:
            self.synced, self.failure = synced, failure
            reported, self._reported = self._reported, Signal()
        reported.set()

    async def sync(self) -> None:
        check_not_forked()
        started = time.monotonic()
        self.follower.check_now()
        await self.wait_until_synced(started)

    async def wait_until_synced(self, since: float) -> None:
        while True:
            with self.mutex:
                synced, failure, reported = self.synced, self.failure, self._reported
            if synced is not None and synced >= since:
                return
            if failure is not None and failure[0] >= since:
                raise failure[1]
            if not await reported.wait(_CHECK_INTERVAL) and self.follower.closed:  # `follow` may never have started.
                raise Closed("the cache is closed")
