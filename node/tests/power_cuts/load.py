"""Clients that write, request snapshots and compactions, and create and delete collections, until the power fails."""

import random
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Self

import odgm

from .model import KINDS, Model, Partition


class Load:
    """Runs inside a `with` block, records acknowledgments in the model, and closes the grid at the end.

    A client ends at its first request with an unknown outcome. Any other error is raised at the end of the block.
    """

    def __init__(self, grid: odgm.Grid, model: Model, seed: int) -> None:
        self._grid = grid
        self._model = model
        self._clients: list[Callable[[], None]] = [
            *(partial(self._write, partition) for partition in model.partitions),
            partial(self._maintain, random.Random(f"maintain {seed}")),
            partial(self._create_or_delete, random.Random(f"create {seed}")),
        ]
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(len(self._clients))
        self._running: list[Future[None]] = []

    def __enter__(self) -> Self:
        self._running = [self._pool.submit(self._repeat, client) for client in self._clients]
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._grid.close()
        self._pool.shutdown()
        for client in self._running:
            client.result()

    def _repeat(self, client: Callable[[], None]) -> None:
        try:
            while not self._stop.is_set():
                client()
        except odgm.Error as error:
            if not (self._stop.is_set() or error.retry or isinstance(error, odgm.OutcomeUnknown)):
                raise

    def _write(self, partition: Partition) -> None:
        collection = self._grid.collection(partition.kind.name)
        collection.transaction(then=partition.steps(partition.acknowledged + 1))
        partition.acknowledged += 1
        # A renewal for the previous cut can come during the load. It must not count as one for the next cut.
        if partition.may_lose_writes and (head := collection.get(partition.head)):
            partition.incarnation = head.incarnation

    def _maintain(self, dice: random.Random) -> None:
        if self._stop.wait(dice.uniform(0.02, 0.3)):
            return
        partition = dice.choice(self._model.partitions)
        is_snapshot = partition.kind.replication == "raft" and dice.random() < 0.8
        self._grid.admin(f"shards/{partition.path}", "snapshot" if is_snapshot else "compact")

    def _create_or_delete(self, dice: random.Random) -> None:
        if self._stop.wait(dice.uniform(0.05, 1.2)):
            return
        name = dice.choice(list(self._model.exists))
        existed = self._model.exists[name]
        self._model.exists[name] = None
        if existed:
            self._grid.delete_collection(name)
        else:
            kind = dice.choice(KINDS)
            description = {"partitions": 1, "replication": kind.replication, "storage": kind.storage}
            self._grid.admin(f"collections/{name}", "create", description)
        self._model.exists[name] = not existed
