"""Measures the processor time of the Python client, beside plain zenoh and nats-py, and the cost of idle watches.

Needs `nats-py`, and `nats-server` on PATH. The variable ODGM names the program. Each client has a process of its own,
and they take turns, so that background load affects all alike.
"""

import argparse
import asyncio
import contextlib
import json
import multiprocessing
import statistics
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Awaitable, Callable
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / part) for part in ("python/src", "tests/support")]

import nats
import odgm
import zenoh
from nodes import Node, free_port, prepare_cluster, running

KEYS, VALUE, PARTITIONS = [f"key-{number}" for number in range(128)], bytes(256), 4
PATHS = {key: f"odgm/bench/{zlib.crc32(key.encode()) % PARTITIONS}/{key}" for key in KEYS}
IDLE_SECONDS = 30
CASES = [
    ("get", 1, ["zenoh", "odgm", "zenoh, asyncio", "odgm.aio", "nats-py"]),
    ("put", 1, ["nats-py", "odgm", "odgm.aio"]),
    ("get", 32, ["nats-py", "odgm.aio"]),
    ("put", 32, ["nats-py", "odgm.aio"]),
]
"""The operation, the number of tasks, and the clients, of which the first is the baseline."""


def open_session(endpoints: str) -> zenoh.Session:
    config = {"mode": "client", "connect": {"endpoints": endpoints.split(",")}}
    return zenoh.open(zenoh.Config.from_json5(json.dumps(config | {"scouting": {"multicast": {"enabled": False}}})))


async def bare_get(session: zenoh.Session, key: str) -> bytes:
    loop, reply = asyncio.get_running_loop(), asyncio.Future[zenoh.Reply]()
    callback: zenoh.handlers.Callback[zenoh.Reply]
    callback = zenoh.handlers.Callback(lambda got: loop.call_soon_threadsafe(reply.set_result, got), indirect=False)
    session.get(PATHS[key], callback)
    return (await reply).result.payload.to_bytes()


def serve(client: str, address: str, pipe: Connection) -> None:
    """Runs each case that arrives, and replies with the microseconds per operation of all threads."""
    if client in ("zenoh, asyncio", "odgm.aio", "nats-py"):
        asyncio.run(serve_tasks(client, address, pipe))
        return
    calls: dict[str, Callable[[str], object]]
    if client == "zenoh":
        session = open_session(address)
        calls = {"get": lambda key: [reply.result.payload.to_bytes() for reply in session.get(PATHS[key])]}
        assert calls["get"](KEYS[0]) == [VALUE]
    else:
        things = odgm.connect(address).collection("bench")
        calls = {"get": things.get, "put": lambda key: things.put(key, VALUE)}
    while case := pipe.recv():
        started = time.process_time()
        for key in KEYS:
            calls[case[0]](key)
        pipe.send((time.process_time() - started) * 1e6 / len(KEYS))


async def serve_tasks(client: str, address: str, pipe: Connection) -> None:
    async def work(call: Callable[[str], Awaitable[object]], keys: list[str]) -> None:
        for key in keys:
            await call(key)

    calls: dict[str, Callable[[str], Awaitable[object]]]
    if client == "nats-py":
        bucket = await (await nats.connect(address)).jetstream().create_key_value(bucket="bench")
        calls = {"get": bucket.get, "put": lambda key: bucket.put(key, VALUE)}
        await work(calls["put"], KEYS)
    elif client == "zenoh, asyncio":
        calls = {"get": partial(bare_get, open_session(address))}
    else:
        things = (await odgm.aio.connect(address)).collection("bench")
        calls = {"get": things.get, "put": lambda key: things.put(key, VALUE)}
    while case := pipe.recv():
        operation, tasks = case
        keys = KEYS * min(tasks, 8)
        started = time.process_time()
        await asyncio.gather(*(work(calls[operation], keys[task::tasks]) for task in range(tasks)))
        pipe.send((time.process_time() - started) * 1e6 / len(keys))


def compare(stack: contextlib.ExitStack, directory: str, endpoints: str, rounds: int) -> None:
    port = str(free_port())
    command = ["nats-server", "--jetstream", "--store_dir", directory, "--addr", "127.0.0.1", "--port", port]
    stack.callback(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).kill)
    with odgm.connect(endpoints, timeout=60) as grid:
        grid.collection("bench").put_many(dict.fromkeys(KEYS, VALUE))
    context, pipes = multiprocessing.get_context("spawn"), {}
    for client in CASES[0][2]:
        pipes[client], theirs = context.Pipe()
        address = f"nats://127.0.0.1:{port}" if client == "nats-py" else endpoints
        process = context.Process(target=serve, args=(client, address, theirs))
        process.start()
        theirs.close()
        stack.callback(pipes[client].close)
        stack.callback(process.kill)
    print("| Operation | Tasks | Client | µs | Ratio |\n|---|---|---|---|---|")
    for operation, tasks, clients in CASES:
        costs: dict[str, list[float]] = {client: [] for client in clients}
        for client in clients * (rounds + 1):  # The first round warms up.
            pipes[client].send((operation, tasks))
            costs[client].append(pipes[client].recv())
        for client, (_, *own) in costs.items():
            ratio = statistics.median(cost / base for cost, base in zip(own, costs[clients[0]][1:], strict=True))
            print(f"| {operation} | {tasks} | {client} | {statistics.median(own):.0f} | {ratio:.2f} |", flush=True)


def idle(nodes: list[Node], endpoints: str) -> None:
    def usage() -> tuple[float, float]:
        return sum(node.count("odgm_requests_total", "bench") for node in nodes), time.process_time() * 1000

    for kind in "watch", "cache":
        with odgm.connect(endpoints) as grid, getattr(grid.collection("bench"), kind)() as follower:
            wait = follower.poll if kind == "watch" else time.sleep
            wait(5)
            before = usage()
            wait(IDLE_SECONDS)
            requests, cpu = ((now - then) / IDLE_SECONDS for now, then in zip(usage(), before, strict=True))
            print(f"idle {kind}: {requests:.1f} requests per second on the nodes, {cpu:.1f} ms of CPU per second")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cluster", action="store_true", help="three odgm nodes and endpoints instead of one")
    parser.add_argument("--idle", action="store_true", help="measure an idle watch and cache")
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        nodes = prepare_cluster(Path(directory)) if options.cluster else [Node(Path(directory))]
        endpoints = ",".join(node.endpoint for node in stack.enter_context(running(nodes)))
        with odgm.connect(endpoints, timeout=60) as grid:
            grid.create_collection("bench", partitions=PARTITIONS).count()
        if options.idle:
            idle(nodes, endpoints)
        else:
            compare(stack, directory, endpoints, options.rounds)


if __name__ == "__main__":
    main()
