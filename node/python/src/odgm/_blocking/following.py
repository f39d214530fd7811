"""Blocking watches and caches."""

import contextlib

from .. import aio
from .._cache import CacheView
from .._compat import Self
from .._errors import Closed
from .._values import Duration, Event
from .._waiting import run


class Watch:
    """An iterator of changes: each once, and in order within its partition. See `Collection.watch`.

    It waits through outages, and ends when it is closed. One thread may read it, and any thread may close it.
    """

    def __init__(self, core: aio.Watch) -> None:
        self._core = core

    @property
    def position(self) -> str | None:
        """The position after the last returned event, for `watch(after=...)`. `None` while values are being listed."""
        return self._core.position

    def poll(self, timeout: Duration | None = 0) -> Event | None:
        """Returns the next change, or `None` if there is none within `timeout`."""
        return run(self._core.poll(timeout))

    def close(self) -> None:
        run(self._core.close())

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        with contextlib.suppress(Closed):
            if (event := self.poll(None)) is not None:
                return event
        raise StopIteration

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Cache(CacheView):
    """A read-only mapping of keys to items that sends no request when it is read. Any thread may use it.

    The changes of a partition are applied one key at a time and in order. While the cluster is unreachable the cache
    keeps its values, and `is_current` turns false. It catches up by itself, also after the history was compacted or
    the collection was repartitioned or created again. A key that expires stays until its delete event arrives.
    """

    def sync(self) -> None:
        """Waits until the cache has every write that was acknowledged before this call, or raises the next error."""
        run(self._copy.sync())

    def close(self) -> None:
        """Stops following. The values remain readable."""
        self._follower.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
