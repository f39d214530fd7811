"""The state of a watch in one partition: which events it returns, and which request it needs next.

Sends nothing and reads no clock.
"""

import bisect
import math
from collections import deque
from dataclasses import dataclass, replace
from datetime import datetime
from enum import Enum, auto
from typing import Any, NamedTuple, TypeAlias

from ._commits import Commits
from ._listing import PAGE
from ._subscription import EVENT_OVERHEAD_BYTES
from ._values import Event, key_order

_PAGE_BYTES = 4 << 20
"""Target size of a page, estimated from the previous one."""
_GAP_PAUSE = 0.05
"""Minimum time between the replays that gaps cause. A watch of some keys sees a gap before most events."""
_LIST_PAUSE = 1.0
"""Delay before a list is repeated because the history has moved past it."""
_IDLE_REPLIES = 2
"""Number of replies without a change after which a track is idle. The first can precede a restored subscription."""


class Place(NamedTuple):
    """A position in a partition."""

    next: int
    incarnation: str


@dataclass(frozen=True, slots=True)
class Mark:
    """The state of a partition once the events before this mark have been returned."""

    partition: int
    place: Place | None
    """`None` until a list and the replay after it are complete."""
    synced: float | None
    """All changes that were acknowledged before this time have been returned."""


Ready: TypeAlias = deque[Event | Mark]


Version = tuple[str, datetime | None, int]
"""The incarnation, the commit time and a hash of the value of a key."""


class Phase(Enum):
    UNPLACED = auto()
    """The current revision is needed."""
    LISTING = auto()
    LISTED = auto()
    """The changes since the first page of the list are being replayed."""
    FOLLOWING = auto()


class Track:
    """Appends the changes of a partition to `ready`, each once and in order."""

    def __init__(
        self, partition: int, ready: Ready, capacity: int, place: Place | None = None, commits: Commits | None = None
    ) -> None:
        """With `commits`, only whole commits become ready."""
        self.commits, self._opened = commits, float("-inf")
        self.partition, self._ready = partition, ready
        self.phase = Phase.UNPLACED if place is None else Phase.FOLLOWING
        self._next, self._incarnation = place or (0, "")
        self._cursor: str | None = None
        self._view: str | None = None
        self._pending: deque[tuple[float, Event]] = deque()
        """Events that follow a gap, with their arrival times."""
        self._pending_bytes, self._capacity = 0, capacity
        self._last_live: Event | None = None
        self._page_ends: list[tuple[str, str]] = []
        self._page_revisions: list[int] = []
        """The revision of each page of the list. Later pages already reflect some of the replayed changes."""
        self._known: dict[str, Version] | None = None
        """The versions of the keys that were returned, if the watch lists."""
        self._unconfirmed: set[str] = set()
        """The known keys that the list in progress has not returned yet."""
        self._limit = PAGE // 4
        self._asked = self._listed_at = self.due = float("-inf")
        self._asked_from = 0
        self._synced: float | None = None
        self.failing_since: float | None = None
        self._unchanged = 0

    @property
    def is_idle(self) -> bool:
        """Whether the track needs no request of its own, but only `confirm` or `check` from time to time."""
        return self._unchanged >= _IDLE_REPLIES

    def check(self, at: float) -> None:
        """Makes a request due, because events may have been lost."""
        self.due, self._unchanged = min(self.due, at), 0

    def confirm(self, place: Place, asked: float) -> None:
        """Takes the position of the partition, from a query that was sent at `asked`."""
        if place != (self._next, self._incarnation):
            self.check(asked)
        elif self.is_idle:
            self._mark(max(asked, self._asked))

    def request(self, now: float, interval: float) -> dict[str, object]:
        """Returns the parameters of the request to send now. Unless something happens, the next is due later."""
        self._asked, self._asked_from, self.due = now, self._next, now + interval
        if self.phase is Phase.UNPLACED:
            return {"from": "now"}
        if self.phase is Phase.LISTING:
            page: dict[str, object] = {"limit": self._limit, "cursor": self._cursor}
            if self.commits is not None and self.commits.needs_view:
                page |= {"pack": True, "view": self._view if self._cursor else "new"}
            return page
        return {
            "from": self._next,
            "incarnation": self._incarnation,
            "limit": self._limit,
            "pack": True,
        }

    def next_request(self) -> float:
        if self.is_idle:
            return math.inf
        if self.failing_since is not None or self.phase is not Phase.FOLLOWING:
            return self.due
        if self._pending:
            return min(self.due, self._asked + _GAP_PAUSE)
        # The rest of a commit may be lost, or concern other keys.
        is_open = self.commits is not None and self.commits.held
        return min(self.due, max(self._asked, self._opened) + _GAP_PAUSE) if is_open else self.due

    def went_back(self, event: Event) -> bool:
        """Returns whether a live event reuses a revision. A republished event keeps its commit time."""
        last = self._last_live
        if (
            last is None
            or last.incarnation != event.incarnation
            or event.revision > last.revision
        ):
            self._last_live = event
            return False
        return (
            event.time is not None and last.time is not None and event.time > last.time
        )

    def receive(self, event: Event, now: float, end: int | None = None) -> None:
        """Takes a live event, and the last revision of its commit."""
        if (commits := self.commits) is not None:
            self._opened = self._opened if commits.held else now
            if end is not None and event.incarnation == self._incarnation:
                commits.note_end(end)
        self._unchanged = 0
        self._pending.append((now, event))
        self._pending_bytes += _weight(event)
        self._drain()
        while self._pending_bytes > self._capacity:
            self._take_pending()
            self.due = min(self.due, self._asked + _GAP_PAUSE)

    def _take_pending(self) -> Event:
        event = self._pending.popleft()[1]
        self._pending_bytes -= _weight(event)
        return event

    def replied(self, events: list[Event], end: dict[str, Any]) -> None:
        """Takes the complete reply to the last request."""
        self.failing_since = None
        size = sum(len(event.value) + len(event.attachment) for event in events)
        self._limit = (
            max(1, min(PAGE, _PAGE_BYTES * len(events) // size)) if size else PAGE
        )
        if self.phase is Phase.LISTING:
            return self._take_page(events, end)
        if self.phase is Phase.UNPLACED:
            self._next, self._incarnation = end["revision"] + 1, end["incarnation"]
        else:
            for event in events:
                self._accept(event)
            self._next = max(self._next, int(end["next"]))
            self._release(end["revision"])
            if int(end["next"]) <= end["revision"]:
                self.due = self._asked
                return None
        self.phase, self._page_ends, self._page_revisions = Phase.FOLLOWING, [], []
        # The reply covers everything that was published before it was requested.
        while self._pending and self._pending[0][0] < self._asked:
            self._take_pending()
        is_unchanged = self._asked_from in (0, self._next) and not self._pending
        self._unchanged = self._unchanged + 1 if is_unchanged else 0
        self._mark(self._asked)
        return self._drain()

    def failed(self, retry_at: float) -> None:
        """Notes that the last request got no complete reply, perhaps because its page was too large."""
        self.due, self._limit = retry_at, max(1, self._limit // 4)
        self._unchanged = 0
        if self.failing_since is None:
            self.failing_since = self._asked

    def lose_sync(self) -> None:
        self._mark(None)

    def recover(self, refusal: dict[str, Any]) -> bool:
        """Continues after `COMPACTED` with the events that have arrived, or else with a list. `False` if neither."""
        is_behind = refusal.get("oldest", 0) > self._asked_from and refusal.get("incarnation") == self._incarnation
        # A complete list has all writes from before its start.
        loaded = self._listed_at if is_behind and self.phase is Phase.LISTED else None
        if loaded is not None and self.commits is not None:
            if self.commits.floor == self._next - 1:
                self._ready.extend(self.commits.release_all())
            else:
                self.commits.needs_view, loaded = True, None
        if is_behind:
            self.phase, self.failing_since = Phase.FOLLOWING, None
            self._drain()
            self._release(refusal.get("revision"))
            if self._next > self._asked_from:
                is_complete = refusal.get("revision", self._next) < self._next
                self._mark(self._asked if is_complete else loaded or self._synced)
                self.due = self.due if is_complete else self._asked + _GAP_PAUSE
                return True
        if self._known is not None:
            self.start_list(loaded)
        return self._known is not None

    def start_list(self, synced: float | None = None) -> None:
        """Starts again with a list, and returns only its differences from the known keys."""
        self.phase, self._next, self._incarnation, self._cursor = (
            Phase.LISTING,
            0,
            "",
            None,
        )
        self._page_ends, self._page_revisions, self._last_live = [], [], None
        self._unchanged = 0
        if self.commits is not None:
            self.commits.restart()
        self._known = self._known or {}
        self._unconfirmed = set(self._known)
        self._pending, self._pending_bytes = deque(), 0
        self.due = self._asked + (_GAP_PAUSE if synced is None else _LIST_PAUSE)
        self._mark(synced)

    def known_keys(self) -> list[tuple[str, Version]]:
        return list((self._known or {}).items())

    def inherit(self, key: str, version: Version) -> None:
        """Takes over a key from another layout, for the list in progress to confirm."""
        if self._known is not None:
            self._known[key] = version
            self._unconfirmed.add(key)

    def delete_unlisted(self, revision: int) -> None:
        """Returns a delete for each known key that the list lacks."""
        blank = Event(
            key="", value=b"", encoding="zenoh/bytes", attachment=b"", revision=revision, created_revision=0, version=0,
            expires=None, incarnation=self._incarnation, partition=self.partition, time=None, deleted=True,
            source="listed",
        )  # fmt: skip
        for key in sorted(self._unconfirmed):
            self._emit(replace(blank, key=key))

    def _take_page(self, events: list[Event], end: dict[str, Any]) -> None:
        if not self._incarnation:
            self._listed_at = self._asked
            self._next, self._incarnation = end["revision"] + 1, end["incarnation"]
        elif self._incarnation != end["incarnation"]:
            return self.start_list()
        self._cursor, self._view, self.due = end.get("next"), end.get("view"), self._asked
        if self.commits is not None:
            self.commits.floor = end["revision"]
        for event in events:
            if event.has_value:
                self._emit(event)
        if self._cursor is None:
            self._page_revisions.append(end["revision"])
            self.delete_unlisted(end["revision"])
            self.phase = Phase.LISTED
        elif events:
            self._page_revisions.append(end["revision"])
            self._page_ends.append(key_order(events[-1]))
        return None

    def _drain(self) -> None:
        """Returns the pending events up to the first gap."""
        while self._pending and self.phase is Phase.FOLLOWING:
            event = self._pending[0][1]
            if event.incarnation != self._incarnation or event.revision > self._next:
                return
            self._accept(self._take_pending())
            self._release(None)

    def _release(self, end: int | None) -> None:
        """Makes the complete commits ready. `end` is the revision of a view, which is that of a commit."""
        if self.commits is not None:
            if end is not None:
                self.commits.note_end(end)
            self._ready.extend(self.commits.release(self._next))

    def _accept(self, event: Event) -> None:
        """Returns a change that follows no gap, unless it was already returned or listed."""
        if event.revision < self._next:
            return
        self._next = event.revision + 1
        revisions = self._page_revisions
        if (
            not revisions
            or event.revision
            > revisions[bisect.bisect_left(self._page_ends, key_order(event))]
        ):
            self._emit(event)

    def _emit(self, event: Event) -> None:
        if self._known is not None:
            self._unconfirmed.discard(event.key)
            if event.deleted:
                self._known.pop(event.key, None)
            else:
                version = (
                    event.incarnation,
                    event.time,
                    hash((event.value, event.attachment, event.expires)),
                )
                if event.source == "listed" and self._known.get(event.key) == version:
                    return
                self._known[event.key] = version
        if self.commits is None:
            self._ready.append(event)
        else:
            self.commits.held.append((0 if event.source == "listed" else event.revision, event))

    def _mark(self, synced: float | None) -> None:
        place = (
            Place(self._next, self._incarnation)
            if self.phase is Phase.FOLLOWING
            else None
        )
        self._synced = synced
        self._ready.append(Mark(self.partition, place, synced))


def _weight(event: Event) -> int:
    return len(event.value) + len(event.attachment) + EVENT_OVERHEAD_BYTES
