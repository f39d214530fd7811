"""Measures whether a filter over many objects runs in bounded memory and lets its partition accept writes.

filter.py PROGRAM [--objects 1000000], run with a Python that has eclipse-zenoh.

One node holds all objects in one partition. Rounds of sequential puts alternate: alone, and while another client
repeats a filter that matches nothing. Exits with 1 if the filter slows or stalls the puts, or grows the node's memory,
beyond the limits below.
"""
import argparse
import concurrent.futures
import contextlib
import json
import pathlib
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import zenoh

MIN_RATE_RATIO = 0.5
MAX_GROWTH_MIB = 64
BATCH = 2000
NO_MATCH = [["/battery", "lt", 20], ["/status", "eq", "lost"]]


@contextlib.contextmanager
def node(program: pathlib.Path) -> Iterator[tuple[int, str]]:
    """Starts a node on free ports. Yields its process id and its endpoint."""
    with contextlib.ExitStack() as ports:
        sockets = [ports.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        clients, cluster, http = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    settings = [f"zenoh.listen=tcp/{clients}", f"cluster.listen=tcp/{cluster}", f"http.listen={http}",
                "collections=[{name: robots, partitions: 1}]"]
    command = [str(program.resolve()), "start", *(f"--set={one}" for one in settings)]
    with tempfile.TemporaryDirectory() as directory, \
            subprocess.Popen(command, cwd=directory, stderr=subprocess.DEVNULL) as process:
        try:
            for _ in range(600):
                with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{http}/readyz", timeout=2):
                    break
                time.sleep(0.1)
            yield process.pid, f"tcp/{clients}"
        finally:
            process.kill()


def connect(endpoint: str) -> zenoh.Session:
    settings = {"mode": "client", "connect": {"endpoints": [endpoint]}, "scouting": {"multicast": {"enabled": False}}}
    return zenoh.open(zenoh.Config.from_json5(json.dumps(settings)))


def command(session: zenoh.Session, selector: str, payload: str) -> None:
    """Sends a command that may run twice."""
    for _ in range(100):
        if any(reply.ok for reply in session.get(f"odgm/@cmd/robots/0{selector}", payload=payload, timeout=10)):
            return
        time.sleep(0.1)
    sys.exit(f"{selector} was not acknowledged")


def count(session: zenoh.Session, parameters: str) -> tuple[dict[str, Any], float]:
    """Returns the END of a list without samples, and its duration in seconds."""
    start = time.monotonic()
    [reply] = session.get(f"odgm/robots/0/*?count=1;{parameters}", timeout=70)
    assert reply.err is not None
    end: dict[str, Any] = json.loads(reply.err.payload.to_bytes())
    return end, time.monotonic() - start


def heap_mib(process: int) -> float:
    lines = pathlib.Path(f"/proc/{process}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:")) / 1024


def robot(number: int) -> str:
    status = ("idle", "busy")[number % 2]
    return json.dumps({"battery": number % 100, "status": status, "load": number, "pose": [number / 7, 1.5, 0.25]})


def put_latencies(session: zenoh.Session, seconds: float, process: int, heap: list[float]) -> list[float]:
    latencies: list[float] = []
    end = time.monotonic() + seconds
    while (start := time.monotonic()) < end:
        command(session, "/r0000000?op=put", robot(0))
        latencies.append(time.monotonic() - start)
        if len(latencies) % 20 == 1:
            heap.append(heap_mib(process))
    return latencies


def repeat_filter(session: zenoh.Session, where: str, stop: threading.Event) -> list[float]:
    durations: list[float] = []
    while not durations or not stop.is_set():
        end, seconds = count(session, where)
        assert (end["code"], end.get("count")) == ("END", 0), end
        durations.append(seconds)
    return durations


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=pathlib.Path)
    parser.add_argument("--objects", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3, help="duration of each half of a round")
    arguments = parser.parse_args()
    where = f"where={quote(json.dumps(NO_MATCH), safe='')}"
    with node(arguments.program) as (process, endpoint), connect(endpoint) as writer, connect(endpoint) as reader:
        for first in range(0, arguments.objects, BATCH):
            numbers = range(first, min(first + BATCH, arguments.objects))
            steps = [{"put": {"object": f"r{number:07}", "value": robot(number)}} for number in numbers]
            command(writer, "?op=txn", json.dumps({"then": steps}))
        loaded = heap_mib(process)
        # This scan also fills the block cache, whose size is configured and does not depend on the filter.
        summed, sum_seconds = count(reader, "sum=%2Fload")
        assert summed["sum"] == sum(range(arguments.objects)), summed
        counted, count_seconds = count(reader, "")
        assert counted["count"] == arguments.objects, counted
        late, late_seconds = count(reader, f"{where};timeout=20ms")
        heap = [heap_mib(process)]
        ratios: list[float] = []
        alone: list[float] = []
        beside: list[float] = []
        scans: list[float] = []
        for _ in range(arguments.rounds):
            before = put_latencies(writer, arguments.seconds, process, [])
            stop = threading.Event()
            with concurrent.futures.ThreadPoolExecutor(1) as pool:
                filters = pool.submit(repeat_filter, reader, where, stop)
                try:
                    during = put_latencies(writer, arguments.seconds, process, heap)
                finally:
                    stop.set()
            ratios.append(len(during) / len(before))
            alone, beside, scans = alone + before, beside + during, scans + filters.result()
    scan, ratio, growth = statistics.median(scans), statistics.median(ratios), max(heap) - heap[0]
    print(f"{arguments.objects} objects: filter {scan:.3f} s, sum {sum_seconds:.3f} s, count {count_seconds:.4f} s")
    print(f"filter with timeout=20ms: {late['code']} after {late_seconds * 1000:.0f} ms")
    for name, latencies in ("alone", alone), ("beside the filter", beside):
        cuts = statistics.quantiles(latencies, n=100, method="inclusive")
        print(f"puts {name}: median {cuts[49] * 1000:.2f} ms, p99 {cuts[98] * 1000:.2f} ms, "
              f"longest {max(latencies) * 1000:.1f} ms")
    print(f"put rate beside the filter / alone: {ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    print(f"heap: {loaded:.0f} MiB loaded, {heap[0]:.0f} MiB after one scan, at most {growth:.0f} MiB more in filters")
    # A put that waited for the filter would take about as long as a scan.
    stalled = max(beside) > max(scan / 2, 2 * max(alone))
    return int(stalled or ratio < MIN_RATE_RATIO or growth > MAX_GROWTH_MIB)


if __name__ == "__main__":
    sys.exit(main())
