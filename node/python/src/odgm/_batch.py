"""Sends many reads or commands in few queries (`op=batch`)."""

import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from itertools import islice

from . import _batch_format, _decode, _encode
from ._attempt import Attempt, Request
from ._client import Client
from ._errors import Error, OutcomeUnknown

_WAVE_REQUESTS = 1024
"""Number of requests in flight, which is also the limit of one batch."""
_BATCH_BYTES = 1 << 20

Result = tuple[int, _decode.Reply] | Error
"""A reply with its partition. An error with `retry`, or an `OutcomeUnknown`, leaves the request to the caller."""


async def send(
    client: Client, plane: str, collection: str, requests: Iterable[tuple[str, Request]]
) -> AsyncIterator[tuple[str, Request, Result]]:
    """Makes one attempt for each request, and yields the results in the order of the requests."""
    remaining = iter(requests)
    while wave := list(islice(remaining, _WAVE_REQUESTS)):
        results: dict[int, Result] = {}
        started = [
            (positions, partition, client.start(scope, batch, client.attempt_timeout))
            for scope, partition, positions, batch in await _batches(
                client, plane, collection, wave
            )
        ]
        for positions, partition, attempt in started:
            results.update(
                zip(positions, _results(await attempt.wait(), partition, len(positions)))
            )
        for position, (key, request) in enumerate(wave):
            yield key, request, results[position]


async def _batches(
    client: Client, plane: str, collection: str, wave: list[tuple[str, Request]]
) -> list[tuple[str, int, list[int], Request]]:
    """Groups requests by the key to which their batch may be sent. Raises `Forbidden` before anything is sent."""
    partitions = await client.partitions(collection)
    groups: dict[tuple[str, int], list[list[tuple[int, bytes]]]] = defaultdict(
        lambda: [[]]
    )
    sizes: dict[tuple[str, int], int] = defaultdict(int)
    for position, (key, request) in enumerate(wave):
        partition = client.partition_of(collection, _encode.split_key(key)[0], partitions)
        whole = client.key(plane, collection, partition)
        group = await client.permissions.batch_key(whole, key), partition
        encoded = _batch_format.Body(request).encode(key)
        if sizes[group] and sizes[group] + len(encoded) > _BATCH_BYTES:
            groups[group].append([])
            sizes[group] = 0
        groups[group][-1].append((position, encoded))
        sizes[group] += len(encoded)
    return [
        (scope, partition, [position for position, _ in batch], _batch(batch))
        for (scope, partition), batches in groups.items()
        for batch in batches
    ]


def _batch(requests: list[tuple[int, bytes]]) -> Request:
    payload = _batch_format.join([encoded for _, encoded in requests])
    return Request({"op": "batch"}, payload, attachment=uuid.uuid4().bytes)


def _results(attempt: Attempt, partition: int, count: int) -> list[Result]:
    unknown = OutcomeUnknown("the batch got no decisive reply")
    if attempt.refusal is not None and not attempt.succeeded:
        # An older node refuses every batch, so no refusal is final for its requests.
        attempt.refusal.retry = True
        return [attempt.refusal] * count
    reply = _decode.reply(attempt.samples[0]) if attempt.succeeded else None
    outcomes = _batch_format.results(reply, attempt.request.attachment, count) or [None] * count
    return [(partition, outcome) if isinstance(outcome, tuple) else outcome or unknown for outcome in outcomes]
