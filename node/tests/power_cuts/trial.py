"""A series of power cuts on one set of disks. Every complete start is followed by a comparison with the model."""

import time
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial

import odgm
from nodes import DEADLINE

from . import checks
from .checks import Violation, eventually, require
from .host import BootId
from .load import Load
from .machines import Machine, configure, cut_power
from .model import KINDS, Model, Partition
from .schedule import Cut, Moment

ARMED_SECONDS = 0.8
"""If the armed flush has not come under load by then, the power is cut anyway."""
OUTAGE_SECONDS = 2
"""How long the cluster runs without a node that lost power early."""


@dataclass
class Coverage:
    """What a run has exercised."""

    cuts: Counter[Moment] = field(default_factory=Counter)
    cuts_at_armed_flush: Counter[Moment] = field(default_factory=Counter)
    transactions: Counter[str] = field(default_factory=Counter)
    """The acknowledged transactions of each collection."""
    unfinished_flushes: int = 0
    permitted_losses: int = 0
    late_incarnations: int = 0
    """The losses that a ready node first served under the old incarnation."""


class Trial:
    def __init__(
        self,
        machines: list[Machine],
        boot_id: BootId,
        coverage: Coverage,
        *,
        unsynced: Collection[str],
        excused: Collection[str],
    ) -> None:
        """The storage layers in `unsynced` get `sync: none`. The checks permit the losses of those in `excused`."""
        self._machines = machines
        self._boot_id = boot_id
        self._coverage = coverage
        self._excused = excused
        # Leaderless replicas that have each lost other writes merge to a state that no single transaction explains.
        kinds = [kind for kind in KINDS if not (kind.is_leaderless and unsynced and len(machines) > 1)]
        self._model = Model(kinds, excused)
        configure(machines, [kind.description(len(machines)) for kind in kinds], unsynced)

    def run_until(self, cut: Cut) -> None:
        """Starts the nodes, and returns when the power has failed."""
        if cut.moment is Moment.START:
            self._cut_start(cut)
        else:
            with self._start_and_check() as grid:
                self._cut_load(grid, cut)
        self._check_logs()

    def power_on(self, cut: Cut) -> None:
        """Mounts the disks after the cut, and checks them without starting the nodes."""
        self._boot_id.renew()
        for machine, survival in zip(self._machines, cut.survivals, strict=True):
            machine.disk.power_on(survival)
            self._coverage.unfinished_flushes += any(machine.data.glob("shards/*/data/*/undo"))
            checks.check_no_damage(machine)

    def finish(self) -> None:
        """Checks the recovery from the last cut."""
        self._start_and_check().close()
        self._check_logs()

    def _cut_start(self, cut: Cut) -> None:
        disk = self._machines[cut.trigger].disk
        disk.arm(cut.flushes)
        for machine in self._machines:
            machine.start()
        require(_wait(lambda: disk.is_cut() or self._are_ready(), DEADLINE), "the nodes did not become ready")
        self._cut_power(cut)

    def _cut_load(self, grid: odgm.Grid, cut: Cut) -> None:
        before = [partition.acknowledged for partition in self._model.partitions]
        trigger = self._machines[cut.trigger]
        powered = self._machines.copy()
        with Load(grid, self._model, cut.seed):
            time.sleep(cut.load_seconds)
            if cut.early is not None:
                cut_power([powered.pop(cut.early)])
                time.sleep(OUTAGE_SECONDS)
            trigger.disk.arm(cut.flushes, cut.after_file)
            if cut.moment is Moment.STOP:
                for machine in powered:
                    machine.begin_stop()
                has_ended = _wait(lambda: trigger.disk.is_cut() or trigger.exit_code() is not None, DEADLINE)
                require(has_ended, f"{trigger.name} did not stop")
            else:
                _wait(trigger.disk.is_cut, ARMED_SECONDS)
            for machine in powered:
                code = machine.exit_code()
                require(code is None or (code == 0 and cut.moment is Moment.STOP), f"{machine.name} exited with {code}")
            self._cut_power(cut)
        for partition, earlier in zip(self._model.partitions, before, strict=True):
            self._coverage.transactions[partition.kind.name] += partition.acknowledged - earlier

    def _cut_power(self, cut: Cut) -> None:
        self._coverage.cuts[cut.moment] += 1
        self._coverage.cuts_at_armed_flush[cut.moment] += self._machines[cut.trigger].disk.is_cut()
        cut_power(self._machines)

    def _are_ready(self) -> bool:
        for machine in self._machines:
            if (code := machine.exit_code()) is not None:
                raise Violation(f"{machine.name} exited with {code} at its start:\n{machine.log.read_text()[-2000:]}")
        return all(machine.is_ready() for machine in self._machines)

    def _start_and_check(self) -> odgm.Grid:
        for machine in self._machines:
            machine.start()
        require(_wait(self._are_ready, DEADLINE), "the nodes did not become ready")
        if len(self._machines) > 1:
            eventually(partial(checks.check_replicas_are_equal, self._machines[0]))
        grid = odgm.connect(self._machines[0].endpoint, timeout=DEADLINE)
        try:
            checks.check_collections(grid, self._model)
            for partition in self._model.partitions:
                self._check_partition(grid, partition)
        except BaseException:
            grid.close()
            raise
        return grid

    def _check_partition(self, grid: odgm.Grid, partition: Partition) -> None:
        recovered = eventually(partial(checks.read_consistent, grid.session, partition))
        checks.check_position(partition, recovered)
        # Each leaderless replica has its own incarnation, and any of them may reply.
        if len(self._machines) == 1 or not partition.kind.is_leaderless:
            checks.check_incarnation(grid.session, partition, recovered, is_alone=len(self._machines) == 1)
        if recovered.transaction < partition.acknowledged:
            self._coverage.permitted_losses += 1
            self._coverage.late_incarnations += recovered.incarnation == partition.incarnation
        partition.acknowledged = recovered.transaction
        partition.incarnation = recovered.incarnation

    def _check_logs(self) -> None:
        if not self._excused:
            for machine in self._machines:
                checks.check_no_repair(machine)


def _wait(condition: Callable[[], bool], seconds: float) -> bool:
    """Returns whether the condition came to hold in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True
