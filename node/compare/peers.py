"""Runs the same load against three nodes each of odgm, etcd and NATS on this machine, and prints medians.

peers.py LOAD PROGRAM... [--system NAME]... [--workload NAME]...

LOAD is the program in `peers/`, and each PROGRAM is a build of odgm. `etcd` and `nats-server` must be on the PATH.
The systems take turns. Each turn starts a new cluster, so that only one runs at a time. A turn that fails
is reported and left out, and the exit code is then 1.
"""
import argparse
import contextlib
import json
import pathlib
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator

NODES = range(3)
WORKLOADS = ["get:64", "trickle", "put:64", "put:1", "event", "put:1024", "large:16"]
# The client and the number of partitions.
ODGM = {"rust": ("odgm", 4), "zenoh": ("zenoh:4", 4), "rust-64": ("odgm", 64), "zenoh-64": ("zenoh:64", 64)}
# The sync interval.
NATS = {"nats-synced": "always", "nats": "2m"}
COLUMNS = {"rate": ",.0f", "p50_ms": ".2f", "p99_ms": ".2f", "server_us": ".0f", "client_us": ".0f", "cores": ".2f"}
# How long etcd and NATS get to elect their leaders.
ELECTION_SECONDS = 3

Ports = list[list[int]]


def free_ports() -> Ports:
    """Returns three ports for each node: for clients, for peers and for HTTP."""
    with contextlib.ExitStack() as stack:
        return [[stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]
                for _ in NODES]


def odgm(program: str, partitions: int, ports: Ports, directory: pathlib.Path) -> Iterator[list[str]]:
    for node, (client, peer, http) in enumerate(ports):
        config = directory / f"{node}.yaml"
        config.write_text(json.dumps({
            "node": {"name": f"odgm-{node}", "data_dir": f"data-{node}"},
            "cluster": {"listen": [f"tcp/127.0.0.1:{peer}"], "peers": [f"tcp/127.0.0.1:{it[1]}" for it in ports],
                        "expected_nodes": 3, "bootstrap": "odgm-0"},
            "zenoh": {"listen": [f"tcp/127.0.0.1:{client}"]},
            "http": {"listen": f"127.0.0.1:{http}"},
            "collections": [{"name": "default", "partitions": partitions, "replicas": 3}],
        }))
        yield [program, "start", "--config", str(config)]


def etcd(ports: Ports) -> Iterator[list[str]]:
    members = ",".join(f"etcd-{node}=http://127.0.0.1:{ports[node][1]}" for node in NODES)
    for node in NODES:
        client, peer = (f"http://127.0.0.1:{port}" for port in ports[node][:2])
        yield ["etcd", "--name", f"etcd-{node}", "--initial-cluster", members, "--listen-client-urls", client,
               "--advertise-client-urls", client, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]


def nats(sync: str, ports: Ports, directory: pathlib.Path) -> Iterator[list[str]]:
    (directory / "nats.conf").write_text(f'jetstream {{ sync_interval: "{sync}" }}')
    routes = ",".join(f"nats://127.0.0.1:{it[1]}" for it in ports)
    for node, (client, peer, _) in enumerate(ports):
        yield ["nats-server", "--config", "nats.conf", "--name", f"nats-{node}", "--store_dir", f"data-{node}",
               "--addr", "127.0.0.1", "--port", str(client), "--cluster_name", "bench", "--routes", routes,
               "--cluster", f"nats://127.0.0.1:{peer}"]


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.1)


def is_ready(ports: Ports) -> bool:
    try:
        return all(urllib.request.urlopen(f"http://127.0.0.1:{it[2]}/readyz").status == 200 for it in ports)
    except OSError:
        return False


def turn(system: str, program: str, arguments: argparse.Namespace) -> Iterator[dict[str, float]]:
    with tempfile.TemporaryDirectory(dir=arguments.dir) as name, contextlib.ExitStack() as stack:
        directory, ports = pathlib.Path(name), free_ports()
        if system in ODGM:
            client, commands = ODGM[system][0], odgm(program, ODGM[system][1], ports, directory)
        elif system in NATS:
            client, commands = "nats", nats(NATS[system], ports, directory)
        else:
            client, commands = "etcd", etcd(ports)
        pids = []
        for command in commands:
            node = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            stack.enter_context(node)
            stack.callback(node.kill)
            pids.append(str(node.pid))
        if system in ODGM:
            until("the nodes are not ready", lambda: is_ready(ports))
        time.sleep(1 if system in ODGM else ELECTION_SECONDS)
        load = [arguments.load, client, ",".join(str(it[0]) for it in ports), ",".join(pids), arguments.seconds]
        ended = subprocess.run([*load, *arguments.workload], stdout=subprocess.PIPE, check=False)
        yield from map(json.loads, ended.stdout.splitlines())
        ended.check_returncode()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("load")
    parser.add_argument("programs", type=pathlib.Path, nargs="+")
    parser.add_argument("--system", action="append", choices=[*ODGM, "etcd", *NATS])
    parser.add_argument("--workload", action="append", help="put:CALLERS, large:CALLERS, get:CALLERS, event or trickle")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", default="2")
    parser.add_argument("--dir", help="a directory on the disk to measure")
    arguments = parser.parse_args()
    arguments.workload = arguments.workload or WORKLOADS
    contenders = [(system, program) for system in arguments.system or [*ODGM, "etcd", *NATS]
                  for program in (arguments.programs if system in ODGM else [pathlib.Path()])]
    results: dict[tuple[str, str], list[dict[str, float]]] = defaultdict(list)
    has_failed = False
    for _ in range(arguments.rounds):
        for system, program in contenders:
            try:
                for result, workload in zip(turn(system, str(program.resolve()), arguments), arguments.workload):
                    results[workload, f"{system} {program.name}".strip()].append(result)
            except (OSError, subprocess.CalledProcessError) as error:
                print(f"a turn of {system} failed: {error}", file=sys.stderr)
                has_failed = True
    print(f"| workload | system | {' | '.join(COLUMNS)} | rounds |\n|{'---|' * (len(COLUMNS) + 3)}")
    for (workload, name), rounds in sorted(results.items(), key=lambda it: arguments.workload.index(it[0][0])):
        cells = (format(statistics.median(it[column] for it in rounds), style) for column, style in COLUMNS.items())
        print(f"| {workload} | {name} | {' | '.join(cells)} | {len(rounds)} |")
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
