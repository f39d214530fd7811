"""The values that changes have replaced. Events do not carry them, so they are fetched from the history."""

import math
import time
from dataclasses import dataclass, field, replace

from ._attempt import Attempt, Request, next_poll
from ._client import Client
from ._errors import Compacted, Error, InvalidParameter, NoCollection, OutcomeUnknown, Unsupported, WrongPartition
from ._retry import Retry
from ._values import Event, Item

_REPLAY = {"previous": True, "pack": True, "end": True, "limit": 256}


@dataclass(slots=True)
class _Page:
    """The known answers for a range of revisions."""

    incarnation: str
    revisions: range
    answers: dict[tuple[int, str], Event] = field(default_factory=dict)


class PreviousValues:
    """Adds `previous` to changes. One request also covers the following changes of its partition.

    The request is polled, so it continues after a deadline or a cancellation.
    """

    def __init__(self, client: Client, collection: str, pattern: str) -> None:
        self._client, self._collection, self._pattern = client, collection, pattern
        self._pages: dict[int, _Page] = {}
        self._attempt: Attempt | None = None
        self._retry: Retry | None = None
        self._start = -math.inf
        """When the attempt was sent, or when the next one is due."""

    async def check_supported(self, partitions: int) -> None:
        """Raises the error that the first change would cause, if a partition replies."""
        client = self._client
        key = self._key(client.partitions_of(self._collection, self._pattern, partitions)[0])
        attempt = await client.start(key, Request({**_REPLAY, "from": "now"}), client.attempt_timeout).wait()
        if isinstance(attempt.refusal, Unsupported | InvalidParameter):
            raise attempt.refusal

    async def add(self, change: Event) -> Event:
        while (completed := await self.try_add(change, math.inf)) is None:
            pass
        return completed

    async def try_add(self, change: Event, deadline: float) -> Event | None:
        """Returns `None` after a short wait if the answer has not arrived. The next call must pass the same change."""
        if change.source == "listed":
            return change
        page = self._pages.get(change.partition)
        if page is None or page.incarnation != change.incarnation or change.revision not in page.revisions:
            if (page := await self._fetch(change)) is None:
                now = time.monotonic()
                await self._client.channel.sleep(max(min(next_poll(self._start, now), deadline) - now, 0))
                return None
            self._pages[change.partition], self._retry = page, None
        page.revisions = range(change.revision + 1, page.revisions.stop)
        if (answer := page.answers.pop((change.revision, change.key), None)) is None:
            return change
        value = None if answer.deleted else Item(**{name: getattr(answer, name) for name in Item.__slots__})
        return replace(change, previous=value, is_previous_known=True)

    def _key(self, partition: int) -> str:
        return self._client.key("@ev", self._collection, partition, self._pattern)

    async def _fetch(self, change: Event) -> _Page | None:
        client, key = self._client, self._key(change.partition)
        retry = self._retry = self._retry or Retry(key, None, client.timeout)
        if self._attempt is None and time.monotonic() >= self._start:
            request = Request({**_REPLAY, "from": change.revision, "incarnation": change.incarnation})
            self._attempt, self._start = client.start(key, request, client.timeout), time.monotonic()
        if (attempt := self._attempt) is None or not attempt.poll():
            return None
        self._attempt = None
        if attempt.succeeded:
            answers = {(answer.revision, answer.key): answer for answer in attempt.changes}
            return _Page(change.incarnation, range(change.revision, int(attempt.end["next"])), answers)
        refusal = attempt.refusal or await client.explain_silence(key, self._collection, time.monotonic() + 1)
        is_gone = isinstance(refusal, Compacted | NoCollection | WrongPartition)
        if is_gone or change.partition >= await client.partitions(self._collection):
            return _Page(change.incarnation, range(0))
        try:
            self._start = time.monotonic() + retry.after(refusal)
        except Error as error:
            self._retry = None
            if error.retry:
                raise OutcomeUnknown(f"cannot read the previous value of {change.key!r}: {error}") from error
            raise
        return None
