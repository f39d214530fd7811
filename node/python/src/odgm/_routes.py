"""Where the requests for the keys of a collection go, according to its metadata."""

import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ._turns import Line, Turns

_NODE_SCOPE_FORMATS = 6
"""The first cluster format in which all nodes accept a batch for several partitions."""


@dataclass(slots=True)
class Route:
    """One plane of a partition."""

    collection: str
    partition: int
    plane_key: str
    """The key without the partition."""
    key: str
    line: Line
    batch_selector: str
    """Is the same for all partitions of a node, if they can share a batch."""
    is_located: bool
    """Whether the serving node is known."""
    incarnation: bytes
    """An incarnation in which the keys of this route belong to `partition`."""
    last_incarnation: bytes = b""
    """That of the last reply. Without Raft, a partition has its own; but a new one may also mean a repartition."""


class Routes:
    """The routes of one plane of a collection, each of which is made when it is first used."""

    def __init__(self, key: str, collection: str, meta: Mapping[str, Any], turns: Turns) -> None:
        self._key, self._collection, self.meta, self._turns = key, collection, meta, turns
        self._partitions, self._separator = int(meta["partitions"]), meta.get("partition_by")
        self._routes: dict[int, Route] = {}

    def to(self, object_id: str) -> Route:
        partition = partition_of(object_id, self._separator, self._partitions)
        return self._routes.get(partition) or self._routes.setdefault(partition, self._route(partition))

    def confirm(self) -> None:
        """Notes that the metadata is unchanged, so the replies so far did not follow a repartition."""
        for route in self._routes.copy().values():
            route.incarnation = route.last_incarnation or route.incarnation

    def _route(self, partition: int) -> Route:
        key = f"{self._key}/{partition}"
        serving = {shard["partition"]: shard.get("serving") for shard in self.meta.get("shards", ())}
        node, selector = serving.get(partition), f"{key}?op=batch"
        if node is not None and self.meta.get("formats", 0) >= _NODE_SCOPE_FORMATS:
            first = min(other for other in serving if serving[other] == node)
            selector = f"{self._key}/{first}?op=batch;scope=node"
        incarnation = bytes.fromhex(self.meta.get("incarnation") or "")
        line = self._turns.line(key)
        return Route(self._collection, partition, self._key, key, line, selector, node is not None, incarnation)


def partition_of(object_id: str, separator: str | None, partitions: int) -> int:
    return zlib.crc32((object_id.partition(separator)[0] if separator else object_id).encode()) % partitions
