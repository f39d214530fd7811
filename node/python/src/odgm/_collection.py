"""The operations on the objects of a collection."""

import builtins
import contextlib
import itertools
import math
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping
from datetime import datetime
from typing import TypedDict

from . import _decode, _encode, _history, _many, _names, _past, _single, _transaction
from ._attempt import Request
from ._batch_format import Body
from ._cache import Cache, open_cache
from ._capture import intersect
from ._claim import Claim, Failure
from ._client import Client
from ._compat import Unpack
from ._errors import Conflict, Exists, Forbidden, InvalidKey, NotFound, Unsupported
from ._files.download import get_file
from ._files.local import FilePath
from ._files.remote import Remote
from ._files.report import Progress, Transferred
from ._files.upload import put_file
from ._iteration import fails_after_cancellation
from ._lease import THIS_PROCESS, holder_payload
from ._listing import PAGE, Listing, Selection, Totals
from ._lock import Lock
from ._opening import Opening
from ._queue import Claims, Search
from ._transaction import Check, Step, TransactionResult
from ._values import Duration, Event, Item, Json, Moment, Value, Written
from ._watch import Leaders, OpeningWatch, open_watch

_UPLOADED_AT_ONCE = 5000
_READ, _LOCAL_READ = Body(Request()), Body(Request({"cons": "local"}))


class WriteOptions(TypedDict, total=False):
    """The keyword arguments of all writes. A write takes at most one condition."""

    if_revision: int
    """Raises `Conflict` unless the object has this revision, 0 if it does not exist."""
    if_created: int
    """Raises `Conflict` unless the object has this first revision, 0 if it does not exist."""
    if_absent: bool
    """Raises `Exists` if the key has a value. Not for `delete` and `touch`."""
    if_present: bool
    """Raises `NotFound` if the key has no value."""
    if_claim: int
    """Raises `Conflict` unless the object has the claim with this `token`. The written value is no new job."""
    incarnation: str
    """Raises `Compacted` if revisions have restarted since the read that returned this incarnation."""
    rid: str | None
    """The request id. By default a random one is used for all retries of the call."""


def _check_options(options: WriteOptions) -> None:
    if unknown := options.keys() - WriteOptions.__annotations__.keys():
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    for condition in "if_revision", "if_created", "if_claim":
        # Ignoring `None` would turn a conditional write into an unconditional one.
        if type(revision := options.get(condition, 0)) in (bool, type(None)):
            raise TypeError(f"{condition} must be an int, not {revision}; 0 means that the object does not exist")


class Collection:
    """A collection of a `Grid`. A key is `object` or `object/entry`. `odgm.Collection` has the details."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self.name = _encode.collection_name(name)

    def __repr__(self) -> str:
        return f"<odgm.Collection {self.name}>"

    async def partition(self, key: str) -> int:
        """Returns the partition of a key. The keys of a transaction must share one."""
        key = await self._client.resolve(self.name, key)
        return self._client.partition_of(
            self.name, _encode.split_key(key)[0], await self._client.partitions(self.name)
        )

    async def get(self, key: str, *, local: bool = False, at: Moment | None = None) -> Item | None:
        """Returns the value of a key, or `None`. With `local`, the serving replica does not contact the others."""
        return await self._get_named(key, None if at is None else _past.At(at), local=local)

    async def _get_named(self, name: str, at: _past.At | None, *, local: bool) -> Item | None:
        stored = await self._client.resolve(self.name, name)
        item = await self._get(stored, at, local=local)
        if item is None and (earlier := await _names.earlier(self._client, self.name, name, stored)):
            with contextlib.suppress(Forbidden):
                return await self._get(earlier, at, local=local)
        return item

    async def stored_key(self, name: str) -> str:
        """Returns the key under which a captured zenoh key is stored, for patterns and ranges."""
        captures, names = await self._client.captures(self.name), (name, f"{self.name}/{name}")
        for stored in filter(None, (capture.stored_key(name) for name in names for capture in captures)):
            return stored
        raise InvalidKey(f"collection {self.name} does not capture the key {name!r:.80}")

    async def captured_key(self, key: str) -> str | None:
        """Returns the own name of the key of an item or event, or `None` if it is not a captured key."""
        captures = await self._client.captures(self.name)
        return next(filter(None, (capture.own_name(key) for capture in captures)), None)

    @fails_after_cancellation
    async def captured(
        self, keys: str = "**", **selection: Unpack[Selection]
    ) -> AsyncGenerator[tuple[str, Item], None]:
        """Iterates over the captured keys that match a zenoh key expression, with their own names.

        The item of a series is its newest sample.
        """
        keys = _encode.key_expression(_encode.with_zenoh_wildcards(keys), "keys")
        captures = [capture for capture in await self._client.captures(self.name, 0) if intersect(capture.keys, keys)]
        is_series = any(capture.is_series for capture in captures)
        if is_series and selection.get("at") is not None:
            raise Unsupported("`at` does not apply to the keys of a series; read its `history`")
        # All lists are created first, so that an age means the same moment in each.
        lists = [self.list(capture.pattern(keys), **selection) for capture in captures]
        for capture, items in zip(captures, lists, strict=True):
            async for item in items:
                if (name := capture.own_name(item.key)) is None or not intersect(keys, name):
                    continue
                # With a filter, the list has the sample that the node has examined.
                needs_get = is_series and not selection.get("where")
                found = await self._get(item.key, None, local=selection.get("local", False)) if needs_get else item
                if found is not None and found.has_value:
                    yield name, found

    async def _get(self, key: str, at: _past.At | None, *, local: bool) -> Item | None:
        if at is not None:
            return await _past.get(self._client, self.name, key, at, local=local)
        name, body = _encode.split_key(key)[0], _LOCAL_READ if local else _READ
        try:
            partition, reply = await _single.send(self._client, "", self.name, name, key, body)
        except NotFound:
            return None
        return _decode.item_in(reply, key, partition)

    async def put(
        self,
        key: str,
        value: Value,
        *,
        ttl: Duration | None = None,
        encoding: str | None = None,
        attachment: bytes | None = None,
        **options: Unpack[WriteOptions],
    ) -> Written:
        """Sets a value durably: bytes as they are, a string as text, and anything else as JSON."""
        parameters = {"op": "put", "ttl": _encode.ttl(ttl)}
        reply = await self._write(key, options, parameters, *_encode.payload(value, encoding), attachment)
        return _decode.written_in(reply)

    async def get_many(self, keys: Iterable[str], *, local: bool = False, at: Moment | None = None) -> dict[str, Item]:
        """Reads many keys with few queries, and returns those that have a value. The reads are independent."""
        if isinstance(keys, str):
            raise TypeError("keys must be an iterable of keys, not a str")
        past = None if at is None else _past.At(at)
        stored = {name: await self._client.resolve(self.name, name) for name in keys}
        if past is not None:
            items = await _past.read_all(self._get(key, past, local=local) for key in stored.values())
            found = {item.key: item for item in items if item is not None}
        else:
            found = await self._get_stored(stored.values(), local=local)
        for name, key in stored.items():
            has_earlier = key not in found and await _names.earlier(self._client, self.name, name, key)
            if has_earlier and (item := await self._get_named(name, past, local=local)):
                found[key] = item
        return {name: found[key] for name, key in stored.items() if key in found}

    async def _get_stored(self, keys: Iterable[str], *, local: bool) -> dict[str, Item]:
        request = Request({"cons": "local" if local else None})
        return await _many.get(self._client, self.name, keys, request, lambda key: self._get(key, None, local=local))

    async def put_many(
        self,
        values: Mapping[str, Value],
        *,
        ttl: Duration | None = None,
        encoding: str | None = None,
    ) -> dict[str, Written]:
        """Sets many values with few queries. The writes are independent: after an error, any of them may be applied."""
        parameters, commands = {"op": "put", "ttl": _encode.ttl(ttl)}, []
        stored = {name: await self._client.resolve(self.name, name) for name in values}
        if own_names := [name for name, key in stored.items() if name != key]:
            await _names.check_put(self._client, self.name)
        for name, value in values.items():
            _encode.split_key(stored[name])
            commands.append((stored[name], Request(parameters, *_encode.payload(value, encoding))))
        written = await _many.write(self._client, self.name, commands)
        with contextlib.suppress(Forbidden):
            earlier = [key for name in own_names if (key := await _names.earlier(self._client, self.name, name, stored[name]))]
            for name in await self._get_stored(earlier, local=False) if earlier else ():
                await _names.delete(self._client, self.name, name)
        return {name: written[key] for name, key in stored.items()}

    async def upload(
        self, name: str, samples: Iterable[tuple[datetime | float, Value]], *, encoding: str | None = None
    ) -> builtins.list[datetime | float]:
        """Stores a recording of one key of a series, and returns the times that were too old or too far ahead.

        Each sample is a time, as a `datetime` or in Unix seconds, and a value. It is safe to upload samples again.
        """
        if not any(capture.is_series for capture in await self._client.captures(self.name, 0)):
            raise InvalidKey(f"collection {self.name} is not a series")
        stored, rest = await self.stored_key(name), iter(samples)
        dropped: builtins.list[datetime | float] = []
        while chunk := tuple(itertools.islice(rest, _UPLOADED_AT_ONCE)):
            keyed = [(f"{stored}/{_encode.sample_name(time)}", time, value) for time, value in chunk]
            written = await self.put_many({key: value for key, _, value in keyed}, encoding=encoding)
            dropped += [time for key, time, _ in keyed if not written[key].revision]
        return dropped

    async def put_file(self, key: str, path: FilePath, *, progress: Progress | None = None) -> Transferred:
        """Stores a local file as an object. Sends only the chunks that the object lacks."""
        return await put_file(Remote(self._client, self.name, key), path, progress)

    async def get_file(self, key: str, path: FilePath, *, progress: Progress | None = None) -> Transferred:
        """Replaces a local file atomically by one whole, verified version. Receives only the chunks that it lacks."""
        return await get_file(Remote(self._client, self.name, key), path, progress)

    async def delete(self, key: str, **options: Unpack[WriteOptions]) -> Written:
        """Deletes an object with its entries, or one entry. Succeeds if there is nothing to delete."""
        return _decode.written_in(await self._write(key, options, {"op": "delete"}))

    async def increment(self, key: str, by: int = 1, **options: Unpack[WriteOptions]) -> int:
        """Adds to a 64-bit integer, and returns the new value. An absent value counts as 0."""
        _, _, value, _ = await self._write(key, options, {"op": "increment", "by": str(by)})
        return int(value)

    async def touch(
        self, key: str, ttl: Duration | None, **options: Unpack[WriteOptions]
    ) -> Written:
        """Sets a new time to live, or removes it with `None`. Raises `NotFound` if the key has no value."""
        return _decode.written_in(
            await self._write(
                key, options, {"op": "touch", "ttl": "none" if ttl in (None, "none") else _encode.ttl(ttl)}
            )
        )

    async def merge(
        self,
        key: str,
        patch: Json,
        *,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> Written:
        """Changes fields of a JSON value atomically (RFC 7396). `None` removes a field. An absent key is created."""
        parameters = {"op": "merge", "ttl": _encode.ttl(ttl)}
        return _decode.written_in(
            await self._write(key, options, parameters, _encode.to_json(patch).encode())
        )

    async def _write(
        self,
        key: str,
        options: WriteOptions,
        parameters: Mapping[str, str | None],
        payload: bytes | None = None,
        encoding: str | None = None,
        attachment: bytes | None = None,
    ) -> _decode.Reply:
        if options:
            _check_options(options)
        client, hidden = self._client, None
        if isinstance(key, str) and "/" in key:
            is_put = parameters["op"] == "put"
            replaces = is_put and options.keys() <= {"rid"}
            key, hidden = await _names.locate(client, self.name, key, is_put=is_put, replaces=replaces)
        name = _encode.split_key(key)[0]
        if parameters.get("ttl") and parameters["op"] == "put" and await _names.is_series(client, self.name, key, math.inf):
            await client.warn_of_series(self.name, "`ttl` is ignored, because a sample expires with the retention of its series", once=True)
        if options.get("if_absent") and "incarnation" in options and await _names.is_series(client, self.name, key):
            # The node takes this pair of conditions for the copy of a stored key.
            options = {**options, "if_absent": False, "if_revision": 0}
            try:
                return await self._write(key, options, parameters, payload, encoding, attachment)
            except Conflict:
                raise Exists("the series has a sample") from None
        request = Request(client.identified({**parameters, **options}, client.timeout), payload, encoding, attachment)
        if (attachment is None or isinstance(attachment, bytes)) and (body := Body(request)).size <= _single.MAX_BYTES:
            reply = (await _single.send(client, "@cmd", self.name, name, key, body))[1]
        else:
            reply = _decode.reply(await client.command(self.name, name, key, request))
        if hidden is not None:
            await _names.delete(client, self.name, hidden)
        return reply

    async def transaction(
        self,
        *,
        when: Iterable[Check] = (),
        then: Iterable[Step] = (),
        otherwise: Iterable[Step] = (),
        rid: str | None = None,
    ) -> TransactionResult:
        """Atomically runs `then` if all checks in `when` hold, or else `otherwise`. All keys must share a partition."""
        return await _transaction.run(self._client, self.name, when, then, otherwise, rid=rid)

    def list(
        self,
        pattern: str = "*",
        *,
        limit: int | None = None,
        keys_only: bool = False,
        page_size: int = PAGE,
        **selection: Unpack[Selection],
    ) -> AsyncIterator[Item]:
        """Iterates over the keys that match a pattern: `*` for objects, `**` with entries, `r$*` for a prefix."""
        return Listing(self._client, self.name, pattern, selection).items(
            limit, page_size, keys_only=keys_only
        )

    async def aggregate(
        self,
        pattern: str = "*",
        *,
        sum: str | None = None,
        min: str | None = None,
        max: str | None = None,
        **selection: Unpack[Selection],
    ) -> Totals:
        """Counts keys and aggregates the numbers at JSON pointers such as `/load`, in one scan on the nodes."""
        return await Listing(self._client, self.name, pattern, selection).totals(
            {"sum": sum, "min": min, "max": max}
        )

    async def count(self, pattern: str = "*", **selection: Unpack[Selection]) -> int:
        """Returns the number of keys that `list` would return."""
        return (await self.aggregate(pattern, **selection)).count

    async def sum(
        self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]
    ) -> float:
        """Returns the sum of the numbers at a JSON pointer."""
        return (await self.aggregate(pattern, sum=pointer, **selection)).sum

    async def min(
        self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]
    ) -> float | None:
        """Returns the smallest number at a JSON pointer, or `None` if there is none."""
        return (await self.aggregate(pattern, min=pointer, **selection)).min

    async def max(
        self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]
    ) -> float | None:
        """Returns the largest number at a JSON pointer, or `None` if there is none."""
        return (await self.aggregate(pattern, max=pointer, **selection)).max

    async def history(
        self, key: str, *, since: Moment | None = None, until: Moment | None = None, previous: bool = False
    ) -> builtins.list[Event]:
        """Returns the retained changes of a key or a pattern, oldest first. `previous` adds the replaced values."""
        return await _history.read(self._client, self.name, key, since, until, previous=previous)

    def watch(
        self, pattern: str = "**", *, initial: bool = False, after: str | None = None, previous: bool = False
    ) -> OpeningWatch:
        """Watches the changes after this call, or after the `position` of an earlier watch."""
        return OpeningWatch(
            open_watch(self._client, self.name, pattern, initial=initial, after=after, previous=previous)
        )

    def cache(self, pattern: str = "**") -> Opening[Cache]:
        """Loads the matching keys into a local mapping that follows their changes. Returns when it is complete."""
        return Opening(open_cache(Cache, self._client, self.name, pattern))

    def lock(
        self,
        name: str,
        *,
        ttl: Duration = 10,
        holder: Value = THIS_PROCESS,
        wait: Duration | None = None,
    ) -> Lock:
        """Returns a lock, which `async with` or `acquire` waits for, by default without a limit."""
        return Lock(self._client, self.name, name, ttl, holder, wait)

    def leaders(self, name: str) -> Leaders:
        """Observes an election: yields the holder of a lock now and after each change, or `None` while it is free."""
        return Leaders(self._client, self.name, _encode.name(name))

    async def claim(
        self,
        *,
        ttl: Duration = 30,
        wait: Duration | None = 0,
        worker: Value = THIS_PROCESS,
        max_attempts: int | None = None,
        retry_delay: Duration | None = None,
        renew: bool = True,
    ) -> Claim | None:
        """Claims the oldest unclaimed object of a partition, or returns `None` if there is none within `wait`."""
        seconds = _encode.positive(ttl, "ttl")
        delay = None if retry_delay is None else _encode.millis(min(_encode.seconds(retry_delay, "retry_delay"), 1e9))
        parameters = {"op": "claim", "ttl": _encode.millis(seconds), "max_attempts": max_attempts, "retry_delay": delay}
        request = Request(parameters, *holder_payload(worker))
        search = Search(self._client, self.name, self.get, seconds, request, renew=renew)
        return await search.run(_encode.limit(wait, "wait"))

    def claims(
        self,
        *,
        ttl: Duration = 30,
        wait: Duration | None = None,
        worker: Value = THIS_PROCESS,
        max_attempts: int | None = None,
        retry_delay: Duration | None = None,
        renew: bool = True,
    ) -> AsyncIterator[Claim]:
        """Claims one object after another, also through outages. Ends when none arrives within `wait`.

        If one of these claims is lost, the end of its block logs a warning instead of raising an error.
        """
        return Claims(
            lambda: self.claim(
                ttl=ttl, wait=wait, worker=worker, max_attempts=max_attempts, retry_delay=retry_delay, renew=renew
            )
        )

    @fails_after_cancellation
    async def failed(self) -> AsyncGenerator[Failure, None]:
        """Iterates over the objects that were set aside after `max_attempts`."""
        async for item in self.list("*/claim.failed"):
            try:
                failure = Failure(item.object, item.json()["attempts"], item.json()["reason"])
            except (ValueError, TypeError, KeyError):  # A user has written the entry.
                failure = Failure(item.object, 0, "")
            yield failure

    async def put_back(self, key: str) -> None:
        """Returns an object that was set aside to the queue, with its attempts reset. Raises `NotFound` otherwise."""
        await self.delete(f"{_encode.name(key)}/claim.failed", if_present=True)
