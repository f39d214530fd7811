"""What the own names of captured keys mean for nodes and clients before version 0.5.

Those clients stored a name of two parts as an object and an entry. Such an earlier key stands in for the captured one
until that has a value, and is deleted with the next write of that.
"""

import contextlib

from . import _encode, _single
from ._attempt import Request
from ._batch_format import Body
from ._client import Client
from ._errors import Forbidden, NotFound, Unsupported

_NAMED_SAMPLES = 8
"""The cluster format from which a put on a series stores a sample."""


def is_earlier_key(name: str, stored: str) -> bool:
    return name != stored and name.count("/") == 1 and "@" not in (name[0], name.partition("/")[2][:1])


async def locate(client: Client, collection: str, name: str, *, is_put: bool, replaces: bool) -> tuple[str, str | None]:
    """Returns the key to write, and an earlier key to delete afterwards.

    Unless the write `replaces` the value, it goes to the key that a read finds.
    """
    stored = await client.resolve(collection, name)
    if is_put and stored != name:
        await check_put(client, collection)
    if not (is_earlier_key(name, stored) and await _has_value(client, collection, name)):
        return stored, None
    return (stored, name) if replaces or await _has_value(client, collection, stored) else (name, None)


async def check_put(client: Client, collection: str) -> None:
    """Fails for a series unless all nodes turn the put of an own name into a sample."""
    if client.formats < _NAMED_SAMPLES:
        is_series = any(capture.is_series for capture in await client.captures(collection))
        if is_series and client.formats < _NAMED_SAMPLES:
            raise Unsupported("the key is a series, and a put adds a sample only once the upgrade to 0.5 is finalized")


async def is_series(client: Client, collection: str, key: str) -> bool:
    captures = await client.captures(collection)
    return "/" not in key and any(capture.is_series and capture.own_name(key) for capture in captures)


async def delete(client: Client, collection: str, earlier: str) -> None:
    await client.command(collection, _encode.split_key(earlier)[0], earlier, Request({"op": "delete"}))


async def _has_value(client: Client, collection: str, key: str) -> bool:
    with contextlib.suppress(Forbidden, NotFound):
        await _single.send(client, "", collection, _encode.split_key(key)[0], key, Body(Request({"keys": True})))
        return True
    return False
