"""The workers in examples/workers, one for each client, through the failures of three nodes."""

import contextlib
import json
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import odgm
from drivers import built
from nodes import DEADLINE, REPOSITORY, Node, Proxy, prepare_cluster, running, until
from prerequisites import example

EXAMPLES = REPOSITORY / "examples/workers"
LOCKS = {"name": "locks", "partitions": 1, "replicas": 3}


class Worker:
    def __init__(self, output: Path, *command: str | Path) -> None:
        self._output = output
        with output.open("w") as file:
            self.process = subprocess.Popen(command, stdout=file)
        self.name = f"{socket.gethostname()}:{self.process.pid}"

    def loaded(self) -> list[str]:
        assert self.process.poll() is None, f"the loop of {self._output.name} has ended"
        return self._output.read_text().splitlines()


@contextlib.contextmanager
def working(nodes: list[Node], directory: Path) -> Iterator[list[Worker]]:
    endpoints = ",".join(node.endpoint for node in nodes)
    cpp = built("worker")
    rust = example("worker")
    workers = [
        Worker(directory / "blocking", sys.executable, EXAMPLES / "worker.py", endpoints),
        Worker(directory / "asyncio", sys.executable, EXAMPLES / "worker_asyncio.py", endpoints),
        Worker(directory / "cpp", cpp, endpoints),
        Worker(directory / "rust", rust, endpoints),
    ]
    try:
        yield workers
    finally:
        for worker in workers:
            worker.process.kill()
            worker.process.wait()


def each_loads(workers: list[Worker], count: int) -> None:
    goals = {worker: len(worker.loaded()) + count for worker in workers}
    until(lambda: all(len(worker.loaded()) >= goal for worker, goal in goals.items()))


def orders_in_progress(orders: odgm.Collection, workers: list[Worker]) -> list[str]:
    """Returns the worker of each order that is claimed and not loaded."""
    done = {line.split()[1] for worker in workers for line in worker.loaded()}
    return sorted(claim.text for claim in orders.list("*/claim") if claim.object not in done)


def clients_of(node: Node) -> int:
    with contextlib.suppress(OSError):
        return int(json.loads(node.http("/console/clients"))["nodes"][0]["connected"])
    return 0


def wire(nodes: list[Node], stack: contextlib.ExitStack) -> dict[Node, list[Proxy]]:
    """Leads all connections between the nodes through proxies, and returns those of each node."""
    wires: dict[Node, list[Proxy]] = {node: [] for node in nodes}

    def to(source: Node, target: Node, endpoint: str) -> str:
        proxy = stack.enter_context(contextlib.closing(Proxy(SimpleNamespace(port=int(endpoint.rpartition(":")[2])))))
        wires[source].append(proxy)
        wires[target].append(proxy)
        return str(proxy.endpoint)

    for node in nodes:
        others = [other for other in nodes if other is not node]
        node.config["cluster"]["peers"] = [to(node, other, other.peer) for other in others]
        node.config["zenoh"]["connect"] = [to(node, other, other.endpoint) for other in others]
        # With this lease, zenoh itself never leaves a frozen node during the test.
        node.config["zenoh"]["config"] = {"scouting/gossip/enabled": False, "transport/link/tx/lease": 600_000}
    return wires


def test_no_failure_ends_a_loop_repeats_a_job_or_counts_an_attempt(tmp_path: Path) -> None:
    nodes = prepare_cluster(tmp_path, LOCKS, {"name": "orders", "partitions": 2, "replicas": 3})
    with contextlib.ExitStack() as stack:
        wires = wire(nodes, stack)
        workers = stack.enter_context(working(nodes, tmp_path))  # They start first, as on a robot that boots.
        stack.enter_context(nodes[0])
        until(lambda: clients_of(nodes[0]) >= len(workers))
        stack.enter_context(running(nodes[1:]))
        grid = stack.enter_context(odgm.connect([node.endpoint for node in nodes], timeout=DEADLINE))
        orders, locks = grid.collection("orders"), grid.collection("locks")
        until(lambda: all(len(grid.admin(f"shards/{it}")["voters"]) == 3 for it in ("locks/0", "orders/0", "orders/1")))
        docks = "north", "south", "west"
        jobs = {f"order-{number}": docks[number % 3] for number in range(3000)}
        orders.put_many(jobs)

        def heal() -> None:
            until(lambda: all(node.is_ready() for node in nodes))
            each_loads(workers, 2)

        # The workers take the endpoints in turn, so each fault hits the node that they have moved to.
        heal()
        with nodes[0].frozen():
            each_loads(workers, 3)
        heal()
        with contextlib.ExitStack() as cuts:
            for proxy in wires[nodes[1]]:
                cuts.enter_context(proxy.cut())
            each_loads(workers, 3)
        heal()
        nodes[2].kill()
        each_loads(workers, 3)
        for node in nodes:
            node.kill()
        time.sleep(30)
        stack.enter_context(running(nodes))
        heal()

        for dock in docks:
            locks.lock(dock, ttl=600).acquire()

        until(lambda: orders_in_progress(orders, workers) == sorted(worker.name for worker in workers))
        loaded = [line for worker in workers for line in worker.loaded()]
        for worker in workers:
            worker.process.terminate()
        assert [worker.process.wait(DEADLINE) for worker in workers] == [0] * len(workers)
        left = {item.key for item in orders.list("**")}
        assert left <= jobs.keys(), "a claim was kept, or an attempt was counted"
        assert sorted(loaded) == sorted(f"loaded {job} in attempt 1" for job in jobs.keys() - left)


def test_an_unavailable_partition_does_not_stall_the_others(tmp_path: Path) -> None:
    nodes = prepare_cluster(tmp_path, LOCKS)
    with running(nodes), odgm.connect([node.endpoint for node in nodes], timeout=15) as grid:
        orders = grid.create_collection("orders", partitions=3, replicas=1)
        until(lambda: len(grid.admin("shards/locks/0")["voters"]) == 3)
        orders.count()
        serving = [grid.admin(f"shards/orders/{partition}")["serving"] for partition in range(3)]
        jobs = {f"order-{number}": f"dock-{number % 8}" for number in range(900)}
        orders.put_many({job: "closed" for job in jobs if orders.partition(job) == 0})
        plain = orders.claims(ttl=600)
        with next(plain) as order, working(nodes, tmp_path) as workers:
            # The partition fails while each worker has one of its jobs.
            with grid.lock("locks/closed", ttl=600):
                until(lambda: len(orders_in_progress(orders, workers)) == len(workers) + 1)
                orders.put_many({job: jobs[job] for job in jobs if serving[orders.partition(job)] != serving[0]})
                nodes.sort(key=lambda node: node.name != serving[0])
                nodes[0].kill()
            each_loads(workers, 20)  # Each claim in the missing partition would take 10 s.
        assert not order.finished
        (failed := next(orders.claims(max_attempts=1))).fail()
        assert "at least 1" in nodes[1].run("put-back", "--all", "orders", "--timeout", "3s", code=3)
        assert orders.get(f"{failed.key}/claim.failed") is None
