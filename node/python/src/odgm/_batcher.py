"""Gathers the concurrent requests of tasks into batches, much like the Rust client's `batcher.rs`.

A request is sent at once, as an ordinary query, unless others are in flight. Further requests wait for those, but only
briefly in case the link is long, and are then sent together. Tasks that get their replies together send their next
requests together, so a batch that is due first lets the runnable tasks join.
"""

import asyncio
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from . import _batch_format, _decode
from ._attempt import Outcome, decide, shows_service
from ._channel import Channel, Query
from ._errors import NotLeader, Refused
from ._flights import Flight, Flights
from ._routes import Route

_MAX_DELAY = 0.01
_LONE_REQUESTS = 2
"""Number of requests that may be in flight without delaying the next batch."""
_BATCH_REQUESTS, _BATCH_BYTES = 256, 32 << 10
"""The bytes include the expected replies. A batch is lost as a whole if a slow link does not carry it in time."""
_FIRST_READ_BYTES = 4 << 10
"""The expected size of a value until one has been read."""
_SUSPENSION = 5.0
"""How long requests are sent one by one after a batch was not served."""
_MAX_KEY_BYTES = 512
_MAX_LANES = 4096


class Single(Flight):
    """The first attempt of a request for one key. It is a flight of its own unless it joins a batch."""

    __slots__ = "batch_deadline", "body", "is_batchable", "lane", "outcome", "path", "route", "selector"

    route: Route
    selector: str
    path: str
    body: _batch_format.Body
    lane: "_Lane"
    outcome: asyncio.Future[Outcome]
    batch_deadline: float
    is_batchable: bool

    def end(self, outcome: Outcome) -> None:
        """Until now, even a cancelled request keeps later ones from overtaking it."""
        line = self.route.line
        if not self.outcome.done():
            if self.error is None:
                self.outcome.set_result(outcome)
            else:
                self.outcome.set_exception(self.error)
        line.batchable -= self.is_batchable
        if line.unbatchable:
            line.advance()

    def query(self) -> Query | None:
        return None if self.outcome.done() else self.body.query(self.key)

    def land(self) -> bool:
        outcome = decide(self.replies, self.body.rid)
        if isinstance(outcome, tuple):
            self.route.last_incarnation = outcome[3][_decode.INCARNATION]
            self.lane.reply_bytes = len(outcome[2])
        self.end(outcome)
        self.lane.landed(1)
        return shows_service(outcome)


class Batcher:
    """The batches of one event loop. A request whose future is cancelled before its turn is not sent."""

    def __init__(self, channel: Channel, update_routes: Callable[[str, bool], None]) -> None:
        """`update_routes` is called after each batch, with its collection and whether it found all its partitions."""
        self.loop = asyncio.get_running_loop()
        self.flights = Flights(channel, self.loop)
        self.update_routes = update_routes
        self._lanes: dict[str, _Lane] = {}

    def submit(
        self, route: Route, selector: str, path: str, body: _batch_format.Body, deadline: float, batch_deadline: float
    ) -> asyncio.Future[Outcome]:
        """Makes one attempt. `selector` is that of the batch that the request may join."""
        single = Single(f"{route.key}/{path}", deadline)
        single.route = route
        single.selector = selector
        single.path = path
        single.body = body
        single.batch_deadline = batch_deadline
        line = route.line
        single.is_batchable = line.batchable > 0 or not line.unbatchable
        single.lane = lane = self._lanes.get(route.plane_key) or self._add_lane(route.plane_key, body)
        single.outcome = asyncio.Future(loop=self.loop)
        is_alone = line.active == 1 and not line.batchable and lane.in_flight < _LONE_REQUESTS and not lane.is_busy
        line.batchable += single.is_batchable
        if is_alone or not single.is_batchable:
            lane.send_alone(single)
        else:
            lane.gather(single)
        return single.outcome

    def _add_lane(self, key: str, first: _batch_format.Body) -> "_Lane":
        if len(self._lanes) >= _MAX_LANES:
            self._lanes.clear()
        return self._lanes.setdefault(key, _Lane(self, _FIRST_READ_BYTES if first.rid is None else 0))


@dataclass(eq=False, slots=True)
class _Lane:
    """The reads or the writes of a collection. Its batches leave together, or the fastest node would get tiny ones."""

    batcher: Batcher
    reply_bytes: int
    """The mean size of the values in the last reply."""
    in_flight: int = 0
    is_busy: bool = False
    """Whether the last batch had more than `_LONE_REQUESTS`."""
    suspended_until: float = 0
    _waiting: list[Single] = field(default_factory=list)
    _bytes: int = 0
    _is_due: bool = False
    _timer: asyncio.TimerHandle | None = None

    def send_alone(self, single: Single) -> None:
        self.in_flight += 1
        self.batcher.flights.start(single, _MAX_KEY_BYTES + single.body.size)

    def gather(self, single: Single) -> None:
        if not self._waiting:
            if time.monotonic() < self.suspended_until:
                self.send_alone(single)
                return
            self._timer = self.batcher.loop.call_later(_MAX_DELAY, self._flush)
        self._waiting.append(single)
        self._bytes += single.body.size + len(single.path.encode())
        waiting = len(self._waiting)
        if waiting >= _BATCH_REQUESTS or self._bytes + waiting * self.reply_bytes >= _BATCH_BYTES:
            self._flush()
        elif not self._is_due:
            self._check_due()

    def landed(self, requests: int) -> None:
        self.in_flight -= requests
        if self._waiting and not self._is_due:
            self._check_due()

    def _check_due(self) -> None:
        if self.in_flight <= min(len(self._waiting), _LONE_REQUESTS):
            self._is_due = True
            self._flush_when_complete(0)

    def _flush_when_complete(self, seen: int) -> None:
        if len(self._waiting) > seen:
            self.batcher.loop.call_soon(self._flush_when_complete, len(self._waiting))
        else:
            self._is_due = False
            self._flush()

    def _flush(self) -> None:
        if self._timer is None:
            return
        self._timer.cancel()
        self._timer = None
        singles, self._waiting = self._waiting, []
        size, self._bytes = self._bytes, 0
        self.is_busy = len(singles) > _LONE_REQUESTS
        if len(singles) == 1 and not self.in_flight:  # Otherwise, it could overtake a batch.
            self.send_alone(singles[0])
        else:
            self.in_flight += len(singles)
            batches: dict[str, list[Single]] = {}
            for single in singles:
                batches.setdefault(single.selector, []).append(single)
            for batch in batches.values():
                self.batcher.flights.start(_Batch(self, batch), _MAX_KEY_BYTES + size)


class _Batch(Flight):
    def __init__(self, lane: _Lane, singles: list[Single]) -> None:
        super().__init__(singles[0].key, min([single.batch_deadline for single in singles]))
        self._lane, self._singles = lane, singles
        self._route = singles[0].route
        self._sent: list[Single] = []
        self._id = os.urandom(16)

    def query(self) -> Query | None:
        singles = self._sent = [single for single in self._singles if not single.outcome.done()]
        payload = _batch_format.join([single.body.encode(single.path) for single in singles])
        return (singles[0].selector, payload, None, self._id) if singles else None

    def land(self) -> bool:
        lane, singles, outcome = self._lane, self._sent, decide(self.replies, None)
        results = _batch_format.results(outcome, self._id, len(singles))
        # An older node refuses batches, and a router drops them if its access rules cover only the keys of objects.
        if results is None and singles:
            lane.suspended_until = time.monotonic() + _SUSPENSION
        has_not_run = isinstance(outcome, Refused) or self.error is not None
        is_routed = results is not None and self._route.is_located
        if sizes := [len(result[2]) for result in results or () if isinstance(result, tuple)]:
            lane.reply_bytes = sum(sizes) // len(sizes)
        answers = dict(zip(singles, results or ()))
        for single in self._singles:
            result = answers.get(single)
            if (has_not_run or _is_misrouted(single, result)) and not single.outcome.done():
                is_routed = False
                lane.send_alone(single)
            else:
                single.end(result)
        lane.landed(len(self._singles))
        lane.batcher.update_routes(self._route.collection, is_routed)
        return shows_service(outcome)


def _is_misrouted(single: Single, result: Outcome) -> bool:
    """A node also finds a key after a repartition, but a read would then report the former partition."""
    if isinstance(result, tuple):
        return single.body.rid is None and result[3][_decode.INCARNATION] != single.route.incarnation
    return isinstance(result, NotLeader)
