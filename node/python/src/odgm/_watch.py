"""Watches that miss no change, and the holders of a lock."""

import contextlib
import logging
import re
import time
import weakref
from collections.abc import Generator
from typing import Self

from . import _encode
from ._client import Client
from ._errors import Closed, Compacted, InvalidParameter, OutcomeUnknown
from ._follower import Follower
from ._track import Place
from ._values import Duration, Event, Item

_CHECK_INTERVAL = 2.0
"""Interval at which a watch asks for missed events, because a lost connection is not reported."""
_POSITION = re.compile(r"\d{1,4}(,\d{1,4}:\d{1,20}:[0-9a-f]{32})+")

_log = logging.getLogger("odgm")


class Watch:
    """An iterator of changes: each once, and in order within its partition. See `Collection.watch`.

    It waits through outages, and ends when it is closed. One thread may read it, and any thread may close it.
    """

    def __init__(
        self,
        client: Client,
        collection: str,
        pattern: str,
        *,
        initial: bool,
        after: str | None,
    ) -> None:
        partitions, places = (None, None) if after is None else _parse(after)
        lists = initial and after is None
        self._follower = follower = Follower(
            client, collection, pattern, lists=lists, interval=_CHECK_INTERVAL
        )
        weakref.finalize(self, follower.close).atexit = False
        try:
            if partitions not in (None, follower.partitions):
                raise Compacted(
                    f"collection {collection} has {follower.partitions} partitions, not {partitions}"
                )
            follower.start(places)
            if not lists and places is None:
                follower.wait_until_placed()
        except BaseException:
            follower.close()
            raise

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

    def poll(self, timeout: Duration | None = 0) -> Event | None:
        """Returns the next change, or `None` if there is none within `timeout`."""
        deadline = time.monotonic() + _encode.limit(timeout, "timeout")
        while (
            event := _step(self._follower, deadline)
        ) is None and time.monotonic() < deadline:
            pass
        return event

    def close(self) -> None:
        self._follower.close()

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


def leaders(
    client: Client, collection: str, name: str
) -> Generator[Item | None, None, None]:
    """Yields the current holder of a lock, and then each new one."""
    follower = Follower(client, collection, name, lists=True, interval=_CHECK_INTERVAL)
    with contextlib.closing(follower), contextlib.suppress(Closed):
        follower.start()
        holder: Item | None = None
        reported: object = ...
        while True:
            if (event := _step(follower, None)) is not None:
                holder = None if event.deleted else event
            # A renewal is a put too, but keeps the request id in the attachment.
            grant = holder and (
                holder.created_revision,
                holder.attachment,
                holder.value,
            )
            if grant != reported and None not in follower.places.values():
                reported = grant
                yield holder


def _step(follower: Follower, deadline: float | None) -> Event | None:
    try:
        return follower.step(deadline)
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
