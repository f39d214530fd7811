"""Reads of an earlier state: the argument `at`, and the requests that share it."""

import re
import time
from collections.abc import Awaitable, Iterable
from datetime import datetime, timedelta, timezone
from typing import TypeVar

from . import _decode, _encode, _uptime
from ._attempt import Request
from ._client import Client
from ._errors import Compacted, InvalidParameter, NotFound
from ._values import Item, Moment

_T = TypeVar("_T")
_TIME = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)"
_MIN_UNIX, _MAX_UNIX = 10**9, 2**32
"""A smaller number was probably meant as an age, and a larger one as milliseconds."""


class At:
    """The parameter `at`. Each attempt converts it to text again, so an age keeps naming the same moment."""

    def __init__(self, moment: Moment) -> None:
        self._time_or_age, self._named = _parse(moment, "at"), _uptime.now()

    def __str__(self) -> str:
        if isinstance(self._time_or_age, str):
            return self._time_or_age
        return f"{int(min(self._time_or_age + _uptime.now() - self._named, _MAX_UNIX) * 1000)}ms"


def unix_time(moment: Moment, what: str) -> float:
    """Counts an age from this machine's clock."""
    parsed = _parse(moment, what)
    if not isinstance(parsed, str):
        return max(time.time() - parsed, 0)
    # Python 3.10 reads neither `Z` nor every number of decimals.
    whole, fraction, zone = re.split(r"(\.\d+)?(Z|[+-]\d\d:\d\d)$", parsed)[:3]
    try:
        return datetime.fromisoformat(whole + zone.replace("Z", "+00:00")).timestamp() + float(fraction or 0)
    except ValueError as error:
        raise InvalidParameter(f"{what} is not a valid time: {error}") from None


def _parse(moment: Moment, what: str) -> str | float:
    """Returns a time in RFC 3339, or an age in seconds."""
    match moment:
        case timedelta():
            return _encode.seconds(moment, f"the age in {what}")
        case datetime() if moment.utcoffset() is not None:
            return _time(min(max(moment.timestamp(), 0), _MAX_UNIX))
        case datetime():
            raise InvalidParameter(f"{what} needs a time zone, which {moment} lacks; for local time, add .astimezone()")
        case int() | float() if _MIN_UNIX <= moment <= _MAX_UNIX:
            return _time(moment)
        case int() | float():
            raise InvalidParameter(
                f'{what}={moment} is not a recent Unix time in seconds; an age is a timedelta or "10m"'
            )
        case str() if (age := _encode.seconds_in(moment)) is not None:
            return age
        case str() if re.fullmatch(_TIME, moment):
            return moment
        case str():
            raise InvalidParameter(
                f"{what} must be an age such as 10m, or a time with a zone such as 2026-12-01T08:00:00Z, "
                f"not {moment!r:.80}"
            )
    raise TypeError(f"{what} must be a datetime, a timedelta, a str or a Unix time, not {type(moment).__name__}")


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
