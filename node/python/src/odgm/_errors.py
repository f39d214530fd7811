"""The exceptions: one for each refusal code, under `Refused` or `OutcomeUnknown`."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any


class Error(Exception):
    """Base class of the exceptions of this package."""

    code: str | None = None
    """The refusal code of the protocol, such as `CONFLICT`."""
    retry: bool = False
    """Whether the same request may succeed later."""

    def __init__(self, message: str, details: Mapping[str, Any] | None = None) -> None:
        super().__init__(message)
        self.details: dict[str, Any] = dict(details or {})
        """The fields of the refusal, such as `revision` or `limit`."""


class ConnectError(Error, ConnectionError):
    """No endpoint accepted the session."""


class Closed(Error):
    """The grid, its session, or the watch or cache is closed."""


class LockLost(Error):
    """The lock may have had another holder before the `with` block ended."""


class DamagedFile(Error):
    """A stored file has an invalid manifest or a wrong hash."""


class Refused(Error):
    """The request changed nothing."""


class OutcomeUnknown(Error):
    """There was no decisive reply in time. A write may or may not have been applied."""

    retry = True
    rid: str | None = None
    """The request id of a write. A repeat with this id, within 45 s of the first attempt, runs at most once."""


class InvalidKey(Refused, ValueError):
    """A name or wildcard is not allowed."""

    code = "INVALID_KEY"


class InvalidParameter(Refused, ValueError):
    """An argument or the payload is invalid."""

    code = "INVALID_PARAMETER"


class TooLarge(Refused):
    """A size limit is exceeded."""

    code = "TOO_LARGE"


class Unsupported(Refused):
    """This kind of collection does not support the request, or the collection retains no events."""

    code = "UNSUPPORTED"


class WrongPartition(Refused):
    """The keys of a transaction belong to different partitions."""

    code = "WRONG_PARTITION"


class Forbidden(Refused):
    """No role of the login allows the request, or the node serves no clients."""

    code = "FORBIDDEN"


class NotFound(Refused):
    """The key has no value."""

    code = "NOT_FOUND"


class Exists(Refused):
    """The key has a value, or the collection exists."""

    code = "EXISTS"


class Conflict(Refused):
    """The object has a different revision."""

    code = "CONFLICT"


class Compacted(Refused):
    """The changes are no longer retained, or the incarnation differs."""

    code = "COMPACTED"

    @property
    def earliest(self) -> datetime | None:
        """The earliest possible `at`, after a read of the past."""
        text = self.details.get("earliest")
        return datetime.strptime(text, "%Y-%m-%dT%H:%M:%S.%f%z") if text else None


class NoCollection(Refused):
    """The collection does not exist."""

    code = "NO_COLLECTION"


class NotLeader(Refused):
    """Another replica is serving the partition."""

    code = "NOT_LEADER"


class Locked(Refused):
    """Another caller holds the lock."""

    code = "LOCKED"


class Busy(Refused):
    """The node cannot accept the request now."""

    code = "BUSY"


class ReadOnly(Refused):
    """The disk of a node is nearly full."""

    code = "READ_ONLY"


class Quota(Refused):
    """The collection has reached a quota."""

    code = "QUOTA"


class Unavailable(OutcomeUnknown):
    """No replica is serving the partition."""

    code = "UNAVAILABLE"


class Timeout(OutcomeUnknown):
    """The node reached no outcome in time."""

    code = "TIMEOUT"


class Internal(OutcomeUnknown):
    """A fault in the node, which logs it under `details["id"]`."""

    code = "INTERNAL"


_BY_CODE = {
    kind.code: kind
    for kind in (*Refused.__subclasses__(), *OutcomeUnknown.__subclasses__())
}


def from_refusal(refusal: Mapping[str, Any]) -> Error:
    """Returns the exception for the JSON of a refusal. An unknown code is classified by its `applied` field."""
    code = refusal["code"]
    kind = _BY_CODE.get(
        code, Refused if refusal.get("applied") == "no" else OutcomeUnknown
    )
    error = kind(refusal.get("message", code), refusal)
    error.code, error.retry = code, bool(refusal.get("retry"))
    return error
