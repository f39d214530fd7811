"""Measures what a node with little memory writes to its disk while it stores much more data than fits in memory.

The node runs in a cgroup, and stores random values of 8 KiB under random ids. Bytes are `write_bytes` of
proc_pid_io(5), without the journal of the file system, until the node has finished its flushes and merges.
Needs root, eclipse-zenoh, and a TMPDIR on the disk to measure.
"""
import argparse
import contextlib
import os
import pathlib
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator

from wear import SETTLING_SECONDS, field, node, written

sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / "python/src"))
import odgm

MIB = 1 << 20
VALUE_BYTES = 8192
BATCH = MIB // VALUE_BYTES
# The probes of an idle node write less than this during SETTLING_SECONDS.
IDLE_BYTES = 256 << 10


@contextlib.contextmanager
def memory_cgroup(limit: int) -> Iterator[pathlib.Path]:
    """Creates a cgroup of version 1 or 2 with a memory limit in bytes, and without swap."""
    root = pathlib.Path("/sys/fs/cgroup")
    if (root / "memory").is_dir():
        root, limit_file, swap_file = root / "memory", "memory.limit_in_bytes", "memory.swappiness"
    else:
        limit_file, swap_file = "memory.max", "memory.swap.max"
    group = root / f"odgm-wear-{os.getpid()}"
    with contextlib.ExitStack() as cleanup:
        try:
            group.mkdir()
            cleanup.callback(group.rmdir)
            (group / limit_file).write_text(str(limit))
            if (group / swap_file).exists():
                (group / swap_file).write_text("0")
        except OSError as error:
            sys.exit(f"failed to create a cgroup with a memory limit, which needs root: {error}")
        yield group


def settle(process: pathlib.Path) -> float:
    """Waits until the node has stopped writing, and returns the monotonic time of its last writes."""
    total, active = written(process), time.monotonic()
    while time.monotonic() - active < SETTLING_SECONDS:
        time.sleep(0.5)
        if written(process) - total > IDLE_BYTES:
            total, active = written(process), time.monotonic()
    return active


def measure(arguments: argparse.Namespace, directory: str, group: pathlib.Path) -> Iterator[tuple[str, float]]:
    # The node sizes its buffers by the limit, so it must be in the cgroup from its start.
    launcher = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
    with node(arguments.program, directory, launcher) as (process, endpoint):
        with odgm.connect(endpoint, timeout=120, attempt_timeout=30) as grid:
            values = grid.create_collection("wear", replication=arguments.kind, partitions=arguments.partitions)
            before, started = written(process), time.monotonic()
            anonymous_kib = 0
            for _ in range(arguments.mebibytes):
                values.put_many({uuid.uuid4().hex: os.urandom(VALUE_BYTES) for _ in range(BATCH)})
                anonymous_kib = max(anonymous_kib, field(process / "status", "RssAnon"))
            stored = time.monotonic()
        settled = settle(process)
        yield "bytes written per byte stored", (written(process) - before) / arguments.mebibytes / MIB
        yield "stored, MiB per second", arguments.mebibytes / (stored - started)
        yield "last flush or merge, seconds after the last put", settled - stored
        yield "peak memory, MiB", field(process / "status", "VmHWM") / 1024
        yield "peak anonymous memory after a batch, MiB", anonymous_kib / 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="a build of odgm")
    parser.add_argument("--mebibytes", type=int, default=2048, help="the total size of the values")
    parser.add_argument("--kind", choices=["raft", "mst", "eventual", "none"], default="raft")
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--memory", type=int, default=256, help="the limit of the cgroup in MiB")
    arguments = parser.parse_args()
    if arguments.mebibytes < 1:
        parser.error("--mebibytes must be at least 1")
    with tempfile.TemporaryDirectory() as data, memory_cgroup(arguments.memory * MIB) as group:
        for what, figure in measure(arguments, data, group):
            print(f"{arguments.program}: {what}: {figure:.2f}", flush=True)


if __name__ == "__main__":
    main()
