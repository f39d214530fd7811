"""A local copy of the keys that match a pattern, which a background thread keeps up to date."""

import threading
import time
import weakref
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from typing import Self

from ._channel import check_not_forked
from ._client import Client
from ._errors import Closed, Error
from ._follower import Follower
from ._values import Item

_CHECK_INTERVAL = 1.0
"""Interval at which a cache confirms with each partition that it has missed nothing."""
_MAX_STALENESS = 3.0


class Cache(Mapping[str, Item]):
    """A read-only mapping of keys to items that sends no request when it is read. Any thread may use it.

    The changes of a partition are applied one key at a time and in order. While the cluster is unreachable the cache
    keeps its values, and `is_current` turns false. It catches up by itself, also after the history was compacted or
    the collection was repartitioned or created again. A key that expires stays until its delete event arrives.
    """

    def __init__(self, client: Client, collection: str, pattern: str) -> None:
        started = time.monotonic()
        self._follower = Follower(
            client, collection, pattern, lists=True, interval=_CHECK_INTERVAL
        )
        # The thread does not refer to this object, so it ends when the cache is collected.
        self._copy = _Copy(self._follower)
        weakref.finalize(self, self._follower.close).atexit = False
        try:
            self._follower.start()
            client.channel.spawn("cache", self._copy.follow)
            self._copy.wait_until_synced(started)
        except BaseException:
            self.close()
            raise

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
        """The last error of the background thread, unless the cache has caught up since."""
        failure = self._copy.failure
        return None if failure is None else failure[1]

    def sync(self) -> None:
        """Waits until the cache has every write that was acknowledged before this call, or raises the next error."""
        check_not_forked()
        started = time.monotonic()
        self._follower.check_now()
        self._copy.wait_until_synced(started)

    def snapshot(self) -> dict[str, Item]:
        """Returns a copy that later changes do not affect. Iteration uses one too."""
        with self._copy.changed:
            return self._copy.items.copy()

    def close(self) -> None:
        """Stops following. The values remain readable."""
        self._follower.close()

    def __getitem__(self, key: str) -> Item:
        return self._copy.items[key]

    def __len__(self) -> int:
        return len(self._copy.items)

    def __iter__(self) -> Iterator[str]:
        return iter(self.snapshot())

    def items(self) -> ItemsView[str, Item]:
        return self.snapshot().items()

    def values(self) -> ValuesView[Item]:
        return self.snapshot().values()

    def __repr__(self) -> str:
        return f"<odgm.Cache of {len(self)} keys, {'current' if self.is_current else 'not current'}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Copy:
    """The state that the background thread writes."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self.changed = threading.Condition()
        self.items: dict[str, Item] = {}
        self.synced: float | None = None
        self.failure: tuple[float, Error] | None = None

    def follow(self) -> None:
        try:
            while True:
                try:
                    self._step()
                except Closed:
                    return
                except Error as error:
                    self._report(None, (time.monotonic(), error))
        finally:
            self._report(None, (float("inf"), Closed("the cache is closed")))

    def _step(self) -> None:
        event = self._follower.step()
        if event is None:
            synced = self._follower.synced
            return self._report(synced, self.failure if synced is None else None)
        with self.changed:
            if event.deleted:
                self.items.pop(event.key, None)
            else:
                self.items[event.key] = event
        return None

    def _report(
        self, synced: float | None, failure: tuple[float, Error] | None
    ) -> None:
        with self.changed:
            self.synced, self.failure = synced, failure
            self.changed.notify_all()

    def wait_until_synced(self, since: float) -> None:
        with self.changed:
            while self.synced is None or self.synced < since:
                if self.failure is not None and self.failure[0] >= since:
                    raise self.failure[1]
                self.changed.wait()
