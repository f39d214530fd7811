"""series.py PROGRAM [SAMPLES]: measures the disk space and the writes of a series, and the time to read one key's hour.

One node captures 20 keys at 1 Hz, by default for a day, and another a tenth of a day. Needs Linux, `eclipse-zenoh` for
Python, and a TMPDIR on a disk.
"""

import os
import pathlib
import random
import statistics
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime

os.environ["ODGM"] = sys.argv[1]
sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[1] / name) for name in ("tests/support", "python/src")]

import odgm
import zenoh
from nodes import Node, running, until

KEYS, BYTES, DAY = 20, 100, 86400
END = int(time.time())
SECONDS = int(sys.argv[2]) // KEYS if sys.argv[2:] else DAY
if not 7200 <= SECONDS <= 29 * DAY:
    sys.exit(f"SAMPLES must be from {7200 * KEYS} to {29 * DAY * KEYS}")


def load(node: Node, seconds: int) -> odgm.Grid:
    grid = odgm.connect(node.endpoint, timeout=60)
    series = grid.create_collection("battery", capture={"keys": "fleet/*/battery", "series": "30d"})
    clock, block, sent = grid.session.new_timestamp().get_id(), zenoh.CongestionControl.BLOCK, 0
    puts = [grid.session.declare_publisher(f"fleet/robot{key}/battery", congestion_control=block).put for key in range(KEYS)]

    def is_stored() -> bool:
        return series.count("**") == sent

    for second in range(END - seconds, END):
        stamp = zenoh.Timestamp(datetime.fromtimestamp(second, UTC), clock)
        for put in puts:
            put(random.randbytes(BYTES), timestamp=stamp)
        sent += KEYS
        if second % 2000 == 0:
            until(is_stored)
    until(is_stored)
    return grid


def read_hour(grid: odgm.Grid) -> float:
    first, last = (datetime.fromtimestamp(END - age, UTC).strftime("%FT%TZ") for age in (7200, 3600))
    started = time.perf_counter()
    assert sum(bool(reply.ok) for reply in grid.session.get(f"fleet/robot7/battery?_time=[{first}..{last}[")) == 3600
    return time.perf_counter() - started


def print_size(moment: str, node: Node) -> None:
    # A checkpoint shares files with the data, and du counts them once. It also fails on files that vanish.
    listed = subprocess.run(["du", "-m", "--max-depth=2", "."], cwd=node.directory, capture_output=True, text=True, check=False)
    counters = dict(line.split(": ") for line in pathlib.Path(f"/proc/{node.pid}/io").read_text().splitlines())
    payloads = SECONDS * KEYS * BYTES
    print(f"{moment}: wrote {counters['write_bytes']} bytes, {int(counters['write_bytes']) / payloads:.2f} per byte")
    print(f"{(int(listed.stdout.split()[-2]) << 20) / payloads:.2f} times the payloads, in MiB:\n{listed.stdout}", flush=True)


with tempfile.TemporaryDirectory() as directory, running([Node(pathlib.Path(directory), it) for it in "ab"]) as nodes:
    grids = load(nodes[0], SECONDS), load(nodes[1], DAY // 10)
    rounds = [[read_hour(grid) for grid in grids] for _ in range(21)]
    whole, tenth = (statistics.median(times) * 1000 for times in zip(*rounds, strict=True))
    print(f"an hour of one key: {whole:.1f} ms in {SECONDS * KEYS} samples, {tenth:.1f} ms in a tenth of a day")
    print_size("after the load", nodes[0])
    time.sleep(60)
    print_size("a minute later", nodes[0])
