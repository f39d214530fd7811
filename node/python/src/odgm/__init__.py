"""Client of odgm, a replicated object store for zenoh networks.

    with odgm.connect("localhost:7447") as grid:
        robots = grid.collection("default")
        robots.put("r7", {"battery": 80})
        with grid.lock("default/dock"):
            robots.merge("r7", {"docked": True})

Calls block, and are retried until their outcome is known or the grid's timeout has passed. Durations are seconds,
`timedelta` values, or text such as `"10s"`. `odgm.aio` has the same names for asyncio.
"""

from ._blocking.collection import Collection
from ._blocking.coordination import Claim, Lock
from ._blocking.following import Cache, Watch
from ._blocking.grid import Grid, connect
from ._claim import Failure
from ._collection import WriteOptions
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
from ._listing import Selection, Totals, Where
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

__version__ = "0.5.0"

__all__ = [
    "Busy", "Cache", "Check", "Claim", "Closed", "Collection", "Compacted", "Conflict", "ConnectError", "DamagedFile",
    "Delete", "Duration", "Error", "Event", "Exists", "Failure", "Forbidden", "Grid", "Increment", "Internal",
    "InvalidKey", "InvalidParameter", "Item", "Json", "Lock", "LockLost", "Locked", "Merge", "Moment", "NoCollection",
    "NotFound", "NotLeader", "OutcomeUnknown", "Put", "Quota", "ReadOnly", "Refused", "Selection", "Step", "StepResult",
    "Timeout", "TooLarge", "Totals", "Touch", "TransactionResult", "Transferred", "Unavailable", "Unsupported", "Value",
    "Watch", "Where", "WriteOptions", "Written", "WrongPartition", "connect",
]  # fmt: skip
