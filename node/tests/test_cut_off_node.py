"""Clients of a node that reaches no other node."""

import contextlib
import subprocess

import odgm
import pytest
from nodes import DEADLINE, PROGRAM, Proxy, prepare_cluster, running, until
from stock import await_put, connect, let_first_serve, succeeds


class ClusterPort:
    def __init__(self, node):
        self.port = int(node.peer.rsplit(":", 1)[1])


@contextlib.contextmanager
def cluster(directory, without_majority):
    """Yields the nodes, and a context manager that cuts the last one off."""
    *others, last = nodes = prepare_cluster(directory, {"name": "default", "partitions": 1, "replicas": 3})
    wires = [Proxy(port) for port in [*others, *map(ClusterPort, others)]]
    for node, other in others, reversed(others):
        node.config["zenoh"]["connect"], node.config["cluster"]["peers"] = [other.endpoint], [other.peer]
    last.config["zenoh"]["connect"] = [wire.endpoint for wire in wires[:2]]
    last.config["cluster"]["peers"] = [wire.endpoint for wire in wires[2:]]
    for node in nodes:
        node.config["zenoh"] |= {"without_majority": without_majority, "config": {"scouting/gossip/enabled": False}}

    @contextlib.contextmanager
    def cut():
        with wires[0].cut(), wires[1].cut(), wires[2].cut(), wires[3].cut():
            yield

    with contextlib.ExitStack() as stack, running(nodes):
        for wire in wires:
            stack.callback(wire.close)
        with connect(nodes[0].endpoint) as session:
            let_first_serve(session)
        yield nodes, cut


def test_a_closed_node_turns_clients_away_but_shows_its_status_and_returns(tmp_path):
    with cluster(tmp_path, "close") as ((first, _, last), cut), connect(last.endpoint, first.endpoint) as client:
        with cut():
            await_put(client)
            assert not last.is_ready()
            with last.command("status") as status:
                assert "odgm-0" in status.communicate(timeout=DEADLINE)[0]
            with pytest.raises(odgm.ConnectError):
                odgm.connect(last.endpoint, wait=0).close()
        until(last.is_ready)
        with connect(last.endpoint) as returned:
            await_put(returned)


def test_a_serving_node_keeps_stock_clients_while_ours_leave_through_a_service(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    with cluster(tmp_path, "serve") as ((first, _, last), cut), connect(last.endpoint) as stock:
        until(lambda: succeeds(stock, "odgm/@near/default/0/key"))
        with cut(), contextlib.closing(Proxy(first)) as service:
            service.next_nodes = [last]
            with odgm.connect(service.endpoint, timeout=DEADLINE) as grid:
                grid.collection("default").put("python", "moved")
            service.next_nodes = [last]
            command = [PROGRAM, "--connect", service.endpoint, "--timeout", "60s", "get", "default/python"]
            assert "moved" in subprocess.check_output(command, text=True)
            assert last.is_ready() and succeeds(stock, "odgm/@near/default/0/key", timeout=DEADLINE)
