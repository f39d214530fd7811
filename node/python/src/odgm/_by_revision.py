"""Claims on nodes before cluster format 8, which give no token.

Each request has the revision of the object as its condition, and the client finds the cause of a conflict.
"""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Literal, NamedTuple

import zenoh

from . import _decode
from ._attempt import Request
from ._client import Client
from ._errors import Conflict, NotFound

_MAX_RACES = 5
"""How often an outdated entry `claim` is deleted in vain, while its object keeps changing, before it may expire."""


class _Stamp(NamedTuple):
    """The state of an object, and the time at which one of its keys was written."""

    revision: int
    created: int
    version: int
    time: int


def _stamp(sample: zenoh.Sample) -> _Stamp:
    written, time = _decode.written(sample), _decode.reply(sample)[0]
    return _Stamp(written.revision, written.created_revision, written.version, time or 0)


def _cause(known: _Stamp, entry: _Stamp, value: _Stamp) -> Literal["renewed", "replaced", "lost"]:
    """Explains a conflict by the entry `claim` and the value."""
    if entry.time == known.time:
        return "replaced" if value.time > entry.time else "lost"
    is_only_change = (entry.created, entry.version) == (known.created, known.version + 1)
    return "renewed" if is_only_change and value.time < entry.time else "lost"


class ByRevision:
    def __init__(self, client: Client, collection: str, key: str, attempt: int, grant: zenoh.Sample) -> None:
        self._client, self._collection, self._key, self._attempt = client, collection, key, attempt
        self._known, self._incarnation = _stamp(grant), _decode.written(grant).incarnation

    def learn(self, renewal: zenoh.Sample) -> None:
        self._known = max(self._known, _stamp(renewal))

    async def run(self, request: Callable[[int], Awaitable[None]], timeout: float) -> None:
        """Repeats a request whose revision was outdated by a renewal of this claim."""
        while True:
            revision = self._known.revision
            try:
                return await request(revision)
            except Conflict as conflict:
                with contextlib.suppress(NotFound):
                    await self._reconcile(conflict, timeout)
                if self._known.revision == revision:
                    raise

    async def _reconcile(self, conflict: Conflict, timeout: float) -> None:
        """Learns of a renewal whose reply was lost, or offers a new value to the workers."""
        for race in range(_MAX_RACES):
            entry, value = await self._read("/claim", timeout), await self._read("", timeout)
            if (cause := _cause(self._known, entry, value)) == "renewed":
                self._known = entry
            if cause != "replaced":
                return
            conflict.details["replaced"], has_attempts = True, self._attempt > 1 and race == 0
            path = self._key + ("/claim.attempts" if has_attempts else "/claim")
            delete = Request({"op": "delete", "if_revision": entry.revision, "incarnation": self._incarnation})
            with contextlib.suppress(Conflict):
                await self._client.command(self._collection, self._key, path, delete, timeout=timeout)
                if not has_attempts:
                    return

    async def _read(self, entry: str, timeout: float) -> _Stamp:
        reply = await self._client.ask(
            lambda: self._client.locate("", self._collection, self._key, self._key + entry),
            Request(),
            self._collection,
            timeout=timeout,
            names_object=True,
            takes_turn=False,
        )
        return _stamp(reply.samples[0])
