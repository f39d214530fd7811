"""Measures the rate and the memory of import, export, backup and restore on three nodes.

bulk.py PROGRAM [OBJECTS...], run with a Python that has eclipse-zenoh.

Each size gets a new cluster. The objects are JSON documents of 1 KiB that compress to about half. A restore includes
its comparison of the digests. Memory is the peak resident size of the command.
"""
import argparse
import contextlib
import json
import pathlib
import random
import subprocess
import tempfile
import time
from typing import IO

from systems import Odgm

OBJECT_BYTES = 1024


def write_input(path: pathlib.Path, objects: int) -> None:
    generator = random.Random(1)
    padding = OBJECT_BYTES - len('{"id":"r0000000","log":""}')
    with path.open("w") as file:
        for number in range(objects):
            print(f'{{"id":"r{number:07}","log":"{generator.randbytes(padding // 2).hex()}"}}', file=file)


def peak_mib(process: int) -> float:
    with contextlib.suppress(OSError):
        for line in pathlib.Path(f"/proc/{process}/status").read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) / 1024
    return 0


def measure(odgm: list[str], objects: int, *arguments: str, output: IO[str] | int = subprocess.DEVNULL) -> None:
    started, peak = time.monotonic(), 0.0
    with tempfile.TemporaryFile() as log, subprocess.Popen([*odgm, *arguments], stdout=output, stderr=log) as process:
        while process.poll() is None:
            peak = max(peak, peak_mib(process.pid))
            time.sleep(0.02)
        log.seek(0)
        assert process.returncode == 0, log.read().decode()
    rate = objects / (time.monotonic() - started)
    print(f"{objects} objects, {arguments[0]}: {rate:,.0f} objects/s, {peak:.0f} MiB", flush=True)


def run(program: str, objects: int, directory: pathlib.Path) -> None:
    source, exported, backup = (directory / name for name in ("in.jsonl", "out.jsonl", "grid.backup"))
    write_input(source, objects)
    with Odgm(program, directory, 3, "raft") as cluster:  # type: ignore[no-untyped-call]
        odgm = [program, "--connect", cluster.endpoint(0), "--timeout", "1m"]
        subprocess.run([*odgm, "collection", "create", "robots"], check=True, stdout=subprocess.DEVNULL)
        measure(odgm, objects, "import", "robots", str(source), "--id", "id")
        source.unlink()
        with exported.open("w") as output:
            measure(odgm, objects, "export", "robots", output=output)
        with exported.open() as lines:
            assert sum(1 for _ in lines) == objects
        exported.unlink()
        measure(odgm, objects, "backup", str(backup), "robots")
        checked = subprocess.check_output([program, "restore", str(backup), "--check", "-o", "json"])
        assert json.loads(checked)["objects"] == objects
        subprocess.run([*odgm, "collection", "delete", "robots", "--yes"], check=True, stdout=subprocess.DEVNULL)
        measure(odgm, objects, "restore", str(backup), "--as", "restored")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=pathlib.Path)
    parser.add_argument("objects", type=int, nargs="*", default=[100_000, 1_000_000])
    arguments = parser.parse_args()
    for objects in arguments.objects:
        with tempfile.TemporaryDirectory() as directory:
            run(str(arguments.program.resolve()), objects, pathlib.Path(directory))


if __name__ == "__main__":
    main()
