"""Reads or writes one key. The first attempt takes the cheapest way, and `Client.retry` handles any failure.

Every function call on this path is measurable: check a change with `node/compare/python_cpu.py`.
"""

import time

from . import _decode
from ._attempt import Outcome, decide, shows_service
from ._batch_format import Body
from ._client import Client
from ._errors import NotFound, Refused
from ._retry import Retry
from ._routes import Route
from ._waiting import is_blocking

MAX_BYTES = 16 << 10
"""A larger request gains nothing from a batch, and would delay the others."""


async def send(
    client: Client, plane: str, collection: str, object_id: str, path: str, body: Body
) -> tuple[int, _decode.Reply]:
    """Returns the partition that served the request, and its reply."""
    if client.channel.is_closing:
        client.channel.check_open()
    batcher = None if is_blocking() else client.batcher()
    while (routes := client.routes.get((plane, collection))) is None:
        await client.partitions(collection, max_age=0)
    route, timeout = routes.to(object_id), client.timeout
    line = None if batcher is None else route.line
    if line is not None and not line.try_enter():
        timeout -= await line.enter()
    try:
        selector = route.batch_selector
        if not client.permissions.is_unrestricted:
            allowed = await client.permissions.batch_key(route.key, path)
            selector = selector.replace("?", f"{allowed.removeprefix(route.key)}?")
        if body.rid is not None:
            timeout = min(timeout, client.retry_window)
        started = time.monotonic()
        limit = min(timeout, client.attempt_timeout)
        if batcher is None:
            outcome = _attempt(client, f"{route.key}/{path}", body, limit)
        else:
            # A batch waits for its slowest partition, so it must leave time for a retry.
            batch_deadline = started + min(limit, timeout / 2)
            outcome = await batcher.submit(route, selector, path, body, started + limit, batch_deadline)
        if isinstance(outcome, tuple):
            result = route.partition, outcome
        elif isinstance(outcome, NotFound):
            raise outcome
        else:
            client.channel.check_open()
            attempt = await client.retry(
                Retry(f"{route.key}/{path}", body.rid, timeout, started),
                outcome,
                lambda: client.locate(plane, collection, object_id, path),
                body.request,
                collection,
                names_object=True,
            )
            result = _partition_in(attempt.key, route), _decode.reply(attempt.samples[0])
        route.line.served = time.monotonic()
        return result
    except Refused as refusal:
        route.line.refused(refusal)
        raise
    finally:
        if line is not None:
            line.leave()


def _attempt(client: Client, key: str, body: Body, timeout: float) -> Outcome:
    channel = client.channel
    pending = channel.monitor(key, timeout) if channel.can_move else None
    outcome = decide(channel.exchange(body.query(key), timeout), body.rid)
    if pending is not None:
        channel.settle(pending, is_served=shows_service(outcome))
    return outcome


def _partition_in(key: str, route: Route) -> int:
    return int(key.split("/")[route.key.count("/")])
