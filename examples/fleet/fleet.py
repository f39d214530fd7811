"""A site with three robots: python fleet.py [endpoint of the site]

Each robot has its own node, which this program starts, and syncs its state with the site. The robots take orders from
the site's queue, and share one loading dock. Then one of them goes offline. Needs `odgm` on the PATH or in the variable
ODGM, and the package of docs/build/python.md.
"""

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import odgm

PROGRAM = os.environ.get("ODGM", "odgm")
SITE = sys.argv[1] if sys.argv[1:] else os.environ.get("ODGM_CONNECT", "127.0.0.1:7447")
ROBOTS = "r1", "r2", "r3"


@contextlib.contextmanager
def free_address() -> Iterator[str]:
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reservation.getsockname()[1]}"


@contextlib.contextmanager
def robot_node(directory: Path, name: str, site: str) -> Iterator[odgm.Collection]:
    """Runs the node of a robot, and yields the robot's copy of the collection."""
    with contextlib.ExitStack() as stack:
        client, cluster, http = (stack.enter_context(free_address()) for _ in range(3))
        config = {
            "node": {"name": name, "data_dir": str(directory / name)},
            "zenoh": {"listen": [f"tcp/{client}"]},
            "cluster": {"listen": [f"tcp/{cluster}"]},
            "http": {"listen": http},
            "collections": [{"name": "fleet-robots", "partitions": 1}],
            "sync": [{"collection": "fleet-robots", "objects": f"{name}:", "connect": [site]}],
        }
        (file := directory / f"{name}.yaml").write_text(json.dumps(config))
        environment = os.environ | {"RUST_LOG": "error"}
        node = stack.enter_context(subprocess.Popen([PROGRAM, "start", "--config", file], env=environment))
        stack.callback(node.terminate)
        probe = [PROGRAM, "--connect", client, "list", "fleet-robots"]
        while subprocess.run(probe, capture_output=True, check=False).returncode:
            if node.poll() is not None:
                raise SystemExit(f"the node of {name} did not start")
        yield stack.enter_context(odgm.connect(client)).collection("fleet-robots")


def wait_for(robots: odgm.Collection, name: str, **fields: object) -> dict[str, Any]:
    """Returns the state of a robot as soon as it has these fields."""
    with robots.watch(f"{name}:state", initial=True) as watch:
        return next(state for event in watch if fields.items() <= (state := dict(event.json())).items())


def deliver(directory: Path, name: str) -> None:
    with robot_node(directory, name, SITE) as own, odgm.connect(SITE) as site:
        delivered = wait_for(own, name)["delivered"]
        for order in site.collection("fleet-orders").claims(worker=name, wait=0.5):
            with order:  # If the robot fails here, another one gets the order.
                own.merge(f"{name}:state", {"status": "busy", "order": order.key})
                with site.lock("fleet-locks/dock", holder=name) as dock:
                    print(f"{name} loads {order.key} at the dock, with token {dock.token}")
                    time.sleep(0.05)
                delivered += order.json()["pallets"]
        # An ordinary zenoh put, as existing firmware sends it. The series `fleet-telemetry` records it.
        site.session.put(f"depot/{name}/battery", str(100 - delivered))
        own.merge(f"{name}:state", {"status": "idle", "order": None, "delivered": delivered})
        wait_for(site.collection("fleet-robots"), name, status="idle")


def dispatch(site: odgm.Grid, directory: Path) -> None:
    site.create_collection("fleet-telemetry", capture={"keys": "depot/**", "series": "1d"}, exist_ok=True)
    site.create_collection("fleet-locks", partitions=1, exist_ok=True)
    orders = site.create_collection("fleet-orders", partitions=1, exist_ok=True)
    robots = site.create_collection("fleet-robots", exist_ok=True)
    cache = robots.cache()

    for name in ROBOTS:
        robots.put(f"{name}:state", {"model": "forklift", "status": "starting", "delivered": 0})
    for number in range(1, 7):
        orders.put(f"order-{number}", {"pallets": number})
    with ThreadPoolExecutor(len(ROBOTS)) as pool:
        list(pool.map(lambda name: deliver(directory, name), ROBOTS))

    print("orders left:", orders.count())
    print("pallets delivered by idle robots:", robots.sum("/delivered", where=[("/status", "==", "idle")]))
    cache.sync()
    print("robots in the cache:", ", ".join(sorted(key.removesuffix(":state") for key in cache)))
    replies = site.session.get("depot/*/battery")
    print("captured:", ", ".join(sorted(str(reply.ok.key_expr) for reply in replies if reply.ok)))

    # r3 starts where it cannot reach the site, and both sides change its state.
    with free_address() as unreachable, robot_node(directory, "r3", unreachable) as own:
        own.merge("r3:state", {"status": "charging"})
        robots.merge("r3:state", {"zone": "north"})
    with robot_node(directory, "r3", SITE) as own:
        print("r3 is back, and its zone is", wait_for(own, "r3", zone="north")["zone"])
        print("the site sees that r3 is", wait_for(robots, "r3", status="charging", zone="north")["status"])


if __name__ == "__main__":
    with odgm.connect(SITE) as grid, tempfile.TemporaryDirectory() as disks:
        dispatch(grid, Path(disks))
