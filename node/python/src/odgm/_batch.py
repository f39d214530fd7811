"""Sends many reads or commands in few queries (`op=batch`)."""

import json
import struct
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from itertools import islice

from . import _decode, _encode
from ._attempt import Attempt, Request
from ._client import Client
from ._errors import Error, OutcomeUnknown, from_refusal

_WAVE_REQUESTS = 1024
"""Number of requests in flight, which is also the limit of one batch."""
_BATCH_BYTES = 1 << 20
_RESULT = struct.Struct("<BQ")
_SUCCEEDED, _REFUSED = 0, 1


@dataclass(frozen=True, slots=True)
class Reply:
    """The successful reply to one request of a batch."""

    partition: int
    time: int
    encoding: str
    payload: bytes
    attachment: bytes


Result = Reply | Error
"""An error with `retry`, or an `OutcomeUnknown`, leaves the request to the caller."""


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
        encoded = _request(key, request)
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
    parts = [b"\x01", _length(len(requests)), *(encoded for _, encoded in requests)]
    return Request({"op": "batch"}, b"".join(parts), attachment=uuid.uuid4().bytes)


def _request(key: str, request: Request) -> bytes:
    encoding = "" if request.encoding in (None, "zenoh/bytes") else request.encoding
    texts = key, _encode.parameters(request.parameters), encoding or ""
    parts = *(text.encode() for text in texts), request.payload, request.attachment
    return b"".join(_length(len(part or b"")) + (part or b"") for part in parts)


def _length(number: int) -> bytes:
    """Encodes a LEB128 number."""
    encoded = bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


def _results(attempt: Attempt, partition: int, count: int) -> list[Result]:
    unknown = OutcomeUnknown("the batch got no decisive reply")
    if attempt.refusal is not None and not attempt.succeeded:
        # An older node refuses every batch, so no refusal is final for its requests.
        attempt.refusal.retry = True
        return [attempt.refusal] * count
    echo = attempt.samples[0].attachment if attempt.succeeded else None
    if echo is None or echo.to_bytes() != attempt.request.attachment:
        return [unknown] * count
    data, results = attempt.samples[0].payload.to_bytes(), list[Result]()
    _, at = _decode.length(data, _decode.sequence(data, 1)[1])
    for _ in range(count):
        status, time = _RESULT.unpack_from(data, at)
        encoding, at = _decode.sequence(data, at + _RESULT.size)
        payload, at = _decode.sequence(data, at)
        attachment, at = _decode.sequence(data, at)
        if status == _SUCCEEDED:
            results.append(
                Reply(partition, time, encoding.decode(), payload, attachment)
            )
        else:
            results.append(
                from_refusal(json.loads(payload)) if status == _REFUSED else unknown
            )
    return results
