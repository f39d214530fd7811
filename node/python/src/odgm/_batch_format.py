"""The payloads of a batch (`op=batch`) and of its reply."""

import json
import struct

from . import _decode, _encode
from ._attempt import Outcome, Request
from ._channel import Query
from ._errors import from_refusal

_RESULT = struct.Struct("<BQ")
_SUCCEEDED, _REFUSED = 0, 1
_SHORT_LENGTHS = [bytes([number]) for number in range(0x80)]


class Body:
    """A request whose parameters are encoded, for a batch or for a query of its own."""

    __slots__ = "_parameters", "request", "rid", "size"

    def __init__(self, request: Request) -> None:
        self.request = request
        self.rid = request.rid
        self._parameters = _encode.parameters(request.parameters)
        contents = len(request.payload or b"") + len(request.attachment or b"")
        self.size = len(self._parameters) + contents
        """Without the key."""

    def query(self, key: str) -> Query:
        request = self.request
        selector = f"{key}?{self._parameters}" if self._parameters else key
        return selector, request.payload, request.encoding, request.attachment

    def encode(self, path: str) -> bytes:
        request = self.request
        encoded: list[bytes] = []
        encoding = b"" if request.encoding is None or request.encoding == "zenoh/bytes" else request.encoding.encode()
        parts = path.encode(), self._parameters.encode(), encoding, request.payload or b"", request.attachment or b""
        for part in parts:
            size = len(part)
            encoded += _SHORT_LENGTHS[size] if size < 0x80 else _length(size), part
        return b"".join(encoded)


def join(requests: list[bytes]) -> bytes:
    return b"".join([b"\x01", _length(len(requests)), *requests])


def _length(number: int) -> bytes:
    """Encodes a LEB128 number."""
    return _SHORT_LENGTHS[number] if number < 0x80 else bytes([number & 0x7F | 0x80]) + _length(number >> 7)


def results(batch: Outcome, batch_id: bytes | None, count: int) -> list[Outcome] | None:
    """Returns the outcome of each request, or `None` unless `batch` is a valid reply to this batch."""
    if not isinstance(batch, tuple) or batch[3] != batch_id:
        return None
    data, outcomes = batch[2], list[Outcome]()
    try:
        given, at = _decode.length(data, _decode.sequence(data, 1)[1])
        for _ in range(count):
            status, time = _RESULT.unpack_from(data, at)
            encoding, at = _decode.sequence(data, at + _RESULT.size)
            payload, at = _decode.sequence(data, at)
            attachment, at = _decode.sequence(data, at)
            if status == _SUCCEEDED:
                outcomes.append((time, encoding.decode() or "zenoh/bytes", payload, attachment))
            else:
                outcomes.append(from_refusal(json.loads(payload)) if status == _REFUSED else None)
    except (LookupError, TypeError, ValueError, struct.error):
        return None
    return outcomes if (data[0], given, at) == (1, count, len(data)) else None
