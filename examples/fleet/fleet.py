"""A small robot fleet: python fleet.py [endpoints of nodes]

Three robots take orders from a work queue, share one loading dock, and report their state. Each robot is a thread with
its own connection, and could run on another machine. See docs/python.md for how to install the package.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import odgm
import zenoh

ENDPOINTS = sys.argv[1:] or None
ROBOTS = "r1", "r2", "r3"


def robot(name: str) -> None:
    with odgm.connect(ENDPOINTS) as grid:
        robots, battery, delivered = grid.collection("fleet-robots"), 100, 0

        def publish_battery() -> None:
            # An ordinary zenoh put, as existing firmware sends it. The collection `fleet-telemetry` captures it.
            key = f"depot/{name}/battery"
            grid.session.put(key, str(battery), congestion_control=zenoh.CongestionControl.BLOCK)

        publish_battery()
        for order in grid.collection("fleet-orders").claims(worker=name, wait=0.5):
            with order:  # If the robot fails here, another one gets the order.
                robots.merge(name, {"status": "busy", "order": order.key})
                with grid.lock("fleet-locks/dock", holder=name) as dock:
                    print(f"{name} loads {order.key} at the dock, with token {dock.token}")
                    time.sleep(0.05)
                battery, delivered = battery - 10, delivered + order.json()["pallets"]
                publish_battery()
            robots.merge(name, {"status": "idle", "order": None, "delivered": delivered})


def dispatcher() -> None:
    with odgm.connect(ENDPOINTS) as grid:
        grid.create_collection("fleet-telemetry", capture="depot/**", exist_ok=True)
        grid.create_collection("fleet-locks", partitions=1, exist_ok=True)
        orders = grid.create_collection("fleet-orders", partitions=1, exist_ok=True)
        robots = grid.create_collection("fleet-robots", exist_ok=True)
        cache = robots.cache()

        for name in ROBOTS:
            robots.put(name, {"model": "forklift", "status": "idle", "delivered": 0})
        for number in range(1, 7):
            orders.put(f"order-{number}", {"pallets": number})
        with ThreadPoolExecutor(len(ROBOTS)) as pool:
            list(pool.map(robot, ROBOTS))

        print("orders left:", orders.count())
        print("pallets delivered by idle robots:", robots.sum("/delivered", where=[("/status", "==", "idle")]))
        cache.sync()
        print("robots in the cache:", ", ".join(sorted(cache)))
        replies = grid.session.get("depot/*/battery")
        print("captured:", ", ".join(sorted(str(reply.ok.key_expr) for reply in replies if reply.ok)))


if __name__ == "__main__":
    dispatcher()
