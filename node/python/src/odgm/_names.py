"""What the own names of captured keys mean for nodes and clients before version 0.5.

Those clients stored a name of two parts as an object and an entry. Such an earlier key stands in for the captured one
until that has a value, and is deleted with the next write of that.
"""

import contextlib
import math

from . import _encode, _single
from ._attempt import Request
from ._batch_format import Body
from ._capture import earlier_key
from ._client import Client
from ._errors import Forbidden, NotFound, Unsupported

_NAMED_SAMPLES = 8
"""The cluster format from which a put on a series stores a sample."""


async def earlier(client: Client, collection: str, name: str, stored: str) -> str | None:
    """Returns the earlier key of a name that was resolved to `stored`."""
    return None if name == stored else earlier_key(collection, await client.captures(collection, math.inf), name)


async def locate(client: Client, collection: str, name: str, *, is_put: bool, replaces: bool) -> tuple[str, str | None]:
    """Returns the key to write, and an earlier key to delete afterwards.

    Unless the write `replaces` the value, it goes to the key that a read finds.
    """
    stored = await client.resolve(collection, name)
    if is_put and stored != name:
        await check_put(client, collection)
    key = await earlier(client, collection, name, stored)
    if key is None or not await _has_value(client, collection, key):
        return stored, None
    return (stored, key) if replaces or await _has_value(client, collection, stored) else (key, None)


async def locate_pattern(client: Client, collection: str, name: str) -> str:
    """Returns the stored keys for a list of a name, or its earlier key if a read finds that."""
    key, _ = await locate(client, collection, name, is_put=False, replaces=False)
    return await client.resolve_pattern(collection, name) if key == await client.resolve(collection, name) else key


async def check_put(client: Client, collection: str) -> None:
    """Fails for a series unless all nodes turn the put of an own name into a sample."""
    if client.formats < _NAMED_SAMPLES:
        is_series = any(capture.is_series for capture in await client.captures(collection))
        if is_series and client.formats < _NAMED_SAMPLES:
            raise Unsupported("the key is a series, and a put adds a sample only once the upgrade to 0.5 is finalized")


async def is_series(client: Client, collection: str, key: str, max_age: float = 5.0) -> bool:
    captures = await client.captures(collection, max_age)
    return "/" not in key and any(capture.is_series and capture.own_name(key) for capture in captures)


async def delete(client: Client, collection: str, earlier: str) -> None:
    await client.command(collection, _encode.split_key(earlier)[0], earlier, Request({"op": "delete"}))


async def _has_value(client: Client, collection: str, key: str) -> bool:
    with contextlib.suppress(Forbidden, NotFound):
        await _single.send(client, "", collection, _encode.split_key(key)[0], key, Body(Request({"keys": True})))
        return True
    return False
