"""Reads of an earlier state: the argument `at`, and the requests that share it."""

import re
from collections.abc import Awaitable, Iterable
from datetime import datetime, timedelta, timezone
from typing import TypeVar

from . import _decode, _encode, _uptime
from ._attempt import Request
from ._client import Client
from ._errors import Compacted, InvalidParameter, NotFound
from ._values import Item, Moment

_T = TypeVar("_T")
_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_AGE_PART = r"([0-9]{1,15}(?:\.[0-9]+)?)(ms|s|m|h|d) ?"
_TIME = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)"
_MIN_UNIX, _MAX_UNIX = 10**9, 2**32
"""A smaller number was probably meant as an age, and a larger one as milliseconds."""


class At:
    """The parameter `at`. Each attempt converts it to text again, so an age keeps naming the same moment."""

    def __init__(self, moment: Moment) -> None:
        self._time_or_age, self._named = _parse(moment), _uptime.now()

    def __str__(self) -> str:
        if isinstance(self._time_or_age, str):
            return self._time_or_age
        return f"{int(min(self._time_or_age + _uptime.now() - self._named, _MAX_UNIX) * 1000)}ms"


def _parse(moment: Moment) -> str | float:
    """Returns a time in RFC 3339, or an age in seconds."""
    match moment:
        case timedelta():
            return _encode.seconds(moment, "the age in at")
        case datetime() if moment.utcoffset() is not None:
            return _time(min(max(moment.timestamp(), 0), _MAX_UNIX))
        case datetime():
            raise InvalidParameter(f"at needs a time zone, which {moment} lacks; for local time, add .astimezone()")
        case int() | float() if _MIN_UNIX <= moment <= _MAX_UNIX:
            return _time(moment)
        case int() | float():
            raise InvalidParameter(f'at={moment} is not a recent Unix time in seconds; an age is a timedelta or "10m"')
        case str() if re.fullmatch(f"(?:{_AGE_PART})+", moment):
            return sum(float(number) * _UNITS[unit] for number, unit in re.findall(_AGE_PART, moment))
        case str() if re.fullmatch(_TIME, moment):
            return moment
        case str():
            raise InvalidParameter(
                f"at must be an age such as 10m, or a time with a zone such as 2026-12-01T08:00:00Z, not {moment!r:.80}"
            )
    raise TypeError(f"at must be a datetime, a timedelta, a str or a Unix time, not {type(moment).__name__}")


def _time(unix: float) -> str:
    return f"{datetime.fromtimestamp(unix, timezone.utc):%Y-%m-%dT%H:%M:%S.%f}Z"


async def get(client: Client, collection: str, key: str, at: At, *, local: bool) -> Item | None:
    """The node scans its history for this, so the request is not batched and may take the whole timeout."""
    name = _encode.split_key(key)[0]
    try:
        attempt = await client.ask(
            lambda: client.locate("", collection, name, key),
            Request({"at": at, "cons": "local" if local else None, "timeout": _encode.millis(client.timeout)}),
            collection,
            attempt_timeout=client.timeout,
            names_object=True,
        )
    except NotFound:
        return None
    return _decode.item(attempt.samples[0], client.root_chunks + 1)


async def read_all(reads: Iterable[Awaitable[_T]]) -> list[_T]:
    """Runs reads in turn. Of several `Compacted` errors, raises the one whose `earliest` all of them accept."""
    results, refusals = [], {}
    for read in reads:
        try:
            results.append(await read)
        except Compacted as refusal:
            if refusal.earliest is None:
                raise
            refusals[refusal.earliest] = refusal
    if refusals:
        raise refusals[max(refusals)]
    return results
