"""files.py PROGRAM [MB [SHARED_MB]]: moves a large file through faults, and hands another to twenty readers.

Three nodes have one partition, which also gets small puts throughout. Both files have 1,000 MB by default, which needs
about 35 GB of disk space. Needs Linux, a release build, and `eclipse-zenoh` for Python.
"""

import contextlib
import filecmp
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

os.environ["ODGM"] = sys.argv[1]
sys.path[:0] = [str(Path(__file__).resolve().parents[1] / name) for name in ("tests/support", "python/src")]

import odgm
from nodes import PROGRAM, Node, Proxy, prepare_cluster, running, until

MB = 1_000_000
SIZE = int(sys.argv[2]) * MB if sys.argv[2:] else 1000 * MB
SHARED_SIZE = int(sys.argv[3]) * MB if sys.argv[3:] else SIZE
SLOW_BYTES_PER_SECOND = 2.5 * MB


class Transfer:
    """A run of `odgm file`."""

    def __init__(self, stack: contextlib.ExitStack, endpoints: str, *arguments: str | Path) -> None:
        command = [str(PROGRAM), "--connect", endpoints, "-o", "json", "file", *map(str, arguments)]
        self.process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(self.process.kill)
        self.peak_kib = {"VmHWM": 0, "RssAnon": 0}
        threading.Thread(target=self._sample, daemon=True).start()

    def _sample(self) -> None:
        with contextlib.suppress(OSError):
            while self.process.returncode is None:
                status = Path(f"/proc/{self.process.pid}/status").read_text()
                for name, kib in re.findall(r"(VmHWM|RssAnon):\s*(\d+)", status):
                    self.peak_kib[name] = max(self.peak_kib[name], int(kib))
                time.sleep(0.2)

    def reach(self, position: Callable[[], int], goal: float) -> None:
        while position() < goal:
            assert self.process.poll() is None, "the transfer has ended before its fault"
            time.sleep(0.05)

    def finish(self, what: str) -> None:
        done = json.loads(self.process.communicate()[0])
        resident, anonymous = (kib / 1024 for kib in self.peak_kib.values())
        print(
            f"{what}: {done['transferred'] / MB:.1f} MB in {done['seconds']:.0f} s;",
            f"{resident:.0f} MiB resident, {anonymous:.0f} MiB without the program's code",
            flush=True,
        )
        assert resident <= 64


@contextlib.contextmanager
def small_puts(maps: odgm.Collection) -> Iterator[None]:
    stop = threading.Event()

    def put() -> list[float]:
        seconds = []
        while not stop.wait(0.05):
            started = time.monotonic()
            maps.put("status", "ok")
            seconds.append(time.monotonic() - started)
        return sorted(seconds)

    with ThreadPoolExecutor() as pool:
        puts = pool.submit(put)
        try:
            yield
        finally:
            stop.set()
    seconds = puts.result()
    median, p99, most = (1000 * seconds[int(share * (len(seconds) - 1))] for share in (0.5, 0.99, 1))
    print(f"  {len(seconds)} small puts, none failed: median {median:.0f} ms, p99 {p99:.0f} ms, max {most:.0f} ms")


def make(path: Path, size: int) -> Path:
    with path.open("wb") as file:
        file.writelines(os.urandom(MB) for _ in range(size // MB))
    return path


def restart_leader(stack: contextlib.ExitStack, nodes: list[Node]) -> None:
    serving = nodes[0].run("shard", "status", "maps/0")["serving"]
    [leader] = [node for node in nodes if node.name == serving]
    leader.kill()
    stack.enter_context(leader)


def measure(stack: contextlib.ExitStack, work: Path) -> None:
    nodes = stack.enter_context(running(prepare_cluster(work, {"name": "maps", "partitions": 1, "replicas": 3})))
    endpoints = ",".join(node.endpoint for node in nodes)
    maps = stack.enter_context(odgm.connect(endpoints)).collection("maps")
    source = make(work / "source", SIZE)
    target = work / "target"

    def uploaded() -> int:
        return sum(chunk.version for chunk in maps.list("large/*", limit=1, keys_only=True)) * (256 << 10)

    def downloaded() -> int:
        return sum(partial.stat().st_size for partial in work.glob(".target.partial"))

    for direction, path, position in ("put", source, uploaded), ("get", target, downloaded):
        with small_puts(maps):
            transfer = Transfer(stack, endpoints, direction, "maps/large", path)
            transfer.reach(position, SIZE / 4)
            transfer.process.kill()
            transfer.process.wait()
            transfer = Transfer(stack, endpoints, direction, "maps/large", path)
            transfer.reach(position, SIZE / 2)
            restart_leader(stack, nodes)
            transfer.finish(f"{direction}, resumed after a quarter and through a killed leader")
        until(lambda: all(node.is_ready() for node in nodes))
    assert filecmp.cmp(source, target, shallow=False)

    with source.open("r+b") as file:
        file.seek(SIZE // 3)
        file.write(os.urandom(MB))
    link = stack.enter_context(contextlib.closing(Proxy(nodes[0])))
    Transfer(stack, endpoints, "put", "maps/large", source).finish("put after a change of 1 MB")
    Transfer(stack, link.endpoint, "get", "maps/large", target).finish("get after that change")
    print(f"  {link.reply_bytes / MB:.2f} MB on the link")
    assert link.reply_bytes <= 5 * MB and filecmp.cmp(source, target, shallow=False)

    os.truncate(source, SHARED_SIZE)
    Transfer(stack, endpoints, "put", "maps/large", source).finish("put of the shared file")
    link.reply_bytes_per_second = SLOW_BYTES_PER_SECOND
    with small_puts(maps):
        routes = [nodes[number % 3].endpoint for number in range(19)] + [link.endpoint]
        readers = [Transfer(stack, route, "get", "maps/large", work / f"copy{n}") for n, route in enumerate(routes)]
        for share in 0.2, 0.5:
            readers[-1].reach(lambda: link.reply_bytes, share * SHARED_SIZE)
            with link.cut():
                time.sleep(5)
        for number, reader in enumerate(readers):
            reader.finish(f"reader {number}" if reader is not readers[-1] else "reader at 20 Mbit/s, cut twice")
            assert filecmp.cmp(source, work / f"copy{number}", shallow=False)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as resources:
        measure(resources, Path(directory))
