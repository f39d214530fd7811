"""series.py PROGRAM: measures the disk space of a day of samples, and the time to read one key's hour.

One node gets a day of 20 keys at 1 Hz, and another a tenth of that. Needs `eclipse-zenoh` for Python.
"""

import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime

os.environ["ODGM"] = sys.argv[1]
sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[1] / "python" / name) for name in ("tests", "src")]

import odgm
import zenoh
from nodes import Node, running, until

KEYS, BYTES, DAY = 20, 100, 86400
END = int(time.time())


def load(node: Node, seconds: int) -> odgm.Grid:
    grid = odgm.connect(node.endpoint, timeout=60)
    series = grid.create_collection("battery", capture={"keys": "fleet/*/battery", "series": "30d"})
    clock, block, sent = grid.session.new_timestamp().get_id(), zenoh.CongestionControl.BLOCK, 0

    def is_stored() -> bool:
        return series.count("**") == sent

    for second in range(END - seconds, END):
        stamp = zenoh.Timestamp(datetime.fromtimestamp(second, UTC), clock)
        for key in range(KEYS):
            grid.session.put(f"fleet/robot{key}/battery", os.urandom(BYTES), timestamp=stamp, congestion_control=block)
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


def print_size(moment: str, directory: pathlib.Path) -> None:
    # A checkpoint shares files with the data, and du counts them once. It also fails on files that vanish.
    listed = subprocess.run(["du", "-m", "--max-depth=2", "."], cwd=directory, capture_output=True, text=True, check=False)
    ratio = (int(listed.stdout.split()[-2]) << 20) / (DAY * KEYS * BYTES)
    print(f"{moment}: {ratio:.2f} times the payloads, in MiB:\n{listed.stdout}", flush=True)


with tempfile.TemporaryDirectory() as directory, running([Node(pathlib.Path(directory), it) for it in "ab"]) as nodes:
    grids = load(nodes[0], DAY), load(nodes[1], DAY // 10)
    rounds = [[read_hour(grid) for grid in grids] for _ in range(21)]
    day, tenth = (statistics.median(times) * 1000 for times in zip(*rounds, strict=True))
    print(f"an hour of one key: {day:.1f} ms in the day, {tenth:.1f} ms in a tenth")
    print_size("after the load", nodes[0].directory)
    time.sleep(60)
    print_size("a minute later", nodes[0].directory)
