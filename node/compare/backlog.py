"""backlog.py PROGRAM...: measures what a robot spends on each sample that its mirror sends after an outage.

The programs take turns. Needs Linux, and `eclipse-zenoh` for Python.
"""

import contextlib
import os
import pathlib
import random
import statistics
import sys
import tempfile
import time

sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[1] / name) for name in ("tests/support", "python/src")]

import odgm
import zenoh
from nodes import Node, Proxy, running, until

KEYS, SAMPLES, BYTES, BURST, ROUNDS = 10, 100_000, 100, 5000, 3
COLLECTION = {"name": "telemetry", "partitions": 1, "capture": [{"keys": "telemetry/*", "series": "1d"}]}


def usage(robot: Node, link: Proxy) -> tuple[float, float, float]:
    """Returns the bytes on the link, the microseconds of processor time, and the bytes written to the disk."""
    process = pathlib.Path(f"/proc/{robot.pid}")
    ticks = sum(map(int, (process / "stat").read_text().rsplit(")", 1)[1].split()[11:13]))
    written = int((process / "io").read_text().split("\nwrite_bytes:")[1].split()[0])
    return link.request_bytes + link.reply_bytes, ticks * 1e6 / os.sysconf("SC_CLK_TCK"), written


def record(onboard: odgm.Grid) -> None:
    local = onboard.collection("telemetry")
    for number in range(1, SAMPLES + 1):
        key = f"telemetry/r7:{number % KEYS}"
        onboard.session.put(key, random.randbytes(BYTES), congestion_control=zenoh.CongestionControl.BLOCK)
        while number % BURST == 0 and local.count("**") < number:
            time.sleep(0.05)


def measure(program: str) -> list[float]:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        site, robot = (Node(pathlib.Path(directory), name) for name in ("site", "robot"))
        for node in site, robot:
            node.program, node.config["collections"] = pathlib.Path(program).resolve(), [COLLECTION]
        stack.enter_context(running([site]))
        link = stack.enter_context(contextlib.closing(Proxy(site)))
        robot.config["mirror"] = [{"collection": "telemetry", "objects": "r7:", "connect": [link.endpoint]}]
        stack.enter_context(running([robot]))
        onboard, central = (stack.enter_context(odgm.connect(it.endpoint, timeout=60)) for it in (robot, site))
        until(lambda: onboard.synced("telemetry", wait=1))
        with link.cut():
            record(onboard)
            before = usage(robot, link)
        copy = central.collection("telemetry")
        while copy.count("**") < SAMPLES:
            time.sleep(0.2)
        return [(after - first) / SAMPLES for after, first in zip(usage(robot, link), before, strict=True)]


def main() -> None:
    programs = sys.argv[1:]
    rounds = [[measure(program) for program in programs] for _ in range(ROUNDS)]
    for program, results in zip(programs, zip(*rounds, strict=True), strict=True):
        link, processor, disk = map(statistics.median, zip(*results, strict=True))
        print(f"{program}: {link:.0f} B on the link, {processor:.0f} µs, {disk:.1f} B written")


if __name__ == "__main__":
    main()
