"""Follows the changes of all partitions with one subscription, and with lists and replays that run concurrently."""

import contextlib
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Mapping

import zenoh

from . import _decode, _encode
from ._attempt import Attempt, Request, next_poll
from ._background import off_loop
from ._client import Client
from ._commits import Commits
from ._errors import (
    Closed,
    Compacted,
    Error,
    InvalidParameter,
    NoCollection,
    OutcomeUnknown,
)
from ._previous import PreviousValues
from ._subscription import MAX_EVENT_BYTES, Subscription
from ._survey import Survey
from ._track import Mark, Phase, Place, Ready, Track
from ._values import Event
from ._waiting import yield_to_loop

_MAX_REQUESTS = 8
_TOKEN_POLL = 0.5
"""Interval at which the subscription is inspected for interruptions. This sends nothing."""
_RETRY_PAUSE = 0.2
_COMMIT_FORMATS = 8
"""The cluster format from which events can tell the ends of their commits."""
_BURST = 256
"""Number of events after which other tasks may run."""


class Follower:
    """The engine of watches and caches. It works only inside `step`, which has one caller at a time.

    Its state is consistent at every `await`, so a cancelled `step` loses nothing.
    """

    def __init__(
        self,
        client: Client,
        collection: str,
        pattern: str,
        *,
        lists: bool,
        interval: float,
        idle_interval: float,
        previous: bool = False,
        whole_commits: bool = False,
    ) -> None:
        """With `lists`, it starts with a list, and lists again if changes are lost. Call `opening` next.

        Each partition is checked at `interval` while it changes, and all others together at `idle_interval`.
        """
        self._client, self._collection, self._pattern = (
            client,
            collection,
            _encode.pattern(pattern),
        )
        self._lists, self._interval = lists, interval
        self._idle_interval = idle_interval
        self._previous = PreviousValues(client, collection, self._pattern) if previous else None
        self._survey: Survey | None = None
        self._survey_due = math.inf
        self.partitions = 0
        self._events_key = f"{client.root}/@ev/{collection}/*/{self._pattern}"
        self._whole_commits = whole_commits
        if whole_commits and client.formats >= _COMMIT_FORMATS:
            self._events_key += _decode.WITH_COMMIT
        self._ready: Ready = deque()
        self._tracks: dict[int, Track] = {}
        self._requests: dict[int, tuple[float, Attempt]] = {}
        self.places: dict[int, Place | None] = {}
        """The positions after the events that were returned."""
        self._synced: dict[int, float | None] = {}
        self._is_starting = lists
        """Whether the first list is incomplete. No change is returned before all of its values."""
        self._has_progress = self._is_check_wanted = False
        self._lost: Compacted | None = None
        self._has_from_now = True
        self._explained = -math.inf
        self._missing = 0
        self._arrived: deque[zenoh.Sample] = deque()
        self._is_closed = False
        self._awaits_pack = False
        """Whether the subscription is to packs, of which none has arrived."""
        self._subscription = self._subscription_to(self._events_key)

    def _subscription_to(self, key: str) -> Subscription:
        return Subscription(self._client.channel, key, f"{self._client.root}/@live/shard/{self._collection}/*")

    async def _subscribe(self, key: str) -> None:
        """Replaces the subscription."""
        former, self._subscription = self._subscription, self._subscription_to(key)
        if former.closed or self._is_closed:
            self._subscription.close()
        former.close()
        self._monitor()
        await off_loop("subscribe", self._subscription.declare)

    def _monitor(self) -> None:
        key = self._client.key
        self._subscription.monitor([key("@ev", self._collection, number, self._pattern) for number in self.places])

    @contextlib.asynccontextmanager
    async def opening(self) -> AsyncIterator[None]:
        """Subscribes, and closes the follower unless the block succeeds. The block must call `start`."""
        client, collection = self._client, self._collection
        try:
            self.partitions = await client.fetch_partitions(collection)
            await client.permissions.check("subscribe", self._events_key)
            if self._lists:
                first = client.partitions_of(collection, self._pattern, self.partitions)[0]
                await client.permissions.check("query", client.key("", collection, first, self._pattern))
            if self._previous is not None:
                await self._previous.check_supported(self.partitions)
            # Subscribe first, so that the changes that a list or replay misses arrive as events.
            packs = None if self._whole_commits else _decode.EVENT_PACKS.get(self._pattern)
            if packs is not None and client.formats >= _decode.PACK_FORMATS:
                self._awaits_pack = True
                await self._subscribe(f"{client.root}/@ev/{collection}/*/{packs}")
            else:
                await off_loop("subscribe", self._subscription.declare)
            yield
        except BaseException:
            self.close()
            raise

    def start(self, places: Mapping[int, Place] | None = None) -> None:
        partitions = self._client.partitions_of(self._collection, self._pattern, self.partitions)
        if places is not None and sorted(places) != partitions:
            raise InvalidParameter(
                "the position belongs to a watch with another pattern"
            )
        self.places = {
            partition: places[partition] if places else None for partition in partitions
        }
        self._synced, self._requests = dict.fromkeys(partitions), {}
        self._survey = None
        self._monitor()
        capacity = MAX_EVENT_BYTES // len(partitions)
        self._tracks = {
            number: Track(number, self._ready, capacity, place, Commits() if self._whole_commits else None)
            for number, place in self.places.items()
        }
        if self._lists:
            for track in self._tracks.values():
                track.start_list()

    async def wait_until_placed(self) -> None:
        """Fixes the position of a watch from now in every partition, without consuming an event."""
        while any(track.phase is Phase.UNPLACED for track in self._tracks.values()):
            await self._poll(math.inf)
            if self._lost is not None:
                raise self._lost
        for mark in reversed(self._ready):
            if isinstance(mark, Mark) and mark.place is not None:
                self.places[mark.partition] = mark.place

    @property
    def synced(self) -> float | None:
        """All changes that were acknowledged before this time have been returned."""
        times = [synced for synced in self._synced.values() if synced is not None]
        return min(times) if len(times) == len(self._synced) else None

    @property
    def has_ready(self) -> bool:
        """Whether `step` has another event without a wait."""
        return bool(self._ready)

    @property
    def closed(self) -> bool:
        return self._subscription.closed

    def check_now(self) -> None:
        """Checks all partitions for missed events without waiting for the interval. Any thread may call this."""
        self._is_check_wanted = True
        self._subscription.wake()

    def close(self) -> None:
        self._is_closed = True
        self._subscription.close()

    async def step(self, deadline: float | None = None) -> Event | None:
        """Returns the next event, or `None` at the deadline; without one, when `synced` or `places` may have changed.

        It also returns `None` while a previous value is being fetched.
        Can be called again after an error. Raises `OutcomeUnknown` if a partition fails for the client's timeout.
        """
        has_polled = False
        if len(self._ready) % _BURST == _BURST - 1:
            await yield_to_loop()
        while True:
            if self.closed:
                self._client.channel.check_open()
                raise Closed("the watch is closed")
            self._apply_marks()
            if self._ready and isinstance(event := self._ready[0], Event):
                if self._previous is not None:
                    if (completed := await self._previous.try_add(event, deadline or math.inf)) is None:
                        await yield_to_loop()
                        return None
                    event = completed
                self._ready.popleft()
                if (
                    self.places.get(event.partition) is not None
                    and event.source != "listed"
                ):
                    self.places[event.partition] = Place(
                        event.revision + 1, event.incarnation
                    )
                self._apply_marks()
                return event
            if self._lost is not None:
                raise Compacted(str(self._lost), self._lost.details)
            if (
                self._has_progress
                if deadline is None
                else has_polled and time.monotonic() >= deadline
            ):
                self._has_progress = False
                return None
            await self._poll(math.inf if deadline is None else deadline)
            await yield_to_loop()
            has_polled = True

    def _apply_marks(self) -> None:
        while self._ready and isinstance(mark := self._ready[0], Mark):
            self._ready.popleft()
            if mark.partition in self.places:
                self.places[mark.partition], self._synced[mark.partition] = (
                    mark.place,
                    mark.synced,
                )
                self._has_progress = True

    async def _poll(self, deadline: float) -> None:
        wake = min(self._check_idle_tracks(), self._send_due_requests(), deadline)
        # Otherwise, a caller that is always cancelled during the wait would never see a reply.
        if any(attempt.poll() for _, attempt in self._requests.values()):
            wake = -math.inf
        if not self._arrived:
            self._arrived += await self._subscription.take(wake - time.monotonic())
        taken = 0
        while self._arrived:
            if taken >= _BURST:
                taken = 0
                await yield_to_loop()
            events, end = _decode.live(self._arrived.popleft(), self._client.root_chunks)
            taken, self._awaits_pack = taken + len(events), False
            for event in events:
                self._receive(event, end)
        for partition in list(self._requests):
            if (
                self._lost is None
                and (request := self._requests.get(partition))
                and request[1].poll()
            ):
                del self._requests[partition]
                self._plan_survey(request[0])
                await self._finish(self._tracks[partition], request[1])

    def _receive(self, event: Event, commit_end: int | None) -> None:
        if self._lost is not None or not (track := self._tracks.get(event.partition)):
            return
        if track.went_back(event):
            self._recover(track, Compacted(f"partition {track.partition} went back to an earlier revision"))
        else:
            track.receive(event, time.monotonic(), commit_end)

    def _check_idle_tracks(self) -> float:
        """Sends or advances the survey, and returns when to poll again."""
        now = time.monotonic()
        if (survey := self._survey) is not None:
            if not survey.poll():
                return next_poll(survey.sent, now)
            self._survey = None
            self._plan_survey(survey.sent)
            return now
        if now < self._survey_due:
            return self._survey_due
        if any(track.is_idle for track in self._tracks.values()):
            self._subscription.postpone_probe()
            self._survey = Survey(self._client, self._collection, self._pattern, self._tracks, self.partitions)
        self._survey_due = math.inf
        return now

    def _plan_survey(self, asked: float) -> None:
        """Is called with a reply. The next one should arrive within the idle interval, even on a slow link."""
        round_trip = time.monotonic() - asked
        self._survey_due = min(self._survey_due, asked + max(self._idle_interval - round_trip, self._interval))

    def _send_due_requests(self) -> float:
        """Sends the most overdue requests, and returns when to poll again."""
        now, tracks = time.monotonic(), self._tracks.values()
        if self._subscription.was_interrupted() or self._is_check_wanted:
            self._is_check_wanted = False
            for track in tracks:
                track.check(now)
        self._is_starting = self._is_starting and any(
            track.phase is Phase.LISTING for track in tracks
        )
        idle = [track for track in tracks if track.partition not in self._requests]
        idle = [
            track
            for track in idle
            if not (self._is_starting and track.phase is Phase.LISTED)
        ]
        wake = now + _TOKEN_POLL
        for track in sorted(idle, key=Track.next_request)[
            : _MAX_REQUESTS - len(self._requests)
        ]:
            if track.next_request() > now:
                wake = min(wake, track.next_request())
                break
            self._requests[track.partition] = now, self._send(track, now)
        if self._requests:
            wake = min(wake, next_poll(max(sent for sent, _ in self._requests.values()), now))
        return wake

    def _send(self, track: Track, now: float) -> Attempt:
        parameters = track.request(now, self._interval)
        if track.phase is Phase.UNPLACED and not self._has_from_now:
            parameters = {"limit": 1}
        plane = "" if track.phase is Phase.LISTING else "@ev"
        if not plane:
            parameters["partition_by"] = self._client.separators[self._collection]
            if self._client.formats >= _decode.PACK_FORMATS:
                parameters.setdefault("pack", "all")
        key = self._client.key(plane, self._collection, track.partition, self._pattern)
        return self._client.start(
            key, Request(parameters | {"end": True}), self._client.timeout
        )

    async def _finish(self, track: Track, attempt: Attempt) -> None:
        if attempt.succeeded and attempt.end["partitions"] == self.partitions:
            self._missing = 0
            samples = attempt.samples if track.phase is Phase.LISTING else []
            listed = [
                _decode.event(sample, self._client.root_chunks + 1, "listed")
                for sample in samples
            ]
            has_missed = bool(attempt.changes) and self._synced.get(track.partition) is not None
            has_missed &= track.phase is Phase.FOLLOWING
            track.replied(attempt.changes or listed, attempt.end)
            # The access rules of a router may allow only single events.
            if has_missed and self._awaits_pack and self._subscription.is_empty:
                self._awaits_pack, self._is_check_wanted = False, True
                await self._subscribe(self._events_key)
        elif attempt.succeeded:
            await self._recreated(attempt.end["partitions"])
        elif isinstance(attempt.refusal, Compacted):
            self._recover(track, attempt.refusal)
        elif (
            isinstance(attempt.refusal, InvalidParameter)
            and attempt.request.parameters.get("from") == "now"
        ):
            # Nodes of version 0.2.0 report their revision only at the end of a real replay.
            self._has_from_now, track.due = False, -math.inf
        else:
            track.failed(time.monotonic() + _RETRY_PAUSE)
            try:
                await self._check_failure(track, attempt)
            except Error:
                track.lose_sync()
                raise

    async def _check_failure(self, track: Track, attempt: Attempt) -> None:
        """Raises the cause of a failed request, unless the failure is temporary and recent."""
        refusal, now = attempt.refusal, time.monotonic()
        is_final = refusal is not None and not refusal.retry
        if is_final or (refusal is None and now >= self._explained + _RETRY_PAUSE):
            await self._explain_silence(attempt.key)
            self._explained = time.monotonic()
            if (
                partitions := await self._client.partitions(self._collection)
            ) != self.partitions:
                return await self._recreated(partitions)
        if refusal is not None and is_final:
            raise refusal
        if (
            track.failing_since is not None
            and now - track.failing_since >= self._client.timeout
        ):
            waited, track.failing_since = now - track.failing_since, now
            raise OutcomeUnknown(
                f"no complete reply to {attempt.key} after {waited:.1f} s: {refusal or 'no reply'}"
            )
        return None

    async def _explain_silence(self, key: str) -> None:
        await self._client.permissions.recheck("query", key)
        try:
            await self._client.refresh(self._collection)
        except NoCollection:
            # A node may not know a new collection yet.
            self._missing += 1
            if self._missing > 1:
                raise

    def _recover(self, track: Track, loss: Compacted) -> None:
        self._requests.pop(track.partition, None)
        if not track.recover(loss.details):
            self._lost = loss

    async def _recreated(self, partitions: int) -> None:
        """Starts again in a new layout of the collection, in which keys belong to other partitions."""
        if not self._lists:
            self._lost = Compacted(
                f"collection {self._collection} was repartitioned, or deleted and created again"
            )
            return
        known = [pair for track in self._tracks.values() for pair in track.known_keys()]
        with contextlib.suppress(NoCollection):
            await self._client.refresh(self._collection)
        held = [event for track in self._tracks.values() if track.commits for event in track.commits.release_all()]
        self.partitions = partitions
        self.start()
        for key, version in known:
            owner = self._client.partition_of(self._collection, key.partition("/")[0], partitions)
            self._tracks[owner].inherit(key, version)
        for event in held:
            if commits := self._tracks[self._client.partition_of(self._collection, event.object, partitions)].commits:
                commits.held.append((0, event))
