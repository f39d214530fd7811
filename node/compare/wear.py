"""Measures what one node writes to its disk, and how long it takes to restart after SIGKILL.

wear.py PROGRAM...

Each PROGRAM is a build of odgm. Bytes are `write_bytes` of proc_pid_io(5), without the journal of the file system.
Needs eclipse-zenoh, and a TMPDIR on the disk to measure. `wear_steady.py` measures a node with little memory.
"""
import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence

from peers import free_ports, is_ready, until

sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / "python/src"))
import odgm

# Longer than a node waits before it flushes an idle buffer.
SETTLING_SECONDS = 35
IDLE_SECONDS = 20
PUTS, VALUE_BYTES, BATCH = 100_000, 1024, 100
SMALL_PUTS = 200


@contextlib.contextmanager
def node(program: str, directory: str, launcher: Sequence[str] = ()) -> Iterator[tuple[pathlib.Path, str]]:
    """Returns the directory in /proc and the endpoint of a ready node. `launcher` must exec its arguments."""
    client, peer, http = ports = free_ports()[0]
    settings = [f"zenoh.listen=tcp/127.0.0.1:{client}", f"cluster.listen=tcp/127.0.0.1:{peer}",
                f"http.listen=127.0.0.1:{http}", f"node.data_dir={directory}"]
    command = [*launcher, program, "start", *(f"--set={it}" for it in settings)]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as child:
        try:
            until("the node is not ready", lambda: is_ready([ports]))
            yield pathlib.Path(f"/proc/{child.pid}"), f"tcp/127.0.0.1:{client}"
        finally:
            child.kill()


def field(file: pathlib.Path, name: str) -> int:
    return int(file.read_text().split(f"\n{name}:")[1].split()[0])


def written(process: pathlib.Path) -> int:
    return field(process / "io", "write_bytes")


def wakeups(process: pathlib.Path) -> dict[pathlib.Path, int]:
    return {thread: field(thread, "voluntary_ctxt_switches") for thread in process.glob("task/*/status")}


def load(endpoint: str) -> None:
    with odgm.connect(endpoint) as grid:
        for first in range(0, PUTS, BATCH):
            values = {f"{number * 7919 % PUTS}": os.urandom(VALUE_BYTES) for number in range(first, first + BATCH)}
            grid.collection("default").put_many(values)


def measure(program: str, directory: str) -> Iterator[tuple[str, float]]:
    with node(program, directory) as (process, endpoint):
        time.sleep(SETTLING_SECONDS)
        before, woken = written(process), wakeups(process)
        time.sleep(IDLE_SECONDS)
        yield "empty, MiB", sum(file.stat().st_blocks for file in pathlib.Path(directory).rglob("*")) / 2048
        yield "idle, MB per hour", (written(process) - before) * 3600 / IDLE_SECONDS / 1e6
        switches = sum(count - woken.get(thread, 0) for thread, count in wakeups(process).items())
        yield "idle, wake-ups per second", switches / IDLE_SECONDS
        for kind in "raft", "eventual":
            subprocess.run([program, "collection", "create", kind, "--replication", kind], check=True,
                           env=os.environ | {"ODGM_CONNECT": endpoint}, stdout=subprocess.DEVNULL)
            with odgm.connect(endpoint) as grid:
                before = written(process)
                for _ in range(SMALL_PUTS):
                    grid.collection(kind).put("battery", os.urandom(100))
                    time.sleep(0.05)
            yield f"{kind}, bytes per lone put of 100 B", (written(process) - before) / SMALL_PUTS
        before = written(process)
        load(endpoint)
        time.sleep(SETTLING_SECONDS)
        yield "bytes written per byte stored", (written(process) - before) / PUTS / VALUE_BYTES
        load(endpoint)
        yield "peak memory, MiB", field(process / "status", "VmHWM") / 1024
    killed = time.monotonic()
    with node(program, directory):
        yield "restart, seconds", time.monotonic() - killed


if __name__ == "__main__":
    for build in sys.argv[1:]:
        with tempfile.TemporaryDirectory() as data:
            for what, figure in measure(build, data):
                print(f"{build}: {what}: {figure:.2f}", flush=True)
