"""The blocking operations on the objects of a collection."""

import builtins
from collections.abc import Generator, Iterable, Iterator, Mapping
from datetime import datetime

from .. import aio
from .._cache import open_cache
from .._claim import Failure
from .._collection import WriteOptions
from .._compat import Unpack
from .._files.local import FilePath
from .._files.report import Progress, Transferred
from .._lease import THIS_PROCESS
from .._listing import PAGE, Listing, Selection, Totals
from .._transaction import Check, Step, TransactionResult
from .._values import Duration, Event, Item, Json, Moment, Value, Written
from .._waiting import iterate, run
from .coordination import Claim, Lock
from .following import Cache, Watch


class Collection:
    """A collection of a `Grid`. A key is `object` or `object/entry`. Any thread may use it."""

    def __init__(self, core: aio.Collection) -> None:
        self._core = core
        self._client, self.name = core._client, core.name

    def __repr__(self) -> str:
        return repr(self._core)

    def partition(self, key: str) -> int:
        """Returns the partition of a key. The keys of a transaction must share one."""
        return run(self._core.partition(key))

    def get(self, key: str, *, local: bool = False, at: Moment | None = None) -> Item | None:
        """Returns the value of a key, or `None`. With `local`, the serving replica does not contact the others.

        The key may also be the own name of a captured key, such as `fleet/robot7/battery`.
        With `at`, returns the value of that time or that long ago, or raises `Compacted`.
        """
        return run(self._core.get(key, local=local, at=at))

    def stored_key(self, name: str) -> str:
        """Returns the key under which a captured zenoh key is stored, for patterns and ranges."""
        return run(self._core.stored_key(name))

    def captured_key(self, key: str) -> str | None:
        """Returns the own name of the key of an item or event, or `None` if it is not a captured key."""
        return run(self._core.captured_key(key))

    def captured(self, keys: str = "**", **selection: Unpack[Selection]) -> Iterator[tuple[str, Item]]:
        """Iterates over the captured keys that match a zenoh key expression, with their own names."""
        return iterate(self._core.captured(keys, **selection))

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
        return run(self._core.put(key, value, ttl=ttl, encoding=encoding, attachment=attachment, **options))

    def get_many(self, keys: Iterable[str], *, local: bool = False, at: Moment | None = None) -> dict[str, Item]:
        """Reads many keys with few queries, and returns those that have a value. The reads are independent.

        With `at`, each key takes its own query, so `list` is faster for many keys.
        """
        return run(self._core.get_many(keys, local=local, at=at))

    def put_many(
        self,
        values: Mapping[str, Value],
        *,
        ttl: Duration | None = None,
        encoding: str | None = None,
    ) -> dict[str, Written]:
        """Sets many values with few queries. The writes are independent: after an error, any of them may be applied."""
        return run(self._core.put_many(values, ttl=ttl, encoding=encoding))

    def upload(
        self, name: str, samples: Iterable[tuple[datetime | float, Value]], *, encoding: str | None = None
    ) -> builtins.list[datetime | float]:
        """Stores a recording of one key of a series, and returns the times that were too old or too far ahead.

        Each sample is a time, as a `datetime` or in Unix seconds, and a value. It is safe to upload samples again.
        """
        return run(self._core.upload(name, samples, encoding=encoding))

    def put_file(self, key: str, path: FilePath, *, progress: Progress | None = None) -> Transferred:
        """Stores a local file as an object. Sends only the chunks that the object lacks.

        A second call resumes an interrupted one. After each chunk, `progress` gets the bytes so far and their total.
        Raises `Exists` if the object has a value that is not a file, and `OSError` if the local file changes meanwhile.
        """
        return run(self._core.put_file(key, path, progress=progress))

    def get_file(self, key: str, path: FilePath, *, progress: Progress | None = None) -> Transferred:
        """Replaces a local file atomically by one whole, verified version. Receives only the chunks that it lacks.

        Resumes and reports like `put_file`. After an error, such as `NotFound` or `DamagedFile`, the file is unchanged.
        """
        return run(self._core.get_file(key, path, progress=progress))

    def delete(self, key: str, **options: Unpack[WriteOptions]) -> Written:
        """Deletes an object with its entries, or one entry. Succeeds if there is nothing to delete."""
        return run(self._core.delete(key, **options))

    def increment(self, key: str, by: int = 1, **options: Unpack[WriteOptions]) -> int:
        """Adds to a 64-bit integer, and returns the new value. An absent value counts as 0."""
        return run(self._core.increment(key, by, **options))

    def touch(self, key: str, ttl: Duration | None, **options: Unpack[WriteOptions]) -> Written:
        """Sets a new time to live, or removes it with `None`. Raises `NotFound` if the key has no value."""
        return run(self._core.touch(key, ttl, **options))

    def merge(
        self,
        key: str,
        patch: Json,
        *,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> Written:
        """Changes fields of a JSON value atomically (RFC 7396). `None` removes a field. An absent key is created."""
        return run(self._core.merge(key, patch, ttl=ttl, **options))

    def transaction(
        self,
        *,
        when: Iterable[Check] = (),
        then: Iterable[Step] = (),
        otherwise: Iterable[Step] = (),
        rid: str | None = None,
    ) -> TransactionResult:
        """Atomically runs `then` if all checks in `when` hold, or else `otherwise`. All keys must share a partition."""
        return run(self._core.transaction(when=when, then=then, otherwise=otherwise, rid=rid))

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

        The order is that of the ids and entry names or, with `index`, that of the index.
        Pages are fetched as needed, and each is a separate consistent view.
        """
        listing = Listing(self._client, self.name, pattern, selection)
        run(listing.start())
        return iterate(listing.items(limit, page_size, keys_only=keys_only))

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
        return run(self._core.aggregate(pattern, sum=sum, min=min, max=max, **selection))

    def count(self, pattern: str = "*", **selection: Unpack[Selection]) -> int:
        """Returns the number of keys that `list` would return."""
        return run(self._core.count(pattern, **selection))

    def sum(self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]) -> float:
        """Returns the sum of the numbers at a JSON pointer."""
        return run(self._core.sum(pointer, pattern, **selection))

    def min(self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]) -> float | None:
        """Returns the smallest number at a JSON pointer, or `None` if there is none."""
        return run(self._core.min(pointer, pattern, **selection))

    def max(self, pointer: str, pattern: str = "*", **selection: Unpack[Selection]) -> float | None:
        """Returns the largest number at a JSON pointer, or `None` if there is none."""
        return run(self._core.max(pointer, pattern, **selection))

    def history(
        self, key: str, *, since: Moment | None = None, until: Moment | None = None, previous: bool = False
    ) -> builtins.list[Event]:
        """Returns the retained changes of a key or a pattern, oldest first. `previous` adds the replaced values.

        `since` and `until` select a period, without its end. For the name of a series, they select its samples, whose
        `time` is then their own.
        """
        return run(self._core.history(key, since=since, until=until, previous=previous))

    def watch(
        self, pattern: str = "**", *, initial: bool = False, after: str | None = None, previous: bool = False
    ) -> Watch:
        """Watches the changes after this call, or after the `position` of an earlier watch.

        With `initial` and no position, the current values come first. If changes are no longer retained, such a watch
        lists again and returns the differences, for which it remembers every matching key. Any other watch then raises
        `Compacted`.

        With `previous`, events have the values that they replaced, which takes up to one request for each.
        """
        return Watch(run(self._core.watch(pattern, initial=initial, after=after, previous=previous)))

    def cache(self, pattern: str = "**") -> Cache:
        """Loads the matching keys into a local mapping that follows their changes. Returns when it is complete."""
        return run(open_cache(Cache, self._client, self.name, pattern))

    def lock(
        self,
        name: str,
        *,
        ttl: Duration = 10,
        holder: Value = THIS_PROCESS,
        wait: Duration | None = None,
    ) -> Lock:
        """Returns a lock, which a `with` block or `acquire` waits for, by default without a limit.

        The lock is renewed in the background, and expires after `ttl` if this program dies. `holder` is its value
        meanwhile, by default `HOST:PID`. A `with` block raises `LockLost` at its end if the lock was lost.
        """
        return Lock(self._core.lock(name, ttl=ttl, holder=holder, wait=wait))

    def leaders(self, name: str) -> Generator[Item | None, None, None]:
        """Observes an election: yields the holder of a lock now and after each change, or `None` while it is free.

        The value of an item is the `holder` argument, and its `created_revision` is the fencing token.
        """
        return iterate(self._core.leaders(name))

    def claim(
        self,
        *,
        ttl: Duration = 30,
        wait: Duration | None = 0,
        worker: Value = THIS_PROCESS,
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
        claim = run(
            self._core.claim(
                ttl=ttl, wait=wait, worker=worker, max_attempts=max_attempts, retry_delay=retry_delay, renew=renew
            )
        )
        return None if claim is None else Claim(claim)

    def claims(
        self,
        *,
        ttl: Duration = 30,
        wait: Duration | None = None,
        worker: Value = THIS_PROCESS,
        max_attempts: int | None = None,
        retry_delay: Duration | None = None,
        renew: bool = True,
    ) -> Iterator[Claim]:
        """Claims one object after another, also through outages. Ends when none arrives within `wait`.

        If one of these claims is lost, the end of its block logs a warning instead of raising an error.
        """
        claims = self._core.claims(
            ttl=ttl, wait=wait, worker=worker, max_attempts=max_attempts, retry_delay=retry_delay, renew=renew
        )

        async def advance() -> Claim | None:
            claim = await anext(claims, None)
            return None if claim is None else Claim(claim)

        return iter(lambda: run(advance()), None)

    def failed(self) -> Iterator[Failure]:
        """Iterates over the objects that were set aside after `max_attempts`."""
        return iterate(self._core.failed())

    def put_back(self, key: str) -> None:
        """Returns an object that was set aside to the queue, with its attempts reset. Raises `NotFound` otherwise."""
        run(self._core.put_back(key))
