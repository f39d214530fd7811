"""idle.py PROGRAM PARTITIONS [--secured]: measures what the partitions of an empty collection cost on three nodes.

`--secured` adds TLS and logins. Needs `openssl`, and `psutil` and `eclipse-zenoh` for Python.
"""

import os
import pathlib
import subprocess
import sys
import tempfile
import time

os.environ["ODGM"] = sys.argv[1]
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/support"))

import psutil
from nodes import PROGRAM, Node, prepare_cluster, running
from stock import PASSWORD, configure

PARTITIONS = int(sys.argv[2])
SETTLING_SECONDS = 20
IDLE_SECONDS = 30
login: list[str] = []


def usage() -> list[float]:
    """Returns the nodes' CPU milliseconds, KiB of memory, threads and open files, divided by the partitions."""
    each = [
        (sum(it.cpu_times()[:2]) * 1000, it.memory_info().rss / 1024, it.num_threads(), it.num_fds())
        for it in psutil.Process().children()
    ]
    return [sum(column) / PARTITIONS for column in zip(*each, strict=True)]


def run(node: Node, *arguments: str) -> None:
    command = [str(PROGRAM), "--connect", node.endpoint, "--timeout", "5m", *login, *arguments]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


with tempfile.TemporaryDirectory() as directory:
    nodes = prepare_cluster(pathlib.Path(directory))
    if sys.argv[3:] == ["--secured"]:
        configure(nodes, pathlib.Path(directory), "peer", "tls")
        (password := pathlib.Path(directory, "password")).write_text(PASSWORD)
        login += ["--user", "admin", "--password-file", str(password), "--cacert", f"{directory}/ca.pem"]
    with running(nodes):
        empty, started = usage(), time.monotonic()
        run(nodes[0], "collection", "create", "idle", "--partitions", str(PARTITIONS))
        run(nodes[0], "list", "idle")
        print(f"served after {time.monotonic() - started:.1f} s, for {usage()[0] - empty[0]:.0f} ms of CPU each")
        time.sleep(SETTLING_SECONDS)
        before = usage()
        time.sleep(IDLE_SECONDS)
        _, memory, threads, files = (now - then for now, then in zip(usage(), empty, strict=True))
        cpu = (usage()[0] - before[0]) / IDLE_SECONDS
        print(f"each: {cpu:.3f} ms/s of CPU, {memory:.0f} KiB, {threads:.2f} threads, {files:.0f} files")
    started = time.monotonic()
    with running(nodes):
        run(nodes[0], "list", "idle")
        print(f"served {time.monotonic() - started:.1f} s after a kill of all nodes")
        started = time.monotonic()
        nodes[0].stop()
        print(f"one node stopped in {time.monotonic() - started:.1f} s")
