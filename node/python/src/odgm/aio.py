"""The names of `odgm`, for asyncio. Values and exceptions are the same classes in both.

    async with odgm.aio.connect("localhost:7447") as grid:
        robots = grid.collection("default")
        async with grid.lock("default/dock"):
            await robots.merge("r7", {"docked": True})

A cancelled wait takes no lock and no object, and a cancelled read of a watch loses no event. A cancelled write may have
been applied.
"""

from ._cache import Cache
from ._claim import Claim, Failure
from ._collection import Collection, WriteOptions
from ._errors import (
    Busy,
    Closed,
    Compacted,
    Conflict,
    ConnectError,
    DamagedFile,
    Error,
    Exists,
    Forbidden,
    Internal,
    InvalidKey,
    InvalidParameter,
    Locked,
    LockLost,
    NoCollection,
    NotFound,
    NotLeader,
    OutcomeUnknown,
    Quota,
    ReadOnly,
    Refused,
    Timeout,
    TooLarge,
    Unavailable,
    Unsupported,
    WrongPartition,
)
from ._files.report import Transferred
from ._grid import Grid, connect
from ._listing import Selection, Totals, Where
from ._lock import Lock
from ._transaction import (
    Check,
    Delete,
    Increment,
    Merge,
    Put,
    Step,
    StepResult,
    Touch,
    TransactionResult,
)
from ._values import Duration, Event, Item, Json, Moment, Value, Written
from ._watch import Watch

__all__ = [
    "Busy", "Cache", "Check", "Claim", "Closed", "Collection", "Compacted", "Conflict", "ConnectError", "DamagedFile",
    "Delete", "Duration", "Error", "Event", "Exists", "Failure", "Forbidden", "Grid", "Increment", "Internal",
    "InvalidKey", "InvalidParameter", "Item", "Json", "Lock", "LockLost", "Locked", "Merge", "Moment", "NoCollection",
    "NotFound", "NotLeader", "OutcomeUnknown", "Put", "Quota", "ReadOnly", "Refused", "Selection", "Step", "StepResult",
    "Timeout", "TooLarge", "Totals", "Touch", "TransactionResult", "Transferred", "Unavailable", "Unsupported", "Value",
    "Watch", "Where", "WriteOptions", "Written", "WrongPartition", "connect",
]  # fmt: skip
