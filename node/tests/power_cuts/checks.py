"""Compares recovered nodes with the model. A check that fails raises `Violation`."""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

import odgm
import zenoh
from odgm import _decode

from .machines import Machine
from .model import Model, Partition

T = TypeVar("T")

SETTLING_SECONDS = 20
"""How long replicas may take to serve, to converge and to expire keys."""
REPAIR_MESSAGES = "earlier copy", "rebuilding a", "corrupt", "salvag", "is damaged"


class Violation(Exception):
    """A guarantee of odgm does not hold."""


def require(condition: object, violation: str) -> None:
    if not condition:
        raise Violation(violation)


def eventually(check: Callable[[], T]) -> T:
    """Repeats a check until it passes, and raises its last violation at the deadline."""
    deadline = time.monotonic() + SETTLING_SECONDS
    pause = 0.02
    while True:
        try:
            return check()
        except Violation:
            if time.monotonic() > deadline:
                raise
        time.sleep(pause)
        pause = min(2 * pause, 0.5)


def check_no_damage(machine: Machine) -> None:
    # Before this file exists, the directory is not a data directory yet.
    if (machine.data / "node.json").exists():
        doctor = machine.doctor()
        require(doctor.returncode == 0, f"odgm doctor failed on {machine.name}:\n{doctor.stdout}{doctor.stderr}")


def check_no_repair(machine: Machine) -> None:
    """A repair from other replicas would hide a loss on this node."""
    for line in machine.log.read_text(errors="replace").splitlines():
        require(not any(message in line for message in REPAIR_MESSAGES), f"{machine.name} logged: {line}")


def check_replicas_are_equal(machine: Machine) -> None:
    with machine.command("cluster", "check") as process:
        output, errors = process.communicate()
    require(process.returncode == 0, f"odgm cluster check failed:\n{output}{errors}")


def check_collections(grid: odgm.Grid, model: Model) -> None:
    """Checks the system shard, which is always synced, and records the outcome of unanswered requests."""
    names = {collection["name"] for collection in grid.admin("collections")}
    for name, expected in model.exists.items():
        exists = name in names
        require(expected in (None, exists), f"collection {name} {'has returned' if exists else 'is lost'}")
        if exists:
            require(grid.collection(name).count() == 0, f"collection {name} has objects that nobody wrote")
        model.exists[name] = exists


@dataclass(frozen=True)
class Recovered:
    """The position of a partition whose contents are consistent."""

    transaction: int
    incarnation: str


def read_consistent(session: zenoh.Session, partition: Partition) -> Recovered:
    """Checks that objects, expiry times, count, index and history are all as after one transaction."""
    path = partition.path
    objects = _query(session, f"odgm/{path}/*")
    items = {item.key: item for item in (_decode.item(sample, 2) for sample in objects.samples)}
    values = {key: item.value.decode(errors="replace") for key, item in items.items()}
    transaction = int(values.get(partition.head, 0))
    state = f"{path} at transaction {transaction}"

    expected = partition.values_after(transaction)
    require(partition.ephemeral not in values, f"{state} keeps an expired key")
    wrong = sorted(key for key in values | expected if values.get(key) != expected.get(key))
    require(not wrong, f"{state} has wrong values for {wrong}")

    documents = partition.documents_after(transaction)
    wrong = sorted(key for key, document in documents.items() if (items[key].expires is not None) != document.expires)
    require(not wrong, f"{state} has wrong expiry times for {wrong}")

    count = _query(session, f"odgm/{path}/*", "count=1").count
    require(count == len(values), f"{state} counts {count} objects, but has {len(values)}")

    indexed = _query(session, f"odgm/{path}/*", "index=tag", "ge=0", "keys=1").samples
    in_order = sorted(documents, key=lambda key: (documents[key].tag, key))
    require([_decode.item(sample, 2).key for sample in indexed] == in_order, f"{state} has a wrong index")

    if transaction:
        _check_history(session, partition, values, objects.revision)
    return Recovered(transaction, objects.incarnation)


def _check_history(session: zenoh.Session, partition: Partition, values: dict[str, str], revision: int) -> None:
    packs = _query(session, f"odgm/@ev/{partition.path}/**", "pack=1").samples
    events = [event for pack in packs for event in _decode.pack(pack, 1)]
    revisions = [event.revision for event in events]
    is_complete = events and revisions == list(range(revisions[0], revisions[-1] + 1)) and revisions[-1] >= revision
    require(is_complete, f"{partition.path} at revision {revision} has a gap in its history: {revisions}")
    last = {event.key: None if event.deleted else event.value.decode(errors="replace") for event in events}
    wrong = sorted(key for key, value in last.items() if key != partition.ephemeral and values.get(key) != value)
    require(not wrong, f"{partition.path} has a history that differs from the objects {wrong}")


def check_position(partition: Partition, recovered: Recovered) -> None:
    """At most one transaction was in flight at the cut."""
    state = f"{partition.path} has transaction {recovered.transaction}, and {partition.acknowledged} was acknowledged"
    require(recovered.transaction <= partition.acknowledged + 1, f"a transaction was never sent: {state}")
    require(partition.may_lose_writes or recovered.transaction >= partition.acknowledged, f"writes are lost: {state}")


def check_incarnation(session: zenoh.Session, partition: Partition, recovered: Recovered, is_alone: bool) -> None:
    """A partition that went back needs a new incarnation, and one that cannot lose writes keeps its own."""

    def check_is_renewed() -> None:
        incarnation = _query(session, f"odgm/{partition.path}/*", "count=1").incarnation
        loss = f"{partition.path} went back from transaction {partition.acknowledged} to {recovered.transaction}"
        require(incarnation != partition.incarnation, f"{loss}, but kept its incarnation")

    if recovered.transaction < partition.acknowledged and is_alone:
        check_is_renewed()
    elif recovered.transaction < partition.acknowledged:
        # A group of several replicas learns of its loss only after it has elected a leader.
        eventually(check_is_renewed)
    elif not partition.may_lose_writes:
        require(partition.incarnation in (None, recovered.incarnation), f"{partition.path} has a new incarnation")


@dataclass(frozen=True)
class _Replies:
    samples: list[zenoh.Sample]
    count: int
    revision: int
    incarnation: str


def _query(session: zenoh.Session, key: str, *parameters: str) -> _Replies:
    """Lists or replays one partition. The client package does not reveal the END, which has the incarnation."""
    selector = f"{key}?{';'.join([*parameters, 'end=1'])}"
    replies = list(session.get(selector, timeout=SETTLING_SECONDS, consolidation=zenoh.ConsolidationMode.NONE))
    errors = [reply.err.payload.to_string() for reply in replies if reply.err]
    require(len(errors) == 1 and '"END"' in errors[0], f"{selector} got no complete reply: {errors}")
    end = json.loads(errors[0])
    return _Replies([reply.ok for reply in replies if reply.ok], end["count"], end["revision"], end["incarnation"])
