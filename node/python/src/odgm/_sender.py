"""Sends for an event loop, because zenoh blocks a sender while the link is congested. Never waits for a reply."""

from collections.abc import Callable
from queue import SimpleQueue

from ._background import in_background


class Sender:
    """A thread that sends in order, so that the request that gives up a lock follows the one that asked for it."""

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self.unfinished: list[None] = []
        """Has an element for each job. Unlike a counter, it changes atomically."""
        in_background("send", self._run)

    def submit(self, job: Callable[[], None]) -> None:
        """The job must not raise an exception. The garbage collector may call this."""
        self.unfinished.append(None)
        self._jobs.put(job)

    def close(self) -> None:
        """Ends the thread after the jobs that were submitted."""
        self._jobs.put(None)

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()
            self.unfinished.pop()
            del job  # It may hold a large value.
