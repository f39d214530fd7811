"""sync.py PROGRAM...: measures what a changed field costs on the link, and what 300 idle robots cost their site.

Each robot is a `sync` entry with its own connection. Several programs run at the same time, so that they share the same
conditions. Needs Linux, and `eclipse-zenoh` for Python.
"""

import contextlib
import os
import pathlib
import random
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[1] / name) for name in ("tests/support", "python/src")]

import odgm
from nodes import Node, Proxy, running, until

ROBOTS, CHANGES, IDLE_SECONDS = 300, 7, 120
ALL_IDLE = threading.Barrier(len(sys.argv[1:]), timeout=900)


def node_of(program: str, directory: str, name: str, link: Proxy | None = None, robots: int = 0) -> Node:
    node = Node(pathlib.Path(directory), name)
    node.program = pathlib.Path(program).resolve()
    node.config["collections"] = [{"name": "twins", "partitions": 1 if link else 4}]
    if link:
        sync = {"collection": "twins", "connect": [link.endpoint]}
        node.config["sync"] = [{**sync, "objects": f"{name}{number}:"} for number in range(robots)]
    return node


def traffic(link: Proxy) -> int:
    return int(link.request_bytes + link.reply_bytes)


def processor_seconds(node: Node) -> float:
    fields = pathlib.Path(f"/proc/{node.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def change_field(link: Proxy, source: odgm.Collection, target: odgm.Collection, document: dict[str, str]) -> int:
    """Returns all traffic until 4 s after the change has arrived."""
    before = traffic(link)
    document[random.choice(list(document))] = random.randbytes(random.randint(4, 12)).hex()
    source.put("one0:state", document)
    until(lambda: (item := target.get("one0:state")) and item.json() == document)
    time.sleep(4)
    return traffic(link) - before


def measure(program: str) -> None:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        [site] = stack.enter_context(running([node_of(program, directory, "site")]))
        link = stack.enter_context(contextlib.closing(Proxy(site)))
        twins = stack.enter_context(odgm.connect(site.endpoint, timeout=60)).collection("twins")
        with running([robot := node_of(program, directory, "one", link, 1)]), odgm.connect(robot.endpoint) as onboard:
            local = onboard.collection("twins")
            document = {f"field{number:03}": random.randbytes(8).hex() for number in range(320)}
            change_field(link, twins, local, document)
            for name, source, target in ("site", twins, local), ("robot", local, twins):
                cost = statistics.median(change_field(link, source, target, document) for _ in range(CHANGES))
                print(f"{program}: a field of 10 kB that the {name} changes: {cost:.0f} bytes", flush=True)
        twins.put_many({f"robot{number}:state": 1 for number in range(ROBOTS)})
        [fleet] = stack.enter_context(running([node_of(program, directory, "robot", link, ROBOTS)]))
        copies = stack.enter_context(odgm.connect(fleet.endpoint, timeout=60)).collection("twins")
        while copies.count("*") < ROBOTS:
            time.sleep(1)
        ALL_IDLE.wait()
        time.sleep(30)
        seconds, sent = processor_seconds(site), traffic(link)
        time.sleep(IDLE_SECONDS)
        share, each = (processor_seconds(site) - seconds) / IDLE_SECONDS, (traffic(link) - sent) / ROBOTS
        print(f"{program}: {ROBOTS} idle robots: {share:.1%} of a core, each {each * 60 / IDLE_SECONDS:.0f} bytes a minute")


with ThreadPoolExecutor() as pool:
    list(pool.map(measure, sys.argv[1:]))
