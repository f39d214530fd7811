"""One attempt of a request: a zenoh query and the interpretation of its replies."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import zenoh

from . import _decode, _encode
from ._channel import Channel
from ._errors import Error, NotLeader, OutcomeUnknown, from_refusal
from ._failover import is_served
from ._values import Event, Item

Outcome: TypeAlias = _decode.Reply | Error | None
"""A sample, a refusal, or no decisive reply."""
_POLL = 0.001, 0.02
"""Bounds of the interval at which requests in flight are polled."""


@dataclass(slots=True)
class Request:
    """A request without its key. With the parameter `end`, it asks for a page; with `rid`, it changes something."""

    parameters: Mapping[str, object] = field(default_factory=dict)
    payload: bytes | None = None
    encoding: str | None = None
    attachment: bytes | None = None
    is_urgent: bool = False
    wants_items: bool = False
    """Whether packs are decoded as items instead of changes."""

    @property
    def rid(self) -> str | None:
        rid = self.parameters.get("rid")
        return None if rid is None else str(rid)


class Attempt:
    """A query in flight. When it has ended without `succeeded` or a `refusal`, its outcome is unknown."""

    def __init__(
        self,
        channel: Channel,
        key: str,
        request: Request,
        timeout: float,
        root_chunks: int,
    ) -> None:
        self.key, self.request = key, request
        self.succeeded = False
        self.samples: list[zenoh.Sample] = []
        self.changes: list[Event] = []
        """The contents of the samples, if they are packs."""
        self.items: list[Item] = []
        self.end: dict[str, Any] = {}
        self.refusal: Error | None = None
        self._channel, self._root_chunks = channel, root_chunks
        parameters = _encode.parameters(request.parameters)
        selector = f"{key}?{parameters}" if parameters else key
        self._pending = channel.monitor(key, timeout)
        self._replies = channel.get(
            selector, timeout, request.payload, request.encoding, request.attachment, request.is_urgent
        )

    async def wait(self) -> "Attempt":
        """Waits until the attempt has ended."""
        with self._channel.call():
            while (reply := await self._replies.next()) is not None:
                if self._take(reply):
                    break
            else:
                self._channel.check_open()
        self._end()
        return self

    def poll(self) -> bool:
        """Returns whether the attempt has ended, without blocking."""
        with self._channel.call():
            while not (self.succeeded or self._replies.is_exhausted):
                if (reply := self._replies.poll()) is not None:
                    self._take(reply)
                elif not self._replies.is_exhausted:
                    return False
        self._end()
        return True

    def abandon(self) -> None:
        """Lets the query end by itself."""
        self._channel.pending.discard(self._pending)

    def _end(self) -> None:
        self._channel.settle(self._pending, is_served=self.succeeded or shows_service(self.refusal))

    def _take(self, reply: zenoh.Reply) -> bool:
        """Returns whether the reply decides the outcome. A refusal does not, because a sample may follow."""
        parameters = self.request.parameters
        if (sample := reply.ok) is not None:
            if not parameters.get("pack"):
                self.samples.append(sample)
            elif self.request.wants_items:
                self.items += _decode.packed_items(sample, self._root_chunks)
            else:
                self.changes += _decode.pack(sample, self._root_chunks)
            self.succeeded = not parameters.get("end")
        elif (
            reply.err is not None
            and (body := _decode.error_body(reply.err)) is not None
        ):
            if body["code"] == "END":
                received = len(self.samples) + len(self.changes) + len(self.items)
                is_complete = parameters.get("count") or body["count"] == received
                self.end, self.succeeded = (
                    body,
                    bool(parameters.get("end") and is_complete),
                )
            else:
                self.refusal = _stronger(self.refusal, body, self.request.rid)
        return self.succeeded


def next_poll(sent: float, now: float) -> float:
    return now + min(max((now - sent) / 4, _POLL[0]), _POLL[1])


def decide(replies: list[zenoh.Reply], rid: str | None) -> Outcome:
    """Interprets the replies to a request that has a single sample."""
    for reply in replies:
        if (sample := reply.ok) is not None:
            return _decode.reply(sample)
    return _strongest_refusal(replies, rid)


def shows_service(outcome: Outcome) -> bool:
    """Returns whether the node has reached the serving replica."""
    return isinstance(outcome, tuple) or (outcome is not None and is_served(outcome.code))


def _strongest_refusal(replies: list[zenoh.Reply], rid: str | None) -> Error | None:
    strongest = None
    for reply in replies:
        if (error := reply.err) is not None and (body := _decode.error_body(error)) and body["code"] != "END":
            strongest = _stronger(strongest, body, rid)
    return strongest


def _stronger(earlier: Error | None, body: dict[str, Any], rid: str | None) -> Error | None:
    if not _decode.answers(body, rid):
        return earlier
    refusal = from_refusal(body)
    return refusal if earlier is None or _weight(refusal) > _weight(earlier) else earlier


def _weight(refusal: Error) -> tuple[bool, bool, bool]:
    """Ranks the refusals of several replicas: a final one decides, then one with an unknown outcome."""
    return (
        not refusal.retry,
        isinstance(refusal, OutcomeUnknown),
        not isinstance(refusal, NotLeader),
    )
