"""Decodes replies and events."""

import json
import struct
import uuid
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta, timezone
from typing import Any, TypeAlias

import zenoh

from ._values import Event, Item, Source, Written

_EPOCH = datetime.fromtimestamp(0, timezone.utc)
_LATEST_MS = (datetime.max.replace(tzinfo=timezone.utc) - _EPOCH) // timedelta(milliseconds=1)
_MICROSECOND = timedelta(microseconds=1)
_ATTACHMENT = struct.Struct("<xQQQQx16s")
_CHANGE = struct.Struct("<QQQQQ?")
INCARNATION = slice(_ATTACHMENT.size - 16, _ATTACHMENT.size)
"""The place of the incarnation in the attachment of a reply."""
WITH_COMMIT = "/@commit"
"""The chunk after the key of an event whose attachment ends with the last revision of its commit."""
PACK_FORMATS = 8
"""The cluster format from which any list, and the events of a whole partition, can travel in packs."""
EVENT_PACKS = {"**": "@pack/keys", "*": "@pack/objects"}
"""The chunks after the partition at which the events of a pattern are published in packs."""

Reply: TypeAlias = tuple[int | None, str, bytes, bytes]
"""The NTP64 time, encoding, payload and attachment of a sample, which may have been part of a batch."""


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


def reply(sample: zenoh.Sample) -> Reply:
    timestamp, attachment = sample.timestamp, sample.attachment
    return (
        # The text of a timestamp has the exact NTP64 value, so the time equals that of the same change in a pack.
        None if timestamp is None else int(str(timestamp).partition("/")[0]),
        str(sample.encoding),
        sample.payload.to_bytes(),
        b"" if attachment is None else attachment.to_bytes(),
    )


def written(sample: zenoh.Sample) -> Written:
    return written_in(reply(sample))


def written_in(reply: Reply) -> Written:
    _, _, _, attachment = reply
    revision, created, version, expires, incarnation = _ATTACHMENT.unpack_from(attachment)
    return Written(
        revision=revision,
        created_revision=created,
        version=version,
        expires=_expiry(expires),
        incarnation=incarnation.hex(),
    )


def item(sample: zenoh.Sample, prefix_chunks: int) -> Item:
    """Decodes the reply to a read. `prefix_chunks` is the number of chunks before the partition."""
    *_, partition, key = str(sample.key_expr).split("/", prefix_chunks + 1)
    return item_in(reply(sample), key, int(partition))


def event(sample: zenoh.Sample, prefix_chunks: int, source: Source) -> Event:
    return _event(item(sample, prefix_chunks), sample, source)


def live(sample: zenoh.Sample, root_chunks: int) -> tuple[list[Event], int | None]:
    """Returns the events of a published sample, and the last revision of their commit if it tells that."""
    *_, partition, key = str(sample.key_expr).split("/", root_chunks + 3)
    if key in EVENT_PACKS.values():
        return _packed_events(sample, int(partition), "live"), None
    parts = reply(sample)
    end = int.from_bytes(parts[3][-8:], "little") if key.endswith(WITH_COMMIT) else None
    return [_event(item_in(parts, key.removesuffix(WITH_COMMIT), int(partition)), sample, "live")], end


def _event(found: Item, sample: zenoh.Sample, source: Source) -> Event:
    fields = {name: getattr(found, name) for name in Item.__slots__}
    return Event(**fields, deleted=sample.kind == zenoh.SampleKind.DELETE, source=source)


class _Draft:
    """A mutable `Item`. The constructor of a frozen class makes a call for each field, which is far slower."""

    __slots__ = Item.__slots__


class _EventDraft(Item):
    """A mutable `Event`. Only classes with the same base can take each other's place."""

    __slots__ = Event.__slots__
    __init__ = object.__init__
    __setattr__ = object.__setattr__
    __delattr__ = object.__delattr__


def item_in(reply: Reply, key: str, partition: int) -> Item:
    draft: Any = _Draft()
    time, draft.encoding, draft.value, attachment = reply
    draft.revision, draft.created_revision, draft.version, expires, incarnation = _ATTACHMENT.unpack_from(attachment)
    draft.key = key
    draft.partition = partition
    draft.attachment = sequence(attachment, _ATTACHMENT.size)[0] if attachment[_ATTACHMENT.size] else b""
    draft.expires = _expiry(expires) if expires else None
    draft.incarnation = incarnation.hex()
    draft.time = None if time is None else time_of(time)
    draft.__class__ = Item
    item: Item = draft
    return item


def pack(sample: zenoh.Sample, root_chunks: int) -> list[Event]:
    """Decodes one packed reply to a replay or a list."""
    chunks = str(sample.key_expr).split("/")[root_chunks:]
    if chunks[0] == "@ev":
        return _packed_events(sample, int(chunks[2]), "replayed")
    return _packed_events(sample, int(chunks[1]), "listed")


def packed_items(sample: zenoh.Sample, root_chunks: int) -> list[Item]:
    """Decodes one packed reply to a list."""
    items = []
    for draft, _ in _rows(sample, int(str(sample.key_expr).split("/")[root_chunks + 1]), _Draft):
        draft.__class__ = Item
        items.append(draft)
    return items


def _packed_events(sample: zenoh.Sample, partition: int, source: Source) -> list[Event]:
    events = []
    for draft, deleted in _rows(sample, partition, _EventDraft):
        draft.deleted, draft.source, draft.previous, draft.is_previous_known = deleted, source, None, False
        draft.__class__ = Event
        events.append(draft)
    return events


def _rows(sample: zenoh.Sample, partition: int, kind: Callable[[], Any]) -> Iterator[tuple[Any, bool]]:
    """Yields the fields of an `Item` for each change of a pack, and whether it is a delete."""
    data, incarnation = sample.payload.to_bytes(), written(sample).incarnation
    count, at = length(data, 1)
    for _ in range(count):
        draft = kind()
        key, at = sequence(data, at)
        draft.revision, draft.created_revision, draft.version, expires, time, deleted = _CHANGE.unpack_from(data, at)
        encoding, at = sequence(data, at + _CHANGE.size)
        draft.value, at = sequence(data, at)
        draft.attachment, at = sequence(data, at)
        draft.key, draft.encoding = key.decode(), encoding.decode() or "zenoh/bytes"
        draft.expires, draft.time = _expiry(expires) if expires else None, time_of(time)
        draft.incarnation, draft.partition = incarnation, partition
        yield draft, deleted


def _expiry(unix_ms: int) -> datetime | None:
    return _EPOCH + timedelta(milliseconds=min(unix_ms, _LATEST_MS)) if unix_ms else None


def time_of(ntp64: int) -> datetime:
    return _EPOCH + _MICROSECOND * ((ntp64 * 1_000_000) >> 32)


def length(data: bytes, at: int) -> tuple[int, int]:
    """Reads a LEB128 number, and returns it with the offset after it."""
    number = shift = 0
    while True:
        byte = data[at]
        number, shift, at = number | (byte & 0x7F) << shift, shift + 7, at + 1
        if byte < 0x80:
            return number, at


def sequence(data: bytes, at: int) -> tuple[bytes, int]:
    size, at = (data[at], at + 1) if data[at] < 0x80 else length(data, at)
    return data[at : at + size], at + size
