"""The machine of a leader loses its cable, while plain zenoh clients use the other nodes."""

import contextlib
import os
import socket
import struct
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from machines import OTHER_HOST, THIS_HOST, other_machine, unplugged
from nodes import Node, prepare_cluster, running, until
from stock import SETUPS, await_put, configure, connect, let_first_serve

pytestmark = [pytest.mark.own_network, pytest.mark.needs("root", "nsenter", "openssl")]
# The earliest expiry of a connection between client ports, in seconds. A socket lingers for even longer.
LEASE = 7.5


@pytest.fixture(scope="module")
def machine() -> Iterator[list[str]]:
    with other_machine() as machine:
        yield machine


def spread(nodes: list[Node], machine: list[str]) -> None:
    """Moves the first node to the other machine. Each node dials the earlier ones, as the chart's pods do."""
    nodes[0].launcher = machine
    for number, node in enumerate(nodes):
        host = OTHER_HOST if node.launcher else THIS_HOST
        node.endpoint = f"tcp/{host}:{node.port}"
        node.peer = node.peer.replace("127.0.0.1", host)
        node.url = node.url.replace("127.0.0.1", host)
        node.config["http"]["listen"] = node.url.removeprefix("http://")
        node.config["cluster"] |= {"listen": [node.peer], "peers": [other.peer for other in nodes[:number]]}


@pytest.mark.parametrize(("mode", "protocol"), SETUPS)
def test_clients_of_the_other_nodes_do_not_wait_for_its_sockets(machine, tmp_path, mode, protocol):
    nodes = prepare_cluster(tmp_path, {"name": "default", "partitions": 1, "replicas": 3})
    spread(nodes, machine)
    transport = configure(nodes, tmp_path, mode, protocol)
    with (
        running(nodes),
        connect(nodes[1].endpoint, transport=transport) as first,
        connect(nodes[2].endpoint, transport=transport) as second,
    ):
        let_first_serve(first)
        await_put(second)
        with unplugged(machine):
            lost = time.monotonic()
            await_put(first)
            await_put(second)
            outage = time.monotonic() - lost
            print(f"{mode} over {protocol}: served after {outage:.1f} s")
            assert outage < LEASE
        with connect(nodes[0].endpoint, transport=transport) as returned:
            await_put(returned)


def lingering_threads(node: Node) -> set[str]:
    found = set()
    for thread in Path(f"/proc/{node.pid}/task").iterdir():
        with contextlib.suppress(OSError):
            if "sk_stream_wait_close" in (thread / "stack").read_text():
                found.add(thread.name)
    return found


def test_no_thread_of_the_other_nodes_waits_for_its_sockets(machine, tmp_path):
    """Such a thread also stalls the task that it would have run next, such as the reader of a healthy connection."""
    nodes = prepare_cluster(tmp_path, {"name": "default", "partitions": 1, "replicas": 3})
    spread(nodes, machine)
    configure(nodes, tmp_path, "peer", "tcp")
    seen = set()

    def have_lost_it() -> bool:
        connections = subprocess.check_output(["ss", "-Htn", "state", "established", "dst", OTHER_HOST])
        seen.update(*map(lingering_threads, nodes[1:]))
        return not connections

    with running(nodes), unplugged(machine):
        until(have_lost_it)
    assert not seen


def test_zenoh_lingers_on_its_sockets(node):
    """Once this fails for the zenoh of the node, delete workarounds/linger.rs."""
    lingers = []
    with connect(node.endpoint):
        for descriptor in os.listdir("/proc/self/fd"):
            with contextlib.suppress(OSError):
                if os.readlink(f"/proc/self/fd/{descriptor}").startswith("socket:"):
                    with socket.socket(fileno=os.dup(int(descriptor))) as copy:
                        lingers.append(struct.unpack("ii", copy.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, 8)))
    assert (1, 10) in lingers
