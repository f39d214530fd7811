"""Measures the probes and the memory of a node that serves many displays over HTTP.

displays.py PROGRAM [--displays N] [--stalled N] [--value-bytes N], run with a Python that has eclipse-zenoh.

Each display polls a key once a second and has an event stream of the whole collection. A stalled stream never reads.
A writer changes a key five times a second, and a process of its own sends the probes.
"""
import argparse
import asyncio
import collections
import concurrent.futures
import contextlib
import http.client
import os
import pathlib
import resource
import tempfile
import time
from collections.abc import Callable

from systems import Odgm

PROBES = ("/livez", "/readyz", "/metrics")
Counts = collections.Counter[str]


def probe(port: int, seconds: float) -> dict[str, list[float]]:
    """Returns the latencies of each probe, sent on a new connection as the kubelet does."""
    latencies: dict[str, list[float]] = {path: [] for path in PROBES}
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for path in PROBES:
            began = time.monotonic()
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                assert response.read() and response.status == 200, path
            latencies[path].append(time.monotonic() - began)
        time.sleep(0.1)
    return latencies


async def repeat(port: int, request: bytes, interval: float, counts: Counts) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        while True:
            writer.write(request)
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            await reader.readexactly(int(head.split("content-length: ")[1].split()[0]))
            counts[f"{request[:3].decode()} {head.split()[1]}"] += 1
            await asyncio.sleep(interval)


async def stream(port: int, is_stalled: bool, counts: Counts) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(b"GET /odgm/@ev/default/** HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n")
        if is_stalled:
            await asyncio.Future()
        while received := await reader.read(1 << 16):
            counts["events"] += received.count(b"event: put")
        counts["ended streams"] += 1


def put(key: str, size: int) -> bytes:
    return f"PUT /odgm/default/*/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size}\r\n\r\n{'x' * size}".encode()


async def measure(node: Odgm, arguments: argparse.Namespace) -> None:
    resident: Callable[[], int] = node.processes[0].resident
    port, counts, memory = node.ports[0][2], Counts(), [resident()]
    poll = b"GET /odgm/default/*/probe-0 HTTP/1.1\r\nHost: localhost\r\n\r\n"
    with concurrent.futures.ProcessPoolExecutor(1) as prober:
        probing = prober.submit(probe, port, arguments.seconds)
        work = [repeat(port, put("pose", arguments.value_bytes), 0.2, counts)]
        for number in range(arguments.displays):
            work += [repeat(port, poll, 1, counts), stream(port, number < arguments.stalled, counts)]
        tasks = [asyncio.create_task(coroutine) for coroutine in work]
        while not probing.done():
            await asyncio.sleep(0.2)
            memory.append(resident())
    counts["failed clients"] = sum(not task.cancel() for task in tasks)
    for path, latencies in probing.result().items():
        median = sorted(latencies)[len(latencies) // 2]
        print(f"{path}: {len(latencies)} probes, median {median * 1000:.1f} ms, slowest {max(latencies) * 1000:.0f} ms")
    halves = max(memory[: len(memory) // 2]), max(memory[len(memory) // 2 :])
    print(f"memory: {memory[0] >> 20} MiB idle, at most {halves[0] >> 20} MiB in the first half, then {halves[1] >> 20}")
    print(dict(counts))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    for name, default in [("displays", 1000), ("stalled", 0), ("value-bytes", 200), ("seconds", 40)]:
        parser.add_argument(f"--{name}", type=int, default=default)
    arguments = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    os.environ["ODGM_HTTP__DATA"] = "true"
    with (
        tempfile.TemporaryDirectory() as directory,
        Odgm(arguments.program, pathlib.Path(directory), 1, "raft") as node,  # type: ignore[no-untyped-call]
    ):
        asyncio.run(measure(node, arguments))


if __name__ == "__main__":
    main()
