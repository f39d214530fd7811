"""Runs the same load against three nodes each of odgm, etcd and NATS on this machine, and prints medians.

peers.py LOAD PROGRAM... [--system NAME]... [--workload NAME]... [--open] [--sync-ms MS] [--rtt-ms MS]

LOAD is the program in `peers/`, and each PROGRAM is a build of odgm. `etcd`, `etcdctl`, `nats-server` and
`openssl` must be on the PATH. Without `--open`, all connections use TLS, and the clients log in as an ordinary user.
The systems take turns. Each turn starts a new cluster, so that only one runs at a time. A turn that fails
is reported and left out, and the exit code is then 1.

`written_per_byte` is what a node writes to storage during the measurement, per byte of the values put.
`delivered` is the share of the events that the watchers received in time, and `resident_mib` the memory of a node.
`--sync-ms` and `--rtt-ms` need root, `cc` and `ip`. `--sync-ms` also needs Linux 6.9, and keeps the data in memory.
"""
import argparse
import contextlib
import itertools
import json
import math
import os
import pathlib
import resource
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from hardware.disk import measure_sync_ms, slow_disk
from hardware.host import INTERRUPTS, cleanup, compile_helper, isolate
from hardware.network import Host, measure_round_trip_ms, slow_network
from peer_clusters import NATS, ODGM, Cluster, Secrets

NODES = range(3)
LOOPBACK = [Host() for _ in NODES]
# Those that leave more data or connections behind come last.
WORKLOADS = ["get:64", "trickle", "list", "mixed:64", "put:64", "put:1", "event", "put:64+watchers:10", "put:1024",
             "put:64+idle:300", "large:16"]
COLUMNS = {"rate": ",.0f", "p50_ms": ".2f", "p99_ms": ".2f", "server_us": ".0f", "client_us": ".0f", "cores": ".2f",
           "written_per_byte": ".2f", "delivered": ".2f", "resident_mib": ".0f"}

Ports = list[list[int]]
Result = dict[str, float | None]


def free_ports() -> Ports:
    """Returns three ports for each node: for clients, for peers and for HTTP."""
    with contextlib.ExitStack() as stack:
        return [[stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]
                for _ in NODES]


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.1)


def is_ready(ports: Ports, hosts: Sequence[Host] = LOOPBACK, path: str = "readyz") -> bool:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        return all(direct.open(f"http://{host.address}:{it[2]}/{path}").status == 200 for host, it in zip(hosts, ports))
    except OSError:
        return False


class Machines:
    """The hosts of the nodes, and new disks for each turn."""

    def __init__(self, arguments: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self._parent, self._sync_ms = arguments.dir, arguments.sync_ms
        if arguments.sync_ms is not None or arguments.rtt_ms is not None:
            isolate()
        helpers = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._disk_server = None if arguments.sync_ms is None else compile_helper("slow_disk", helpers)
        self.hosts = LOOPBACK
        if arguments.rtt_ms is not None:
            switch = compile_helper("slow_switch", helpers)
            self.hosts = stack.enter_context(slow_network(switch, len(NODES), arguments.rtt_ms))

    def new_disks(self, stack: contextlib.ExitStack) -> pathlib.Path:
        """Returns a temporary directory that contains `disk-N` for each node."""
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=self._parent))).resolve()
        for disk in (directory / f"disk-{node}" for node in NODES):
            disk.mkdir()
            if self._disk_server:
                stack.enter_context(slow_disk(self._disk_server, disk, self._sync_ms))
        return directory

    def print_delays(self) -> None:
        with cleanup() as stack:
            directory = self.new_disks(stack)
            syncs = [measure_sync_ms(directory / f"disk-{node}") for node in NODES]
        nodes = [measure_round_trip_ms(*pair) for pair in itertools.combinations(self.hosts, 2)]
        client = [measure_round_trip_ms(Host(), host) for host in self.hosts]
        for name, times in ("sync", syncs), ("round trip between nodes", nodes), ("round trip to the client", client):
            print(f"- {name}: {', '.join(f'{it:.2f}' for it in times)} ms")
        print(flush=True)


def turn(system: str, program: str, machines: Machines, arguments: argparse.Namespace) -> Iterator[Result]:
    with cleanup() as stack:
        directory, ports = machines.new_disks(stack), free_ports()
        endpoints = [[f"{host.address}:{port}" for port in it] for host, it in zip(machines.hosts, ports)]
        secrets = None if arguments.open else Secrets(directory, [host.address for host in machines.hosts])
        cluster = Cluster(system, program, endpoints, directory, secrets)
        pids = []
        for host, command in zip(machines.hosts, cluster.commands()):
            with host.entered():
                node = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
                stack.enter_context(node)
                stack.callback(node.kill)
            pids.append(str(node.pid))
        until("the nodes are not ready", lambda: is_ready(ports, machines.hosts, cluster.health_path))
        cluster.require_logins()
        time.sleep(1)
        load = [arguments.load, cluster.client, ",".join(it[0] for it in endpoints), ",".join(pids), arguments.seconds]
        environment = os.environ | (secrets.environment if secrets else {})
        ended = subprocess.run([*load, *arguments.workload], env=environment, stdout=subprocess.PIPE, check=False)
    yield from map(json.loads, ended.stdout.splitlines())
    ended.check_returncode()


def milliseconds(text: str) -> float:
    if not 0 <= float(text) < math.inf:
        raise ValueError(text)
    return float(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("load")
    parser.add_argument("programs", type=pathlib.Path, nargs="+")
    parser.add_argument("--system", action="append", choices=[*ODGM, "etcd", *NATS])
    parser.add_argument("--workload", action="append", help="see peers/src/workload.rs")
    parser.add_argument("--open", action="store_true", help="use neither TLS nor logins")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", default="2")
    disk = parser.add_mutually_exclusive_group()
    disk.add_argument("--dir", help="a directory on the disk to measure")
    disk.add_argument("--sync-ms", type=milliseconds, help="give each node a disk whose cache flushes take this long")
    parser.add_argument("--rtt-ms", type=milliseconds, help="add this to the round trip between nodes")
    arguments = parser.parse_args()
    arguments.workload = arguments.workload or WORKLOADS
    return arguments


def cell(rounds: list[Result], column: str) -> str:
    values = [value for it in rounds if (value := it[column]) is not None]
    return format(statistics.median(values), COLUMNS[column]) if values else "-"


def compare(machines: Machines, arguments: argparse.Namespace) -> int:
    """Runs all turns, prints the table and returns the exit code."""
    contenders = [(system, program) for system in arguments.system or [*ODGM, "etcd", *NATS]
                  for program in (arguments.programs if system in ODGM else [pathlib.Path()])]
    results: dict[tuple[str, str], list[Result]] = defaultdict(list)
    has_failed = False
    for _ in range(arguments.rounds):
        for system, program in contenders:
            try:
                measured = turn(system, str(program.resolve()), machines, arguments)
                for result, workload in zip(measured, arguments.workload):
                    results[workload, f"{system} {program.name}".strip()].append(result)
            except (OSError, subprocess.CalledProcessError) as error:
                print(f"a turn of {system} failed: {error}", file=sys.stderr)
                has_failed = True
    print(f"| workload | system | {' | '.join(COLUMNS)} | rounds |\n|{'---|' * (len(COLUMNS) + 3)}")
    for (workload, name), rounds in sorted(results.items(), key=lambda it: arguments.workload.index(it[0][0])):
        print(f"| {workload} | {name} | {' | '.join(cell(rounds, it) for it in COLUMNS)} | {len(rounds)} |")
    return int(has_failed)


def main() -> None:
    arguments = parse_arguments()
    # Each watcher needs several descriptors.
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    for interrupt in INTERRUPTS:
        if signal.getsignal(interrupt) != signal.SIG_IGN:
            signal.signal(interrupt, lambda number, _: sys.exit(128 + number))
    with cleanup() as stack:
        try:
            machines = Machines(arguments, stack)
            machines.print_delays()
        except (OSError, subprocess.CalledProcessError) as error:
            sys.exit(f"failed to set up the disks and the network: {error}")
        sys.exit(compare(machines, arguments))


if __name__ == "__main__":
    main()
