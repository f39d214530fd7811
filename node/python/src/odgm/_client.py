"""Routes a request to its partition, and retries it until its outcome is known."""

import asyncio
import contextlib
import json
import logging
import math
import os
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace

import zenoh

from . import _encode
from ._attempt import Attempt, Request
from ._batcher import Batcher
from ._capture import Capture, may_be_name, resolve
from ._channel import Channel
from ._errors import Busy, Error, Forbidden, NoCollection, WrongPartition
from ._permissions import Permissions
from ._retry import Retry
from ._routes import Routes, partition_of
from ._turns import Turns
from ._waiting import is_blocking

_LOOKUP_TIMEOUT = 1.0
_ROUTES_MAX_AGE, _WRONG_ROUTES_MAX_AGE = 10.0, 0.5
MAX_TIMEOUT = 3600.0
"""The longest timeout that nodes accept."""
_log = logging.getLogger("odgm")


class Client:
    """The state that the collections of a grid share. Safe to use from several threads."""

    def __init__(
        self, channel: Channel, root: str, timeout: float, attempt_timeout: float
    ) -> None:
        self.channel, self.root = channel, root
        self.timeout, self.attempt_timeout = timeout, attempt_timeout
        self.root_chunks = root.count("/") + 1
        self.permissions = Permissions(channel, root)
        self._turns = Turns(root)
        self._partitions: dict[str, int] = {}
        self._fetched: dict[str, float] = {}
        self._captures: dict[str, list[Capture]] = {}
        self.separators: dict[str, str | None] = {}
        self._warned: set[tuple[str, str]] = set()
        self._rid_window = 60.0
        self.formats = 0
        """The cluster format, once any metadata has been fetched."""
        self.routes: dict[tuple[str, str], Routes] = {}
        """By plane and collection. `partitions` fetches them."""
        self._routes_requested: dict[str, float] = {}
        self._batcher: Batcher | None = None

    @property
    def retry_window(self) -> float:
        """How long a command may be retried. A retry that arrives after the nodes' window would run again."""
        return self._rid_window * 0.75

    def start(self, key: str, request: Request, timeout: float) -> Attempt:
        return Attempt(self.channel, key, request, timeout, self.root_chunks)

    def batcher(self) -> Batcher:
        """Returns the batcher of the running loop."""
        batcher = self._batcher
        if batcher is None or batcher.loop is not asyncio.get_running_loop():
            self.channel.check_open()
            if batcher is not None:
                batcher.flights.retire()
                # The requests of the former loop may never end.
                self._turns, self.routes = Turns(self.root), {}
            batcher = self._batcher = Batcher(self.channel, self._update_routes)
        return batcher

    def _update_routes(self, collection: str, seem_right: bool) -> None:
        async def update() -> None:
            with contextlib.suppress(Error):
                await self.refresh(collection)

        age = time.monotonic() - max(self._fetched[collection], self._routes_requested.get(collection, 0))
        if age >= (_ROUTES_MAX_AGE if seem_right else _WRONG_ROUTES_MAX_AGE) and not self.channel.is_closing:
            self._routes_requested[collection] = time.monotonic()
            self.channel.spawn("routes", update)

    async def partitions(self, collection: str, max_age: float = math.inf) -> int:
        """Returns the cached number of partitions, unless it is older than `max_age`."""
        oldest = time.monotonic() - max_age
        if known := self._cached(collection, oldest):
            return known
        key = f"{self.root}/@meta/{collection}"

        async def fetch(timeout: float) -> int:
            return self._cached(collection, oldest) or self._remember(
                collection, await self.ask(key, Request(), timeout=timeout, takes_turn=False)
            )

        return await self._turns.run(key, self.timeout, fetch)

    def _cached(self, collection: str, oldest: float) -> int | None:
        return self._partitions.get(collection) if self._fetched.get(collection, 0) >= oldest else None

    def partition_of(self, collection: str, object_id: str, partitions: int) -> int:
        """The metadata of the collection must have been fetched."""
        return partition_of(object_id, self.separators[collection], partitions)

    def partitions_of(self, collection: str, pattern: str, partitions: int) -> list[int]:
        """Returns the partitions that can have keys that match a pattern."""
        first = pattern.partition("/")[0]
        return list(range(partitions)) if "*" in first else [self.partition_of(collection, first, partitions)]

    async def captures(self, collection: str, max_age: float = 5.0) -> list[Capture]:
        await self.partitions(collection, max_age)
        return self._captures[collection]

    async def resolve(self, collection: str, name: str) -> str:
        """Returns the stored key of an own name, and any other key as it is.

        Waits for the metadata only if it is unknown, or the name would be refused.
        """
        if not may_be_name(name):
            return name
        captures = await self.captures(collection, math.inf)
        self._update_routes(collection, True)
        stored = resolve(collection, captures, name) if captures else None
        if stored is None and name.count("/") > 1:
            stored = resolve(collection, await self.captures(collection, 0), name)
        return stored or name

    async def resolve_pattern(self, collection: str, pattern: str) -> str:
        """Like `resolve`, for a watch or a history. The changes of a series are those of its samples."""
        stored = await self.resolve(collection, pattern)
        await self.warn_of_own_names(collection, pattern)
        return f"{stored}/*" if stored != pattern and self._captures[collection][0].is_series else stored

    async def warn_of_own_names(self, collection: str, pattern: str) -> None:
        """Warns if a pattern with wildcards, which selects stored keys, is spelled like the own names of captured keys."""
        if isinstance(pattern, str) and "*" in pattern and "*" not in pattern.partition("/")[0]:
            keys = _encode.with_zenoh_wildcards(pattern)
            if any(capture.begins_like(keys) for capture in await self.captures(collection, math.inf)):
                _log.warning("%s: %r selects stored keys, not own names; see `captured` and `stored_key`", collection, pattern)

    async def warn_of_series_keys(self, collection: str, pattern: str) -> None:
        """Warns if a watch or a cache selects only the objects of a series, which do not change with their samples."""
        if isinstance(pattern, str) and "/" not in pattern and pattern != "**":
            await self.warn_of_series(collection, f"the changes of a series are its samples; '{pattern}/*' selects them")

    async def warn_of_series(self, collection: str, message: str, once: bool = False) -> None:
        """Logs a warning if the collection has series. With `once`, this client does not repeat it."""
        if (collection, message) in self._warned:
            return
        if any(capture.is_series for capture in await self.captures(collection, math.inf)):
            if once:
                self._warned.add((collection, message))
            _log.warning("%s: %s", collection, message)

    async def fetch_partitions(self, collection: str) -> int:
        return self._remember(
            collection, await self.ask(f"{self.root}/@meta/{collection}", Request())
        )

    async def refresh(self, collection: str, timeout: float = _LOOKUP_TIMEOUT) -> None:
        """Makes one attempt to update the number of partitions. Raises `NoCollection`."""
        attempt = await self.start(
            f"{self.root}/@meta/{collection}", Request(), min(timeout, _LOOKUP_TIMEOUT)
        ).wait()
        if attempt.succeeded:
            self._remember(collection, attempt)
        elif isinstance(attempt.refusal, NoCollection):
            raise attempt.refusal

    def forget(self, collection: str) -> None:
        self._partitions.pop(collection, None)
        for plane in "", "@cmd":
            self.routes.pop((plane, collection), None)

    def _remember(self, collection: str, attempt: Attempt) -> int:
        meta = json.loads(attempt.samples[0].payload.to_bytes())
        self._rid_window = meta.get("rid_window_ms", 60_000) / 1000
        self.formats = meta.get("formats", 0)
        self._captures[collection] = [Capture(capture) for capture in meta.get("capture", ())]
        self.separators[collection] = meta.get("partition_by")
        self._fetched[collection] = time.monotonic()
        for plane in "", "@cmd":
            key = "/".join(filter(None, (self.root, plane, collection)))
            if (routes := self.routes.get((plane, collection))) is None or routes.meta != meta:
                self.routes[plane, collection] = Routes(key, collection, meta, self._turns)
            else:
                routes.confirm()
        partitions = self._partitions[collection] = int(meta["partitions"])
        return partitions

    def key(self, plane: str, collection: str, partition: int, path: str = "") -> str:
        return "/".join(chunk for chunk in (self.root, plane, collection, str(partition), path) if chunk)

    async def locate(self, plane: str, collection: str, target: str | int, path: str) -> str:
        """Returns a key in the partition `target`, or in the partition of the object `target`."""
        if isinstance(target, str):
            target = self.partition_of(collection, target, await self.partitions(collection))
        return self.key(plane, collection, target, path)

    def identified(self, parameters: Mapping[str, object], timeout: float) -> dict[str, object]:
        """Adds a request id, and a timeout with which a busy node skips an attempt that nobody waits for."""
        rid = parameters.get("rid")
        return {
            **parameters,
            "rid": os.urandom(16).hex() if rid is None else _encode.rid(str(rid)),
            "timeout": _encode.millis(max(min(self.attempt_timeout, timeout), 0.001)),
        }

    async def command(
        self,
        collection: str,
        target: str | int,
        path: str,
        request: Request,
        *,
        wait: float = 0,
        timeout: float | None = None,
    ) -> zenoh.Sample:
        """Sends a command with one request id for all attempts. `wait` is how long the node may hold it.

        A command with its own `timeout` does not wait behind others, during which a lock or claim could expire.
        """
        takes_turn = timeout is None
        timeout = self.timeout if timeout is None else timeout
        attempt = max(min(self.attempt_timeout, timeout), 0.001)
        request = replace(request, parameters=self.identified(request.parameters, timeout))
        reply = await self.ask(
            lambda: self.locate("@cmd", collection, target, path),
            request,
            collection,
            timeout=timeout + wait,
            attempt_timeout=attempt + wait,
            names_object=bool(path),
            takes_turn=takes_turn,
        )
        return reply.samples[0]

    async def ask(
        self,
        target: str | Callable[[], Awaitable[str]],
        request: Request,
        collection: str | None = None,
        *,
        timeout: float | None = None,
        attempt_timeout: float | None = None,
        names_object: bool = False,
        takes_turn: bool = True,
    ) -> Attempt:
        """Returns the attempt that succeeded. `target` is a function if the key depends on the partitions."""

        async def locate() -> str:
            return target if isinstance(target, str) else await target()

        async def send(timeout: float) -> Attempt:
            key = first_key
            await self.permissions.check("query", key)
            if request.rid is not None:
                timeout = min(timeout, self.retry_window)
            retry = Retry(key, request.rid, timeout)
            attempt = await self.start(key, request, min(attempt_timeout or self.attempt_timeout, timeout)).wait()
            if attempt.succeeded:
                return attempt
            return await self.retry(
                retry, attempt.refusal, locate, request, collection, attempt_timeout, names_object=names_object
            )

        if self._batcher is not None and not is_blocking():
            self.batcher()
        first_key, timeout = await locate(), self.timeout if timeout is None else timeout
        return await (self._turns.run(first_key, timeout, send) if takes_turn else send(timeout))

    async def retry(
        self,
        retry: Retry,
        refusal: Error | None,
        locate: Callable[[], Awaitable[str]],
        request: Request,
        collection: str | None,
        attempt_timeout: float | None = None,
        *,
        names_object: bool,
    ) -> Attempt:
        """Continues after a first attempt that got `refusal` or no reply. Retries are never batched."""
        key = retry.key
        while True:
            if refusal is None:
                retry.unanswered()
                refusal = await self.explain_silence(key, collection, retry.deadline)
            elif isinstance(refusal, WrongPartition) and collection is not None:
                await self.refresh(collection)
                # For a key with an object, the metadata may only be older or newer than the reply.
                if names_object or await locate() != key:
                    refusal = Busy("the collection is switching to new partitions", {"repartitioning": True})
                    refusal.retry = True
            await self.channel.sleep(retry.after(refusal))
            key = await locate()
            left = retry.deadline - time.monotonic()
            attempt = await self.start(key, request, min(attempt_timeout or self.attempt_timeout, left)).wait()
            if attempt.succeeded:
                return attempt
            refusal = attempt.refusal

    async def explain_silence(
        self, key: str, collection: str | None, deadline: float
    ) -> Error | None:
        """Returns the reason why a request got no reply, if it is forbidden or its collection is gone."""
        try:
            if deadline > time.monotonic():
                await self.permissions.recheck("query", key, deadline - time.monotonic())
            if collection is not None and deadline > time.monotonic():
                await self.refresh(collection, deadline - time.monotonic())
        except (Forbidden, NoCollection) as refusal:
            return refusal
        return None
