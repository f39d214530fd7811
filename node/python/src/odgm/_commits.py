"""Holds the changes of a partition back until their commit is complete. Sends nothing and reads no clock."""

import bisect
from collections import deque
from collections.abc import Iterator

from ._values import Event

_MAX_ENDS = 1024
"""The number of ends that are remembered while changes before them are missing."""


class Commits:
    def __init__(self) -> None:
        self.held: deque[tuple[int, Event]] = deque()
        """The changes with their revisions."""
        self._ends: list[int] = []
        """Revisions at which no command is incomplete, in order."""
        self.floor = 0
        """The revision of the last page of a list. The pages agree only from there on."""
        self.needs_view = False
        """Whether the pages must share a view, because the history is too short to bring them to one revision."""

    def note_end(self, revision: int) -> None:
        del self._ends[_MAX_ENDS:]
        if self._ends[-1:] != [revision]:
            bisect.insort(self._ends, revision)

    def restart(self) -> None:
        """Forgets all revisions. What is held is released together with the list that follows."""
        self.held, self._ends = deque((0, event) for _, event in self.held), []

    def release(self, next_revision: int) -> Iterator[Event]:
        """Removes the complete commits, given that all changes before `next_revision` have arrived."""
        if reached := bisect.bisect_left(self._ends, next_revision):
            end = self._ends[reached - 1]
            del self._ends[:reached]
            while end >= self.floor and self.held and self.held[0][0] <= end:
                yield self.held.popleft()[1]

    def release_all(self) -> Iterator[Event]:
        while self.held:
            yield self.held.popleft()[1]
