"""Decodes replies and events."""

import json
import struct
import uuid
from datetime import datetime, timedelta, timezone
from typing import Any

import zenoh

from ._values import Event, Item, Source, Written

_EPOCH = datetime.fromtimestamp(0, timezone.utc)
_LATEST = datetime.max.replace(tzinfo=timezone.utc) - _EPOCH
_ATTACHMENT = struct.Struct("<xQQQQx16s")
_CHANGE = struct.Struct("<QQQQQ?")


def error_body(error: zenoh.ReplyError) -> dict[str, Any] | None:
    """Returns the JSON of a refusal or an END, or `None` for any other error, such as zenoh's timeout."""
    if error.encoding != zenoh.Encoding.APPLICATION_JSON:
        return None
    try:
        body = json.loads(error.payload.to_bytes())
    except ValueError:
        return None
    return (
        body if isinstance(body, dict) and isinstance(body.get("code"), str) else None
    )


def answers(refusal: dict[str, Any], rid: str | None) -> bool:
    """Returns whether a refusal can belong to a request. After a lost connection, zenoh can deliver another one."""
    given = refusal.get("id")
    if not isinstance(given, str) or refusal["code"] == "INTERNAL":
        return True
    if rid is not None:
        return given == uuid.uuid5(uuid.NAMESPACE_OID, rid).hex
    return given[12:13] != "5"  # The version digit of a UUID.


def written(sample: zenoh.Sample) -> Written:
    return Written(**_numbers(sample)[0])


def item(sample: zenoh.Sample, prefix_chunks: int) -> Item:
    """Decodes the reply to a read. `prefix_chunks` is the number of chunks before the partition."""
    return Item(**_fields(sample, prefix_chunks))


def event(sample: zenoh.Sample, prefix_chunks: int, source: Source) -> Event:
    return Event(
        **_fields(sample, prefix_chunks),
        deleted=sample.kind == zenoh.SampleKind.DELETE,
        source=source,
    )


def pack(sample: zenoh.Sample, prefix_chunks: int) -> list[Event]:
    """Decodes the changes in one reply to a replay with `pack=1`."""
    partition, incarnation = (
        int(str(sample.key_expr).split("/")[prefix_chunks]),
        written(sample).incarnation,
    )
    data, events = sample.payload.to_bytes(), []
    count, at = length(data, 1)
    for _ in range(count):
        key, at = sequence(data, at)
        revision, created, version, expires, time, deleted = _CHANGE.unpack_from(
            data, at
        )
        encoding, at = sequence(data, at + _CHANGE.size)
        value, at = sequence(data, at)
        attachment, at = sequence(data, at)
        events.append(
            Event(
                key=key.decode(),
                value=value,
                encoding=encoding.decode() or "zenoh/bytes",
                attachment=attachment,
                revision=revision,
                created_revision=created,
                version=version,
                expires=_expiry(expires),
                incarnation=incarnation,
                partition=partition,
                time=time_of(time),
                deleted=deleted,
                source="replayed",
            )
        )
    return events


def _fields(sample: zenoh.Sample, prefix_chunks: int) -> dict[str, Any]:
    *_, partition, key = str(sample.key_expr).split("/", prefix_chunks + 1)
    fields, attachment = _numbers(sample)
    timestamp = sample.timestamp
    return fields | {
        "key": key,
        "value": sample.payload.to_bytes(),
        "encoding": str(sample.encoding),
        "attachment": attachment,
        "partition": int(partition),
        # The text of a timestamp has the exact NTP64 value, so the time equals that of the same change in a pack.
        "time": None
        if timestamp is None
        else time_of(int(str(timestamp).partition("/")[0])),
    }


def _numbers(sample: zenoh.Sample) -> tuple[dict[str, Any], bytes]:
    return numbers(b"" if sample.attachment is None else sample.attachment.to_bytes())


def numbers(data: bytes) -> tuple[dict[str, Any], bytes]:
    """Decodes the attachment of a reply into the fields of `Written` and the writer's attachment."""
    revision, created, version, expires, incarnation = _ATTACHMENT.unpack_from(data)
    fields = {
        "revision": revision,
        "created_revision": created,
        "version": version,
        "expires": _expiry(expires),
        "incarnation": incarnation.hex(),
    }
    return fields, sequence(data, _ATTACHMENT.size)[0]


def _expiry(unix_ms: int) -> datetime | None:
    latest_ms = _LATEST // timedelta(milliseconds=1)
    return _EPOCH + timedelta(milliseconds=min(unix_ms, latest_ms)) if unix_ms else None


def time_of(ntp64: int) -> datetime:
    return _EPOCH + timedelta(microseconds=(ntp64 * 1_000_000) >> 32)


def length(data: bytes, at: int) -> tuple[int, int]:
    """Reads a LEB128 number, and returns it with the offset after it."""
    number = shift = 0
    while True:
        byte = data[at]
        number, shift, at = number | (byte & 0x7F) << shift, shift + 7, at + 1
        if byte < 0x80:
            return number, at


def sequence(data: bytes, at: int) -> tuple[bytes, int]:
    size, at = length(data, at)
    return data[at : at + size], at + size
