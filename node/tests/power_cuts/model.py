"""What the clients write, and how much of it was acknowledged. Nothing here talks to a node.

Each partition has one writer. Its n-th transaction depends only on n, and stores n under the key `head`. The expected
contents of a recovered partition therefore follow from that key.
"""

import itertools
import json
import random
import zlib
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

import odgm

KEYS_PER_PARTITION = 60
SMALL_SIZES = [20, 300, 1500]
LARGE_SIZES = [3000, 9000, 60_000]
PHASE_TRANSACTIONS = 40
"""Every third phase has only small values, so that several transactions share a sector."""
NOISE = random.Random(0).randbytes(1 << 17).hex()


@dataclass(frozen=True)
class Kind:
    """A collection under test."""

    name: str
    replication: str
    storage: str = "disk"
    partitions: int = 1

    @property
    def is_leaderless(self) -> bool:
        return self.replication in ("mst", "eventual")

    def description(self, nodes: int) -> dict[str, Any]:
        return {
            "name": self.name,
            "replication": self.replication,
            "storage": self.storage,
            "partitions": self.partitions,
            "replicas": 1 if self.replication == "none" else nodes,
            "indexes": [{"name": "tag", "path": "/tag"}],
            "events": {"retain": {"bytes": "512KiB"}},
        }


KINDS = [
    Kind("raft", "raft", partitions=2),
    Kind("memory", "raft", storage="memory"),
    Kind("mst", "mst"),
    Kind("eventual", "eventual"),
    Kind("none", "none"),
]


@dataclass(frozen=True)
class Document:
    """A JSON value with an indexed field."""

    transaction: int
    noise_offset: int
    size: int

    @property
    def tag(self) -> int:
        return self.noise_offset % 3

    @property
    def expires(self) -> bool:
        return self.noise_offset % 2 == 1

    @property
    def text(self) -> str:
        padding = NOISE[self.noise_offset : self.noise_offset + self.size]
        return json.dumps({"transaction": self.transaction, "tag": self.tag, "padding": padding})


class Partition:
    def __init__(self, kind: Kind, number: int, unsynced: Collection[str]) -> None:
        self.kind = kind
        self.may_lose_writes = "log" in unsynced or ("data" in unsynced and kind.replication != "raft")
        self.path = f"{kind.name}/{number}"
        self.acknowledged = 0
        """The last transaction that was acknowledged, or read after a restart."""
        self.incarnation: str | None = None
        """The last incarnation in which the partition was read."""
        names = (f"k{index}" for index in itertools.count())
        own = (name for name in names if zlib.crc32(name.encode()) % kind.partitions == number)
        self.head = next(own)
        self.counter = next(own)
        """Incremented by each transaction, which reveals one that is applied twice."""
        self.ephemeral = next(own)
        """Expires shortly after each transaction."""
        self._keys = list(itertools.islice(own, KEYS_PER_PARTITION))

    def steps(self, transaction: int) -> list[odgm.Step]:
        steps: list[odgm.Step] = [odgm.Put(self.head, str(transaction)), odgm.Put(self.ephemeral, "x", ttl=0.1)]
        if not self.kind.is_leaderless:
            steps.append(odgm.Increment(self.counter))
        for key, document in self._changes(transaction).items():
            if document:
                steps.append(odgm.Put(key, document.text, ttl=86_400 if document.expires else None))
            else:
                steps.append(odgm.Delete(key))
        return steps

    def documents_after(self, transaction: int) -> dict[str, Document]:
        latest: dict[str, Document | None] = {}
        while transaction > 0 and len(latest) < len(self._keys):
            latest = self._changes(transaction) | latest
            transaction -= 1
        return {key: document for key, document in latest.items() if document}

    def values_after(self, transaction: int) -> dict[str, str]:
        """Returns all keys with their values, once the ephemeral key has expired."""
        values = {key: document.text for key, document in self.documents_after(transaction).items()}
        if transaction:
            values[self.head] = str(transaction)
            if not self.kind.is_leaderless:
                values[self.counter] = str(transaction)
        return values

    def _changes(self, transaction: int) -> dict[str, Document | None]:
        """Returns the documents that a transaction puts, and `None` for the keys that it deletes."""
        dice = random.Random(f"{self.path} {transaction}")
        sizes = [0, *SMALL_SIZES, *(LARGE_SIZES if transaction // PHASE_TRANSACTIONS % 3 != 2 else [])]
        changes: dict[str, Document | None] = {}
        for key in dice.sample(self._keys, dice.choice([1, 4, 12])):
            size = dice.choice(sizes)
            changes[key] = Document(transaction, dice.randrange(len(NOISE) // 2), size) if size else None
        return changes


class Model:
    def __init__(self, kinds: list[Kind], unsynced: Collection[str]) -> None:
        """`unsynced` names the storage layers that may lose acknowledged writes."""
        self.partitions = [Partition(kind, number, unsynced) for kind in kinds for number in range(kind.partitions)]
        self.exists: dict[str, bool | None] = {"extra0": False, "extra1": False}
        """The collections that are created and deleted. `None` means that the last request got no reply."""
