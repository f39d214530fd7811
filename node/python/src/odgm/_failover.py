"""Decides when a client moves to another endpoint: only if that node reaches a partition, and its own does not.

This is the rule of the Rust client's `failover.rs`, which explains the constants. Both pass the cases in `moves.json`.
"""

import math
from dataclasses import dataclass, field
from typing import Literal

OVERDUE, PROBE_INTERVAL, CHECK_INTERVAL, CHECK_TIMEOUT = 0.3, 0.2, 0.75, 5.0
_HEAD_START, _GRACE, _FLAP_WINDOW, _MAX_DOUBLINGS = 0.3, 0.5, 2.0, 4


def is_served(code: str | None) -> bool:
    """Returns whether a refusal shows that the node reaches the serving replica."""
    return code not in ("NOT_LEADER", "UNAVAILABLE", "TIMEOUT", "NO_COLLECTION", "FORBIDDEN")


@dataclass(eq=False, slots=True)
class Pending:
    """A request on `key`. It is checked at `due`, and then repeatedly until `until`."""

    key: str
    due: float
    until: float = math.inf


@dataclass(slots=True)
class Check:
    """The probes for one partition."""

    began: float
    served_by: set[int] = field(default_factory=set)
    grace_from: float = math.inf

    def served(self, endpoint: int, sent: float, now: float) -> None:
        self.grace_from = min(self.grace_from, now + (now - sent) * 4)
        self.served_by.add(endpoint)


class Failover:
    """The endpoint that a client uses, as an index into its list."""

    def __init__(self, current: int) -> None:
        self.current, self._moved_at, self._flaps = current, -math.inf, 0

    def step(self, check: Check, now: float) -> Literal["probe current", "probe all", "stay", "move"]:
        if self.current in check.served_by or (not check.served_by and now >= check.began + CHECK_TIMEOUT):
            return "stay"
        flaps = min(self._flaps + 1, _MAX_DOUBLINGS) if check.began < self._moved_at + _FLAP_WINDOW else 0
        if now >= check.grace_from + _GRACE * 2**flaps:
            self.current = min(check.served_by, key=lambda endpoint: (endpoint < self.current, endpoint))
            self._moved_at, self._flaps = now, flaps
            return "move"
        return "probe current" if now < check.began + _HEAD_START else "probe all"
