"""The values that calls accept and return."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, TypeAlias

Json: TypeAlias = Mapping[str, Any] | Sequence[Any] | str | int | float | bool | None
Value: TypeAlias = bytes | bytearray | memoryview | Json
"""Bytes are stored as they are, a string as UTF-8 text, and anything else as JSON."""
Duration: TypeAlias = float | timedelta | str
"""Seconds, a `timedelta`, or text such as `10s` or `1h30m`."""
Moment: TypeAlias = datetime | timedelta | str | float
"""A time (a `datetime` with a zone, RFC 3339 text, or Unix seconds), or an age (a `timedelta`, or text like `10m`)."""
Source: TypeAlias = Literal["live", "replayed", "listed"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Written:
    """The state of an object after a write."""

    revision: int
    """The partition's revision of the last change to the object."""
    created_revision: int
    """The revision of the first change to the object."""
    version: int
    """The number of changes to the object."""
    expires: datetime | None
    """When the key expires."""
    incarnation: str
    """Revisions are comparable only within one incarnation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """A key with its value. The revisions and the version are those of its object, as in `Written`."""

    key: str
    """`object` or `object/entry`."""
    value: bytes
    encoding: str = field(repr=False)
    attachment: bytes = field(repr=False)
    revision: int
    created_revision: int = field(repr=False)
    version: int = field(repr=False)
    expires: datetime | None = field(repr=False)
    incarnation: str = field(repr=False)
    partition: int = field(repr=False)
    time: datetime | None = field(repr=False)
    """When the value was committed."""

    @property
    def object(self) -> str:
        """The id of the object."""
        return self.key.partition("/")[0]

    @property
    def entry(self) -> str | None:
        """The name of the entry, or `None` for the object's own value."""
        return self.key.partition("/")[2] or None

    @property
    def has_value(self) -> bool:
        """False for a listed object that has only entries."""
        return self.encoding != "odgm/no-value"

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    def json(self) -> Any:
        """Parses the value as JSON."""
        return json.loads(self.value)


@dataclass(frozen=True, slots=True, kw_only=True)
class Event(Item):
    """A committed change of a key. `revision` is that of the change."""

    deleted: bool
    source: Source = field(repr=False)
    """`listed` marks a current value, or a key that a new list lacks; the changes before it are unknown."""
    previous: Item | None = field(default=None, repr=False)
    """The replaced value, with its own `time` and `expires`. Its revisions and version are those of the change."""
    is_previous_known: bool = field(default=False, repr=False)
    """Whether `previous` was requested and is retained. Only then does `None` mean that the key had no value."""


def key_order(item: Item) -> tuple[str, str]:
    """Returns the sort key of lists. Code points sort like their UTF-8 bytes."""
    name, _, entry = item.key.partition("/")
    return name, entry
