"""Lists and aggregates over all partitions, page by page."""

import heapq
import math
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, TypeAlias, TypedDict

from . import _decode, _encode
from ._attempt import Attempt, Request
from ._capture import may_be_name
from ._client import Client
from ._errors import InvalidParameter, WrongPartition
from ._iteration import fails_after_cancellation
from ._names import locate_pattern
from ._past import At, read_all
from ._previous import PreviousValues
from ._values import Event, Item, Moment, key_order

Scalar: TypeAlias = str | int | float | bool | None
Where: TypeAlias = str | Iterable[tuple[str, str, Scalar]]
"""Conditions that must all hold: `"/battery < 20 and /status = idle"`, or a list such as `[("/battery", "<", 20)]`."""
_Rank: TypeAlias = tuple[Any, ...]
_Ranked: TypeAlias = tuple[_Rank, Item]

PAGE = 1000
"""Default and maximum number of keys or changes in a page."""
_OPERATORS = {
    "==": "eq",
    "=": "eq",
    "!=": "ne",
    "<": "lt",
    "<=": "le",
    ">": "gt",
    ">=": "ge",
}
_UNLIMITED = 2**63 - 1
_HELD_BYTES = 16 << 20
"""The size of the pages of all partitions together."""
_PAGE_BYTES_FORMATS = 8


class Selection(TypedDict, total=False):
    """The keyword arguments that select keys in `list`, `count` and the aggregates."""

    start: str | None
    """Selects the ids from this one on or, if the pattern names one object, its entries from this name on."""
    stop: str | None
    """Like `start`, for the names before this one."""
    reverse: bool
    """Lists in descending order. Not with `index`."""
    where: Where
    """Conditions on JSON fields, as text or a list. Each has a JSON pointer, one of `== != < <= > >=`, and a value."""
    index: str
    """Selects the objects that this index finds by `eq`, or by `ge` and `lt`. Without bounds, all that it has."""
    eq: Scalar
    ge: Scalar
    lt: Scalar
    local: bool
    """Reads what the serving replica has applied, without contacting the other replicas."""
    at: Moment | None
    """Reads the state of this time, or of this long before the call, or raises `Compacted`. Not with `index`."""


@dataclass(frozen=True, slots=True)
class Totals:
    """The number of selected keys, and the requested aggregates over those that have a number at the pointer."""

    count: int
    sum: float
    """An exact `int` if all numbers are integers."""
    min: float | None
    max: float | None


@dataclass(slots=True)
class _Descending:
    key: tuple[str, str]

    def __lt__(self, other: "_Descending") -> bool:
        return other.key < self.key


class Listing:
    """The selected keys of a collection."""

    def __init__(
        self, client: Client, collection: str, pattern: str, selection: Selection, *, is_stored: bool = False
    ) -> None:
        self._client, self._collection = client, collection
        self._is_stored = is_stored
        self._may_be_name = not is_stored and may_be_name(pattern)
        self._pattern = pattern if self._may_be_name else _encode.pattern(pattern)
        self._parameters = _parameters(selection)
        self._count = 0
        self._partitions: list[int] = []

    async def start(self) -> None:
        if self._may_be_name:
            self._pattern = _encode.pattern(await locate_pattern(self._client, self._collection, self._pattern))
            self._may_be_name = False
        # A cached number would omit partitions if the collection was repartitioned.
        if not self._count:
            await self._follow_repartition()
            if not self._is_stored:
                await self._client.warn_of_own_names(self._collection, self._pattern)
            if "index" in self._parameters:
                await self._client.warn_of_series(self._collection, "an index does not find the samples of a series; use `where`")
            self._parameters["partition_by"] = self._client.separators[self._collection]
            while "at" in self._parameters and len(self._partitions) > 1:
                try:
                    return await self._check_moment()
                except WrongPartition:
                    await self._follow_repartition()

    async def _check_moment(self) -> None:
        """Lists an empty range of each partition, so that a list of the past fails before it returns a part."""
        parameters = {name: self._parameters.get(name) for name in ("at", "cons", "partition_by")}
        await read_all(self._page("", number, {**parameters, "start": 0, "stop": 0}) for number in self._partitions)

    def items(
        self, limit: int | None, page_size: int, *, keys_only: bool
    ) -> AsyncIterator[Item]:
        if not 1 <= page_size <= PAGE:
            raise InvalidParameter(f"page_size must be 1 to {PAGE}, not {page_size}")
        if limit is not None and limit < 0:
            raise InvalidParameter(f"limit must be 0 or more, not {limit}")
        size = min(page_size, limit or page_size)
        return self._first(self._merged(size, keys_only), math.inf if limit is None else limit)

    @fails_after_cancellation
    async def _first(self, items: AsyncIterator[Item], limit: float) -> AsyncGenerator[Item, None]:
        await self.start()
        while limit > 0 and (item := await anext(items, None)) is not None:
            limit -= 1
            yield item

    async def _merged(self, size: int, keys_only: bool) -> AsyncIterator[Item]:
        last: _Rank = ()
        while True:
            pack = "all" if self._client.formats >= _decode.PACK_FORMATS else None
            parameters = {"keys": keys_only, "pack": pack, **self._page_limits(size)}
            runs = [self._ranked(number, parameters) for number in self._partitions]
            try:
                async for rank, item in runs[0] if len(runs) == 1 else _merge(runs):
                    if last < rank:
                        last = rank
                        yield item
                return
            except WrongPartition:
                await self._follow_repartition()

    def _page_limits(self, size: int) -> dict[str, int]:
        """The merge holds one page of each partition."""
        share = min(size, max(2 * size // len(self._partitions), 16))
        if self._client.formats < _PAGE_BYTES_FORMATS or len(self._partitions) == 1:
            return {"limit": share}
        return {"limit": share if "index" in self._parameters else size, "bytes": _HELD_BYTES // len(self._partitions)}

    async def _follow_repartition(self) -> None:
        """Adopts the present number of partitions. While the nodes switch, it may not have changed yet."""
        self._count = await self._client.fetch_partitions(self._collection)
        self._partitions = self._client.partitions_of(self._collection, self._pattern, self._count)

    async def _ranked(self, partition: int, parameters: Mapping[str, object]) -> AsyncIterator[_Ranked]:
        is_indexed, is_reversed = "index" in self._parameters, "reverse" in self._parameters
        async for page in self._pages(partition, {**parameters, "indexed": is_indexed or None}):
            for number, item in enumerate(self._items(page)):
                if is_indexed:
                    yield (_index_order(page.end["indexed"][number]), key_order(item)), item
                else:
                    yield (_Descending(key_order(item)),) if is_reversed else key_order(item), item

    def _items(self, page: Attempt) -> Iterable[Item]:
        return page.items or (_decode.item(sample, self._client.root_chunks + 1) for sample in page.samples)

    async def totals(self, pointers: Mapping[str, str | None]) -> Totals:
        await self.start()
        parameters: dict[str, object] = {"count": True, **pointers}
        if "where" in self._parameters or any(
            pointer is not None for pointer in pointers.values()
        ):
            # With a limit, the node ends a long scan with a cursor instead of a timeout.
            parameters["limit"] = _UNLIMITED
        while True:
            try:
                ends = [
                    page.end
                    for partition in self._partitions
                    async for page in self._pages(partition, parameters)
                ]
                break
            except WrongPartition:
                await self._follow_repartition()
        sums = [end.get("sum", 0) for end in ends]
        if None in sums:
            raise OverflowError(
                f"the sum of {pointers['sum']} exceeds the range of a float"
            )
        return Totals(
            count=sum(end["count"] for end in ends),
            sum=sum(sums),
            min=min(
                (end["min"] for end in ends if end.get("min") is not None), default=None
            ),
            max=max(
                (end["max"] for end in ends if end.get("max") is not None), default=None
            ),
        )

    async def history(self, *, previous: bool) -> list[Event]:
        """Returns the retained changes of all partitions, merged by their commit times."""
        await self.start()
        values = PreviousValues(self._client, self._collection, self._pattern) if previous else None
        while True:
            try:
                runs = [await self._changes(partition, values) for partition in self._partitions]
                return list(heapq.merge(*runs, key=attrgetter("time")))
            except WrongPartition:
                await self._follow_repartition()

    async def _changes(self, partition: int, values: PreviousValues | None) -> list[Event]:
        changes: list[Event] = []
        position: dict[str, object] = {}
        while True:
            page = await self._page(
                "@ev", partition, {"pack": True, "limit": PAGE, **position}
            )
            changes += page.changes if values is None else [await values.add(change) for change in page.changes]
            if int(page.end["next"]) > page.end["revision"]:
                return changes
            position = {
                "from": page.end["next"],
                "incarnation": page.end["incarnation"],
            }

    async def _pages(
        self, partition: int, parameters: Mapping[str, object]
    ) -> AsyncIterator[Attempt]:
        cursor = None
        while True:
            page = await self._page(
                "", partition, {**self._parameters, **parameters, "cursor": cursor}
            )
            yield page
            if (cursor := page.end.get("next")) is None:
                return

    async def _page(
        self, plane: str, partition: int, parameters: Mapping[str, object]
    ) -> Attempt:
        client = self._client

        async def locate() -> str:
            if await client.partitions(self._collection) != self._count:
                raise WrongPartition(f"collection {self._collection} was repartitioned")
            return client.key(plane, self._collection, partition, self._pattern)

        request = Request({**parameters, "end": True, "timeout": _encode.millis(client.timeout)}, wants_items=not plane)
        # A page may take the whole timeout. Only an attempt that ends without a result is worth repeating.
        page = await client.ask(
            locate, request, self._collection, attempt_timeout=client.timeout
        )
        if page.end["partitions"] != self._count:
            raise WrongPartition(f"collection {self._collection} was repartitioned")
        return page


async def _merge(runs: list[AsyncIterator[_Ranked]]) -> AsyncIterator[_Ranked]:
    """Merges sorted runs."""
    heads: list[tuple[tuple[Any, ...], int, Item]] = []

    async def advance(number: int) -> None:
        if (head := await anext(runs[number], None)) is not None:
            heapq.heappush(heads, (head[0], number, head[1]))

    for number in range(len(runs)):
        await advance(number)
    while heads:
        position, number, item = heapq.heappop(heads)
        yield position, item
        await advance(number)


def _parameters(selection: Selection) -> dict[str, object]:
    if unknown := selection.keys() - Selection.__annotations__.keys():
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    given: Mapping[str, object] = selection
    parameters: dict[str, object] = {
        name: _encode.to_json(given[name])
        for name in ("eq", "ge", "lt")
        if name in given
    }
    if "index" in selection:
        parameters = {"index": selection["index"], **(parameters or {"ge": "null"})}
    where = selection.get("where", ())
    if isinstance(where, str):
        parameters |= {"where": where} if where else {}
    elif conditions := [_condition(condition) for condition in where]:
        parameters["where"] = _encode.to_json(conditions)
    parameters |= {bound: given.get(bound) for bound in ("start", "stop")}
    if selection.get("reverse"):
        parameters["reverse"] = True
    if selection.get("local"):
        parameters["cons"] = "local"
    if (at := selection.get("at")) is not None:
        parameters["at"] = At(at)
    return parameters


def _condition(condition: object) -> list[object]:
    match condition:
        case [str(pointer), str(operator), value]:
            return [pointer, _OPERATORS.get(operator, operator), value]
    raise InvalidParameter(
        'where must be text, or a list of (pointer, operator, value), such as [("/battery", "<", 20)]'
    )


def _index_order(value: Scalar) -> tuple[int, Scalar]:
    """Returns the sort key of an index: null, false, true, numbers, strings."""
    if value is None:
        return 0, 0
    return (1 if isinstance(value, bool) else 3 if isinstance(value, str) else 2), value
