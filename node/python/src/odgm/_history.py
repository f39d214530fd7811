"""The history of a key or a pattern: its retained changes, or the samples of a series."""

import heapq
import logging
import math
from dataclasses import fields
from datetime import datetime, timezone
from operator import attrgetter

from . import _encode
from ._capture import intersect
from ._client import Client
from ._errors import Compacted, Refused
from ._listing import PAGE, Listing
from ._past import unix_time
from ._values import Event, Item, Moment

_LAST_SAMPLE_TIME = 2**32 - 2
_log = logging.getLogger("odgm")


async def read(
    client: Client, collection: str, name: str, since: Moment | None, until: Moment | None, *, previous: bool
) -> list[Event]:
    start = 0 if since is None else unix_time(since, "since")
    stop = math.inf if until is None else unix_time(until, "until")
    has_period = since is not None or until is not None
    if has_period and (series := await _matching_series(client, collection, name)) is not None:
        runs = [await _samples(client, collection, f"{key}/*", start, stop) for key in series]
        return list(heapq.merge(*runs, key=attrgetter("time")))
    key = await client.resolve_pattern(collection, name)
    if not (isinstance(key, str) and "*" in key):
        _encode.split_key(key)
    if not has_period:
        return await Listing(client, collection, key, {}, is_stored=True).history(previous=previous)
    if key != await client.resolve(collection, name):
        return await _samples(client, collection, key, start, stop)
    events = await Listing(client, collection, key, {}, is_stored=True).history(previous=previous)
    if since is not None and not await _is_retained(client, collection, key, since):
        _log.warning("%s/%s: earlier changes may no longer be retained; see events.retain", collection, name)
    first, last = _moment(start), _moment(stop)
    return [event for event in events if event.time is not None and first <= event.time < last]


async def _matching_series(client: Client, collection: str, name: str) -> list[str] | None:
    """Returns the objects of a series that a pattern of ids or of own names selects, or `None` for anything else."""
    if not isinstance(name, str) or "*" not in name:
        return None
    keys, captures = _encode.with_zenoh_wildcards(name), await client.captures(collection)
    if not any(capture.is_series for capture in captures):
        return None
    ids = keys.removesuffix("/*")
    if "/" not in ids and "*" in ids and ids != "**":
        return await _objects(client, collection, ids)
    named = [capture for capture in captures if "/" in keys and intersect(capture.keys, keys)]
    found = [
        key
        for capture in named
        for key in await _objects(client, collection, capture.pattern(keys))
        if intersect(keys, capture.own_name(key) or "")
    ]
    return found if named else None


async def _objects(client: Client, collection: str, pattern: str) -> list[str]:
    items = Listing(client, collection, pattern, {}, is_stored=True).items(None, PAGE, keys_only=True)
    return [item.key async for item in items]


def _moment(unix: float) -> datetime:
    return datetime.fromtimestamp(min(max(unix, 0), _LAST_SAMPLE_TIME), timezone.utc)


async def _is_retained(client: Client, collection: str, pattern: str, since: Moment) -> bool:
    """Only a node that reads earlier states for this login can deny it."""
    listing = Listing(client, collection, pattern, {"at": since}, is_stored=True)
    try:
        await anext(listing.items(1, 1, keys_only=True), None)
    except Refused as refusal:
        return not isinstance(refusal, Compacted)
    return True


async def _samples(client: Client, collection: str, pattern: str, start: float, stop: float) -> list[Event]:
    first, last = (_encode.sample_name(_moment(bound)) for bound in (start, stop))
    if first >= last:
        return []
    listing = Listing(client, collection, pattern, {"start": first, "stop": last}, is_stored=True)
    return [event async for item in listing.items(None, PAGE, keys_only=False) if (event := _sample(item))]


def _sample(item: Item) -> Event | None:
    """Returns `None` for an entry that is not named by a time."""
    try:
        time = _moment(int(item.entry or "", 16) / 2**32)
    except ValueError:
        return None
    members = {field.name: getattr(item, field.name) for field in fields(item) if field.name != "time"}
    return Event(**members, time=time, deleted=False, source="listed")
