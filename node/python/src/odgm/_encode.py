"""Validates arguments and converts them to the syntax of the protocol."""

import json
import math
import re
from collections.abc import Mapping
from datetime import datetime, timedelta
from urllib.parse import quote

import zenoh

from ._errors import InvalidKey, InvalidParameter
from ._values import Duration, Value

_COLLECTION = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")
_RESERVED = re.compile(r"^@|[/*$?#\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_MAX_NAME_BYTES = 255
_MAX_PATTERN_BYTES = 1024
_MAX_ENCODING_BYTES = 255
_MAX_RID_BYTES = 64
_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_DURATION_PART = r"([0-9]{1,15}(?:\.[0-9]+)?)(ms|s|m|h|d) ?"


class InvalidDuration(InvalidParameter, TypeError):
    """Also a `TypeError`, which programs for versions before 0.5 expect for any text."""


def collection_name(name: str) -> str:
    if not _COLLECTION.fullmatch(name):
        raise InvalidKey(
            f"invalid collection name {name!r:.80}: must match {_COLLECTION.pattern}"
        )
    return name


def name(text: str) -> str:
    """Checks an object id or an entry name."""
    if _RESERVED.search(text) or not 1 <= len(text.encode()) <= _MAX_NAME_BYTES:
        raise InvalidKey(
            f"invalid name {text!r:.80}: must be 1 to {_MAX_NAME_BYTES} bytes of UTF-8, must not start with @, "
            "and must not contain / * $ ? # or control characters"
        )
    return text


def split_key(key: str) -> tuple[str, str | None]:
    """Checks a key, and returns its object id and entry name."""
    if not isinstance(key, str):
        raise TypeError(f"a key must be a str, not {type(key).__name__}")
    if "/" not in key:
        return name(key), None
    first, *rest = key.split("/")
    if len(rest) > 1:
        raise InvalidKey(f"invalid key {key!r:.80}: must be OBJECT or OBJECT/ENTRY")
    return name(first), name(rest[0]) if rest else None


def key_expression(text: str, what: str) -> str:
    """Checks a zenoh key expression, and returns its canonical form."""
    try:
        if len(text.encode()) <= _MAX_PATTERN_BYTES:
            return str(zenoh.KeyExpr.autocanonize(text))
    except (zenoh.ZError, UnicodeError):
        pass
    raise InvalidKey(
        f"invalid {what} {text!r:.80}: must be a zenoh key expression of at most {_MAX_PATTERN_BYTES} bytes"
    )


def with_zenoh_wildcards(text: str) -> str:
    """Translates the shell's `robot*` to zenoh's `robot$*`."""
    if not isinstance(text, str):
        return text
    return "/".join(re.sub(r"\$?\*+", "$*", chunk) if chunk.strip("*") else chunk for chunk in text.split("/"))


def pattern(text: str) -> str:
    """Checks a pattern of keys, such as `*`, `r*`, `r$*` or `alice/**`."""
    canonical = key_expression(with_zenoh_wildcards(text), "pattern")
    chunks = [chunk for chunk in canonical.split("/") if chunk != "**"]
    if len(chunks) > 2:
        raise InvalidKey(
            f"invalid pattern {text!r:.80}: a key has at most two parts, OBJECT/ENTRY"
        )
    for chunk in chunks:
        if "*" not in chunk:
            name(chunk)
    return canonical


def seconds_in(text: str) -> float | None:
    """Parses a duration such as `10s` or `1h30m`."""
    if not re.fullmatch(f"(?:{_DURATION_PART})+", text):
        return None
    return sum(float(number) * _UNITS[unit] for number, unit in re.findall(_DURATION_PART, text))


def seconds(duration: Duration, what: str) -> float:
    if isinstance(duration, str):
        if (parsed := seconds_in(duration)) is None:
            raise InvalidDuration(f"{what} must be a duration with a unit, such as 10s or 1h30m, not {duration!r:.80}")
        return parsed
    value = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(value, int | float):
        raise TypeError(
            f"{what} must be a number of seconds, a timedelta or a str, not {type(value).__name__}"
        )
    if not value >= 0:
        raise InvalidParameter(f"{what} must be 0 or more seconds, not {value}")
    return value


def limit(duration: Duration | None, what: str) -> float:
    """Returns the seconds of a wait, where `None` means no limit."""
    return math.inf if duration is None else seconds(duration, what)


def positive(duration: Duration, what: str) -> float:
    value = seconds(duration, what)
    if not 0.001 <= value < math.inf:
        raise InvalidParameter(
            f"{what} must be finite and at least 0.001 seconds, not {value}"
        )
    return value


def millis(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


def ttl(duration: Duration | None) -> str | None:
    return None if duration is None else millis(positive(duration, "ttl"))


def sample_name(time: datetime | float) -> str:
    """Returns the entry name of a sample: its time to the microsecond, as NTP64."""
    unix = time.timestamp() if isinstance(time, datetime) else time
    if not 0 <= unix < 2**32 - 1:
        raise InvalidParameter(f"the time of a sample must be from 1970 to 2105, as a datetime or in seconds, not {time}")
    return f"{(round(unix * 1_000_000) << 32) // 1_000_000:016x}"


def rid(text: str) -> str:
    if not 1 <= len(text.encode()) <= _MAX_RID_BYTES:
        raise InvalidParameter(f"rid must be 1 to {_MAX_RID_BYTES} bytes")
    return text


def to_json(value: object) -> str:
    return json.dumps(
        value,
        separators=(",", ":"),
        ensure_ascii=False,
        allow_nan=False,
        default=_plain,
    )


def _plain(value: object) -> object:
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"a value of type {type(value).__name__} cannot be stored as JSON")


def payload(value: Value, encoding: str | None = None) -> tuple[bytes, str]:
    """Returns the bytes of a value, and the given encoding or else that of its type."""
    if encoding is not None and len(encoding.encode()) > _MAX_ENCODING_BYTES:
        raise InvalidParameter(f"encoding must be at most {_MAX_ENCODING_BYTES} bytes")
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value), encoding or "zenoh/bytes"
    if isinstance(value, str):
        return value.encode(), encoding or "text/plain"
    return to_json(value).encode(), encoding or "application/json"


def parameters(given: Mapping[str, object]) -> str:
    """Joins parameters. `None` and `False` are omitted."""
    pairs = []
    for key, value in given.items():
        if value is not None and value is not False:
            text = "1" if value is True else str(value)
            pairs.append(f"{key}={text if text.isascii() and text.isalnum() else quote(text, safe='')}")
    return ";".join(pairs)
