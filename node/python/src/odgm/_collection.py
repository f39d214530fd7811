"""The operations on the objects of a collection."""

import builtins
import contextlib
import math
from collections.abc import Generator, Iterable, Iterator, Mapping
from typing import TypedDict, Unpack

import zenoh

from . import _decode, _encode, _many, _transaction, _watch
from ._attempt import Request
from ._cache import Cache
from ._capture import intersect
from ._claim import Claim, Failure
from ._client import Client
from ._errors import Forbidden, InvalidKey, NotFound
from ._listing import PAGE, Listing, Selection, Totals
from ._lock import Lock
from ._queue import Search
from ._transaction import Check, Step, TransactionResult
from ._values import Duration, Event, Item, Json, Value, Written
from ._watch import Watch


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
    incarnation: str
    """Raises `Compacted` if revisions have restarted since the read that returned this incarnation."""
    rid: str | None
    """The request id. By default a random one is used for all retries of the call."""


class Collection:
    """A collection of a `Grid`. A key is `object` or `object/entry`. Any thread may use it."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self.name = _encode.collection_name(name)

    def __repr__(self) -> str:
        return f"<odgm.Collection {self.name}>"

    def partition(self, key: str) -> int:
        """Returns the partition of a key. The keys of a transaction must share one."""
        return self._client.partition_of(
            self.name, _encode.split_key(key)[0], self._client.partitions(self.name)
        )

    def get(self, key: str, *, local: bool = False) -> Item | None:
        """Returns the value of a key, or `None`. With `local`, the serving replica does not contact the others.

        The key may also be the own name of a captured key, such as `fleet/robot7/battery`.
        """
        depth = key.count("/") if isinstance(key, str) else 0
        if depth <= 1 and ((item := self._get(key, local=local)) is not None or depth == 0):
            return item
        stored = self._stored_key(key)
        return None if stored is None and depth == 1 else self._get(stored or key, local=local)

    def stored_key(self, name: str) -> str:
        """Returns the key under which a captured zenoh key is stored, for all other methods."""
        if (stored := self._stored_key(name)) is None:
            raise InvalidKey(f"collection {self.name} does not capture the key {name!r:.80}")
        return stored

    def _stored_key(self, name: str) -> str | None:
        captures, names = self._client.captures(self.name), (name, f"{self.name}/{name}")
        return next(filter(None, (capture.stored_key(name) for name in names for capture in captures)), None)

    def captured_key(self, key: str) -> str | None:
        """Returns the own name of the key of an item or event, or `None` if it is not a captured key."""
        return next(filter(None, (capture.own_name(key) for capture in self._client.captures(self.name))), None)

    def captured(self, keys: str = "**", **selection: Unpack[Selection]) -> Iterator[tuple[str, Item]]:
        """Iterates over the captured keys that match a zenoh key expression, with their own names."""
        keys = _encode.key_expression(keys, "keys")
        for capture in self._client.captures(self.name, 0):
            for item in self.list(capture.pattern(keys), **selection) if intersect(capture.keys, keys) else ():
                if item.has_value and (name := capture.own_name(item.key)) is not None and intersect(keys, name):
                    yield name, item

    def _get(self, key: str, *, local: bool) -> Item | None:
        client, (name, _) = self._client, _encode.split_key(key)
        request = Request({"cons": "local" if local else None})
        try:
            reply = client.ask(
                lambda: client.key("", self.name, name, key),
                request,
                self.name,
                names_object=True,
            )
        except NotFound:
            return None
        return _decode.item(reply.samples[0], client.root_chunks + 1)

    def put(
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
        return _decode.written(
            self._write(
                key, options, parameters, *_encode.payload(value, encoding), attachment
            )
        )

    def get_many(self, keys: Iterable[str], *, local: bool = False) -> dict[str, Item]:
        """Reads many keys with few queries, and returns those that have a value. The reads are independent."""
        if isinstance(keys, str):
            raise TypeError("keys must be an iterable of keys, not a str")
        request = Request({"cons": "local" if local else None})
        return _many.get(
            self._client,
            self.name,
            keys,
            request,
            lambda key: self._get(key, local=local),
        )

    def put_many(
        self,
        values: Mapping[str, Value],
        *,
        ttl: Duration | None = None,
        encoding: str | None = None,
    ) -> dict[str, Written]:
        """Sets many values with few queries. The writes are independent: after an error, any of them may be applied."""
        parameters, commands = {"op": "put", "ttl": _encode.ttl(ttl)}, []
        for key, value in values.items():
            _encode.split_key(key)
            commands.append(
                (key, Request(parameters, *_encode.payload(value, encoding)))
            )
        return _many.write(self._client, self.name, commands)

    def delete(self, key: str, **options: Unpack[WriteOptions]) -> Written:
        """Deletes an object with its entries, or one entry. Succeeds if there is nothing to delete."""
        return _decode.written(self._write(key, options, {"op": "delete"}))

    def increment(self, key: str, by: int = 1, **options: Unpack[WriteOptions]) -> int:
        """Adds to a 64-bit integer, and returns the new value. An absent value counts as 0."""
        return int(
            self._write(
                key, options, {"op": "increment", "by": str(by)}
            ).payload.to_bytes()
        )

    def touch(
        self, key: str, ttl: Duration | None, **options: Unpack[WriteOptions]
    ) -> Written:
        """Sets a new time to live, or removes it with `None`. Raises `NotFound` if the key has no value."""
        return _decode.written(
            self._write(
                key, options, {"op": "touch", "ttl": _encode.ttl(ttl) or "none"}
            )
        )

    def merge(
        self,
        key: str,
        patch: Json,
        *,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> Written:
        """Changes fields of a JSON value atomically (RFC 7396). `None` removes a field. An absent key is created."""
        parameters = {"op": "merge", "ttl": _encode.ttl(ttl)}
        return _decode.written(
            self._write(key, options, parameters, _encode.to_json(patch).encode())
        )

    def _write(
        self,
        key: str,
        options: WriteOptions,
        parameters: Mapping[str, str | None],
        payload: bytes | None = None,
        encoding: str | None = None,
        attachment: bytes | None = None,
    ) -> zenoh.Sample:
        if unknown := options.keys() - WriteOptions.__annotations__.keys():
            raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
        for condition in "if_revision", "if_created":
            # Ignoring `None` would turn a conditional write into an unconditional one.
            if type(revision := options.get(condition, 0)) in (bool, type(None)):
                raise TypeError(
                    f"{condition} must be an int, not {revision}; 0 means that the object does not exist"
                )
        request = Request({**parameters, **options}, payload, encoding, attachment)
        key = self._written_key(key)
        return self._client.command(self.name, _encode.split_key(key)[0], key, request)

    def _written_key(self, key: str) -> str:
        """Returns the stored key of an own name that `get` would read, and any other key as it is."""
        if not isinstance(key, str) or "/" not in key or not self._client.captures(self.name, math.inf):
            return key
        if (stored := self._stored_key(key) or key) == key or key.count("/") > 1:
            return stored
        with contextlib.suppress(Forbidden):
            return item.key if (item := self.get(key)) else key
        return key

    def transaction(
        self,
        *,
        when: Iterable[Check] = (),
        then: Iterable[Step] = (),
        otherwise: Iterable[Step] = (),
        rid: str | None = None,
    ) -> TransactionResult:
        """Atomically runs `then` if all checks in `when` hold, or else `otherwise`. All keys must share a partition."""
        return _transaction.run(self._client, self.name, when, then, otherwise, rid=rid)

    def list(
        self,
        pattern: str = "*",
        *,
        limit: int | None = None,
        keys_only: bool = False,
        page_size: int = PAGE,
        **selection: Unpack[Selection],
    ) -> Iterator[Item]:
        """Iterates over the keys that match a pattern: `*` for objects, `**` with entries, `r$*` for a prefix.

        With `index`, the order is that of the index across all partitions. Otherwise each partition is listed in turn,
        in key order. Pages are fetched as needed, and each is a separate consistent view.
        """
        return Listing(self._client, self.name, pattern, selection).items(
            limit, page_size, keys_only=keys_only
        )

    def aggregate(
        self,
        pattern: str = "*",
        *,
        sum: str | None = None,
        min: str | None = None,
        max: str | None = None,
        **selection: Unpack[Selection],
    ) -> Totals:
        """Counts keys and aggregates the numbers at JSON pointers such as `/load`, in one scan on the nodes."""
        return Listing(self._client, self.name, pattern, selection).totals(
            {"sum": sum, "min": min, "max": max}
        )

    def count(self, pattern: str = "*", **selection: Unpack[Selection]) -> int:
        """Returns the number of keys that `list` would return."""
        return self.aggregate(pattern, **selection).count

    def sum(
        self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]
    ) -> float:
        """Returns the sum of the numbers at a JSON pointer."""
        return self.aggregate(pattern, sum=pointer, **selection).sum

    def min(
        self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]
    ) -> float | None:
        """Returns the smallest number at a JSON pointer, or `None` if there is none."""
        return self.aggregate(pattern, min=pointer, **selection).min

    def max(
        self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]
    ) -> float | None:
        """Returns the largest number at a JSON pointer, or `None` if there is none."""
        return self.aggregate(pattern, max=pointer, **selection).max

    def history(self, key: str) -> builtins.list[Event]:
        """Returns the retained changes of a key, oldest first."""
        _encode.split_key(key)
        return Listing(self._client, self.name, key, {}).history()

    def watch(
        self, pattern: str = "**", *, initial: bool = False, after: str | None = None
    ) -> Watch:
        """Watches the changes after this call, or after the `position` of an earlier watch.

        With `initial` and no position, the current values come first. If changes are no longer retained, such a watch
        lists again and returns the differences, for which it remembers every matching key. Any other watch then raises
        `Compacted`.
        """
        return Watch(self._client, self.name, pattern, initial=initial, after=after)

    def cache(self, pattern: str = "**") -> Cache:
        """Loads the matching keys into a local mapping that follows their changes. Returns when it is complete."""
        return Cache(self._client, self.name, pattern)

    def lock(
        self,
        name: str,
        *,
        ttl: Duration = 10,
        holder: Value = "",
        wait: Duration | None = None,
    ) -> Lock:
        """Returns a lock, which a `with` block or `acquire` waits for, by default without a limit.

        The lock is renewed in the background, and expires after `ttl` if this program dies. `holder` is its value
        meanwhile. A `with` block raises `LockLost` at its end if the lock was lost.
        """
        return Lock(self._client, self.name, name, ttl, holder, wait)

    def leaders(self, name: str) -> Generator[Item | None, None, None]:
        """Observes an election: yields the holder of a lock now and after each change, or `None` while it is free.

        The value of an item is the `holder` argument, and its `created_revision` is the fencing token.
        """
        return _watch.leaders(self._client, self.name, _encode.name(name))

    def claim(
        self,
        *,
        ttl: Duration = 30,
        wait: Duration | None = 0,
        worker: Value = "",
        max_attempts: int | None = None,
        retry_delay: Duration | None = None,
        renew: bool = True,
    ) -> Claim | None:
        """Claims the oldest unclaimed object of a partition, or returns `None` if there is none within `wait`.

        Args:
            ttl: The claim expires after this time without a renewal, and another caller gets the object.
            max_attempts: The object is set aside once this many attempts have failed or expired. See `failed`.
            retry_delay: The delay after the first failed attempt, by default 1 s. It doubles eight times.
            renew: Whether the claim is renewed in the background, for as long as the program refers to it.
        """
        seconds = _encode.positive(ttl, "ttl")
        delay = None if retry_delay is None else _encode.millis(min(_encode.seconds(retry_delay, "retry_delay"), 1e9))
        parameters = {"op": "claim", "ttl": _encode.millis(seconds), "max_attempts": max_attempts, "retry_delay": delay}
        search = Search(self._client, self.name, self.get, seconds, Request(parameters, *_encode.payload(worker)))
        return search.run(_encode.limit(wait, "wait"), renew=renew)

    def claims(
        self,
        *,
        ttl: Duration = 30,
        wait: Duration | None = None,
        worker: Value = "",
        max_attempts: int | None = None,
        retry_delay: Duration | None = None,
        renew: bool = True,
    ) -> Iterator[Claim]:
        """Claims one object after another, also through outages. Ends when none arrives within `wait`."""
        return iter(
            lambda: self.claim(
                ttl=ttl, wait=wait, worker=worker, max_attempts=max_attempts, retry_delay=retry_delay, renew=renew
            ),
            None,
        )

    def failed(self) -> Iterator[Failure]:
        """Iterates over the objects that were set aside after `max_attempts`."""
        for item in self.list("*/claim.failed"):
            try:
                failure = Failure(item.object, item.json()["attempts"], item.json()["reason"])
            except (ValueError, TypeError, KeyError):  # A user has written the entry.
                failure = Failure(item.object, 0, "")
            yield failure

    def put_back(self, key: str) -> None:
        """Returns an object that was set aside to the queue, with its attempts reset. Raises `NotFound` otherwise."""
        self.delete(f"{_encode.name(key)}/claim.failed", if_present=True)
