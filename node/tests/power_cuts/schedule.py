"""Chooses when the power fails and what survives. A seed repeats these choices, but not the timing of the nodes."""

import enum
import random
from collections.abc import Iterator
from dataclasses import dataclass

from .disk import Survival


class Moment(enum.Enum):
    """The phase in which the power fails. Some moments begin with the creation of a file."""

    START = "start"
    STOP = "stop"
    LOAD = "load"
    FLUSH = "table flush"
    CHECKPOINT = "checkpoint"
    SEGMENT = "segment change"


ROUND = {Moment.START: 3, Moment.STOP: 2, Moment.LOAD: 2, Moment.FLUSH: 3, Moment.CHECKPOINT: 1, Moment.SEGMENT: 1}
"""How often each moment occurs in a round, so that even a short run has all of them."""
FILES = {Moment.FLUSH: ["undo"], Moment.CHECKPOINT: ["checkpoint", ".partial"], Moment.SEGMENT: [".log", ".spare"]}
"""Parts of the names of the files that begin a moment."""
SURVIVALS = [(4096, 0), (4096, 50), (4096, 90), (512, 50), (512, 90), (512, 99)]
"""The size of the pieces of the write cache, and the percentage that survives."""
FIRST_START_FLUSHES = 1024
RESTART_FLUSHES = 128
"""Upper bounds for a cut in a start. The choice is log-uniform, because the recovery comes first."""


@dataclass(frozen=True)
class Cut:
    moment: Moment
    after_file: str
    flushes: int
    """The power fails at this cache flush, counted from the beginning of the moment."""
    load_seconds: float
    """How long the load runs before the cut is armed."""
    trigger: int
    """The node whose disk counts the flushes."""
    early: int | None
    """A node that loses power before the others, so that it must catch up afterwards."""
    survivals: list[Survival]
    seed: int

    def __str__(self) -> str:
        file = f" after a file *{self.after_file}*" if self.after_file else ""
        early = "" if self.early is None else f", node {self.early} earlier"
        survivals = ", ".join(f"{it.percent}% of {it.unit_bytes} B pieces" for it in self.survivals)
        return f"{self.moment.value}, cache flush {self.flushes}{file} on node {self.trigger}{early}; kept {survivals}"


def cuts(dice: random.Random, nodes: int) -> Iterator[Cut]:
    """Returns an endless series of cuts for nodes whose disks are empty."""
    while dice.random() < 0.5:
        yield _choose(dice, nodes, Moment.START, FIRST_START_FLUSHES)
    while True:
        for moment in dice.sample(list(ROUND), sum(ROUND.values()), counts=list(ROUND.values())):
            yield _choose(dice, nodes, moment, RESTART_FLUSHES)


def _choose(dice: random.Random, nodes: int, moment: Moment, start_flushes: int) -> Cut:
    if moment in FILES:
        flushes = dice.randint(1, 16)
    elif moment is Moment.START:
        flushes = int(start_flushes ** dice.random())
    else:
        flushes = dice.randint(1, 100)
    trigger, *others = dice.sample(range(nodes), nodes)
    return Cut(
        moment=moment,
        after_file=dice.choice(FILES.get(moment, [""])),
        flushes=flushes,
        load_seconds=dice.uniform(0.1, 0.6),
        trigger=trigger,
        early=others[0] if others and moment is not Moment.START and dice.random() < 0.3 else None,
        survivals=[Survival(*dice.choice(SURVIVALS), seed=dice.randrange(1 << 31)) for _ in range(nodes)],
        seed=dice.randrange(1 << 31),
    )
