"""Work queues: claims the oldest unclaimed object of a collection's partitions."""

import contextlib
import json
import logging
import random
import time
from collections.abc import Callable
from typing import Any, Self

import zenoh

from . import _decode, _encode, _transaction
from ._attempt import Request
from ._channel import Subscription
from ._client import CLEANUP_TIMEOUT, Client
from ._errors import Conflict, Error, NotFound, OutcomeUnknown, WrongPartition
from ._transaction import Check, Delete, Step
from ._values import Duration, Item, Value

_WAIT = 5.0
"""Maximum time that one request waits. If its caller dies meanwhile, an object may be claimed for nobody."""
_POLL = 2.0
"""Interval at which several partitions are polled if no event announces work."""

_log = logging.getLogger("odgm")


class Claim:
    """A claimed object. Its methods raise `Conflict` if the claim has expired or the object was changed.

    A `with` block finishes the claim, or returns the object to the queue if the block raises an exception.
    """

    def __init__(
        self, queue: "Queue", item: Item, revision: int, incarnation: str
    ) -> None:
        self.item = item
        """The object and its value."""
        self._queue, self._revision, self._incarnation = queue, revision, incarnation
        self._has_ended = False

    @property
    def key(self) -> str:
        """The id of the object."""
        return self.item.key

    def json(self) -> Any:
        """Parses the value of the object as JSON."""
        return self.item.json()

    def renew(self) -> None:
        """Restarts the time to live of the claim. Call this during work that can take longer."""
        self._revision = self._send(
            f"{self.key}/claim", {"op": "touch", "ttl": self._queue.ttl}
        )

    def finish(self, *steps: Step) -> None:
        """Deletes the object. Of all callers that ever claim an object, this succeeds for one.

        `steps` on other objects of the same partition are applied atomically with the delete, and thus exactly once.
        """
        if steps:
            queue, check = self._queue, Check(self.key, revision=self._revision)
            then = [Delete(self.key), *steps]
            if not _transaction.run(
                queue.client,
                queue.collection,
                [check],
                then,
                [],
                incarnation=self._incarnation,
            ):
                raise Conflict(
                    f"the claim on {self.key} has expired, or the object was changed"
                )
        else:
            self._send(self.key, {"op": "delete"})
        self._has_ended = True

    def release(self) -> None:
        """Returns the object to its place in the queue."""
        self._release(None)

    def _release(self, timeout: float | None) -> None:
        self._has_ended = True
        self._send(f"{self.key}/claim", {"op": "delete"}, timeout)

    def _send(
        self, key: str, parameters: dict[str, object], timeout: float | None = None
    ) -> int:
        request = Request(
            parameters
            | {"if_revision": self._revision, "incarnation": self._incarnation}
        )
        reply = self._queue.client.command(
            self._queue.collection, self.key, key, request, timeout=timeout
        )
        return _decode.written(reply).revision

    def __repr__(self) -> str:
        return f"<odgm.Claim of {self._queue.collection}/{self.key}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._has_ended:
            return
        if kind is None:
            self.finish()
            return
        try:
            self._release(CLEANUP_TIMEOUT)
        except Conflict:
            pass
        except Error as error:
            _log.warning(
                "failed to release the claim on %s, which expires by itself: %s",
                self.key,
                error,
            )


class Queue:
    """The partitions of a collection, as seen by one worker."""

    def __init__(
        self,
        client: Client,
        collection: str,
        get: Callable[[str], Item | None],
        ttl: Duration,
        worker: Value,
    ) -> None:
        self.client, self.collection, self._get = client, collection, get
        self.ttl, self._worker = (
            _encode.millis(_encode.positive(ttl, "ttl")),
            _encode.payload(worker),
        )

    def claim(self, wait: float) -> Claim | None:
        deadline = time.monotonic() + wait
        with contextlib.ExitStack() as stack:
            events: Subscription | None = None
            partitions = self.client.partitions(self.collection, _POLL)
            while True:
                # A request can wait in one partition only, because waiting in several could claim several objects.
                wait = (
                    min(max(deadline - time.monotonic(), 0), _WAIT)
                    if partitions == 1
                    else 0
                )
                first = random.randrange(partitions)
                for partition in (*range(first, partitions), *range(first)):
                    if (claim := self._claim_in(partition, wait)) is not None:
                        return claim
                # The collection may have been repartitioned.
                tried, partitions = (
                    partitions,
                    self.client.fetch_partitions(self.collection),
                )
                if tried != partitions:
                    continue
                if time.monotonic() >= deadline:
                    return None
                if events is not None:
                    self._wait_for_work(events, min(deadline, time.monotonic() + _POLL))
                elif partitions > 1:
                    # Work may have arrived before the subscription, so all partitions are tried again first.
                    events = Subscription(
                        self.client.channel,
                        f"{self.client.root}/@ev/{self.collection}/*/**",
                    )
                    stack.callback(events.close)

    def _claim_in(self, partition: int, wait: float) -> Claim | None:
        request = Request(
            {"op": "claim", "ttl": self.ttl, "wait": _encode.millis(wait)},
            *self._worker,
        )
        while True:
            try:
                reply = self.client.command(
                    self.collection, partition, "", request, wait=wait
                )
            except (NotFound, WrongPartition):
                return None
            except OutcomeUnknown:
                # A claim in a partition that was removed meanwhile expires.
                if partition >= self.client.partitions(self.collection):
                    return None
                raise
            claimed = json.loads(reply.payload.to_bytes())
            # The object may have been deleted since.
            if (item := self._get(claimed["object"])) is not None:
                return Claim(
                    self, item, claimed["revision"], _decode.written(reply).incarnation
                )

    def _wait_for_work(self, events: Subscription, deadline: float) -> None:
        """Waits for an event that may make an object claimable. A login without `events` gets none."""
        while not events.closed and (left := deadline - time.monotonic()) > 0:
            for sample in events.take(left):
                entry = str(sample.key_expr).split("/")[self.client.root_chunks + 4 :]
                if entry == (
                    ["claim"] if sample.kind == zenoh.SampleKind.DELETE else []
                ):
                    return
