"""Cuts the power of real nodes again and again, and checks what they recover.

Run it with `.ci/run power_cuts`, and pass arguments in ODGM_POWER_CUTS. The variable ODGM names the program.
The exit code is 0 if no violation was found, 1 if one was found, and 2 if the test could not run.
"""

import argparse
import contextlib
import random
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

import odgm
from nodes import PROGRAM, release_ports

from . import host, schedule
from .checks import Violation, require
from .disk import MKFS, UnmountableError, compile_server, new_disk
from .machines import Machine, cut_power
from .trial import Coverage, Trial


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="power_cuts", description=__doc__)
    parser.add_argument("--cuts", type=positive, default=20, help="the number of power cuts")
    parser.add_argument("--cuts-per-disk", type=positive, default=25, help="start on empty disks after this many cuts")
    parser.add_argument("--file-system", choices=MKFS, default="ext4")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="chooses the cuts; random by default")
    parser.add_argument("--unsynced", nargs="+", choices=["log", "data"], default=[], help="layers with `sync: none`")
    parser.add_argument("--expect-no-loss", action="store_true", help="with --unsynced, shows that the test can fail")
    return parser.parse_args()


class Run:
    def __init__(self, arguments: argparse.Namespace, directory: Path) -> None:
        self._arguments = arguments
        self._directory = directory
        self._server = compile_server(directory)
        self._boot_id = host.BootId(directory / "boot_id")
        self._dice = random.Random(arguments.seed)
        self._coverage = Coverage()
        self._started = time.monotonic()

    def complete(self) -> None:
        total, per_disk = self._arguments.cuts, self._arguments.cuts_per_disk
        while (done := self._coverage.cuts.total()) < total:
            self._run_trial(range(done + 1, min(done + per_disk, total) + 1))
        for name, count in self._coverage.transactions.items():
            require(count, f"collection {name} acknowledged no write, so nothing was tested")
        self._report()

    def _run_trial(self, numbers: range) -> None:
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(release_ports)
            machines = []
            for node in range(self._arguments.nodes):
                disk = new_disk(self._server, self._directory / f"odgm-{node}/disk", self._arguments.file_system)
                machines.append(Machine(cleanup.enter_context(disk)))
            cleanup.callback(cut_power, machines)
            unsynced = self._arguments.unsynced
            excused = [] if self._arguments.expect_no_loss else unsynced
            trial = Trial(machines, self._boot_id, self._coverage, unsynced=unsynced, excused=excused)
            try:
                for number, cut in zip(numbers, schedule.cuts(self._dice, len(machines)), strict=False):
                    trial.run_until(cut)
                    print(f"{time.monotonic() - self._started:6.1f} s  cut {number}: {cut}", flush=True)
                    trial.power_on(cut)
                trial.finish()
            except UnmountableError as error:
                # No node has run since the cut. A machine that can mount nothing fails at the next disk.
                print(f"continuing on new disks: {error}", flush=True)
            except (Violation, odgm.Error):
                # The disks exist only in memory.
                cut_power(machines)
                for machine in machines:
                    if machine.data.exists():
                        host.run("cp", "--archive", "--sparse=always", machine.data, machine.directory / "data")
                raise

    def _report(self) -> None:
        coverage = self._coverage
        print(f"no violation in {coverage.cuts.total()} cuts and {time.monotonic() - self._started:.0f} s")
        for moment, count in coverage.cuts.most_common():
            print(f"  {moment.value}: {count} cuts, {coverage.cuts_at_armed_flush[moment]} at the chosen cache flush")
        print(f"  disks with an unfinished table flush: {coverage.unfinished_flushes}")
        print(f"  acknowledged transactions: {dict(coverage.transactions)}")
        if self._arguments.unsynced:
            print(f"  partitions that lost unsynced writes: {coverage.permitted_losses}")
            print(f"  of these, first served under the old incarnation: {coverage.late_incarnations}")


def main() -> int:
    arguments = parse_arguments()
    print(f"power cuts of {PROGRAM}: {vars(arguments)}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        host.isolate()
        if not PROGRAM.is_file():
            raise host.HostError(f"{PROGRAM} does not exist; run `.ci/run build`, or set ODGM")
        directory = Path(tempfile.mkdtemp(prefix="odgm-power-cuts-"))
        print(f"after a failure, the logs and the data remain in {directory}", flush=True)
        Run(arguments, directory).complete()
    except host.HostError as error:
        print(f"the power cut test cannot run: {error}", file=sys.stderr)
        return 2
    except (Violation, odgm.Error) as error:
        print(f"violation with seed {arguments.seed}: {type(error).__name__}: {error}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
