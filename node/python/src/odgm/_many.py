"""Reads and writes many keys. What a batch leaves undecided is retried on its own."""

import time
import uuid
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace

from . import _batch, _decode, _encode
from ._attempt import Request
from ._client import Client
from ._compat import add_note
from ._errors import Error, NotFound, OutcomeUnknown, Refused, WrongPartition
from ._values import Item, Written


async def get(
    client: Client,
    collection: str,
    keys: Iterable[str],
    request: Request,
    get_one: Callable[[str], Awaitable[Item | None]],
) -> dict[str, Item]:
    found = {}
    requests = ((key, request) for key in keys)
    async for key, _, result in _batch.send(client, "", collection, requests):
        if isinstance(result, tuple):
            partition, reply = result
            found[key] = _decode.item_in(reply, key, partition)
        elif not isinstance(result, NotFound) and (item := await get_one(key)) is not None:
            found[key] = item
    return found


async def write(
    client: Client, collection: str, commands: Iterable[tuple[str, Request]]
) -> dict[str, Written]:
    written, sent = {}, {}

    def identified(key: str, command: Request) -> tuple[str, Request]:
        sent[key] = time.monotonic()
        parameters = {
            **command.parameters,
            "rid": uuid.uuid4().hex,
            "timeout": _encode.millis(client.attempt_timeout),
        }
        return key, replace(command, parameters=parameters)

    requests = (identified(*command) for command in commands)
    async for key, request, result in _batch.send(client, "@cmd", collection, requests):
        if isinstance(result, tuple):
            written[key] = _decode.written_in(result[1])
        else:
            written[key] = await _retry(client, collection, key, request, result, sent[key])
    return written


async def _retry(
    client: Client,
    collection: str,
    key: str,
    request: Request,
    first: Error,
    sent: float,
) -> Written:
    is_unknown = isinstance(first, OutcomeUnknown)
    if not (first.retry or is_unknown or isinstance(first, WrongPartition)):
        add_note(first, f"while writing {key!r}")
        raise first
    unknown = OutcomeUnknown(f"no decisive reply for {key!r}: {first}")
    unknown.rid = request.rid
    timeout = client.timeout
    if is_unknown:
        timeout = min(timeout, sent + client.retry_window - time.monotonic())
        if timeout <= 0:
            raise unknown
    try:
        name = _encode.split_key(key)[0]
        return _decode.written(
            await client.command(collection, name, key, request, timeout=timeout)
        )
    except Refused as refusal:
        if is_unknown and refusal.retry:
            raise unknown from refusal
        add_note(refusal, f"while writing {key!r}")
        raise
