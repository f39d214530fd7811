"""Deletes objects that are older than the history on three nodes, and measures how they are read and restored.

undo.py PROGRAM [OBJECTS], run with a Python that has eclipse-zenoh. The objects are those of bulk.py.
"""
import argparse
import datetime
import json
import pathlib
import subprocess
import tempfile

from bulk import measure, write_input
from systems import Odgm


def run(program: str, objects: int, directory: pathlib.Path) -> None:
    source, earlier = directory / "in.jsonl", directory / "earlier.jsonl"
    write_input(source, objects)
    with Odgm(program, directory, 3, "raft") as cluster:  # type: ignore[no-untyped-call]
        odgm = [program, "--connect", cluster.endpoint(0), "--timeout", "1m"]

        def output(*arguments: str) -> bytes:
            return subprocess.run([*odgm, *arguments], check=True, capture_output=True).stdout

        output("collection", "create", "robots")
        output("import", "robots", str(source), "--id", "id", "--history", "never")
        assert not json.loads(output("history", "robots", "-o", "json"))
        exported = output("export", "robots")
        before = datetime.datetime.now(datetime.UTC).isoformat()
        measure(odgm, objects, "delete", "robots/*", "--yes")
        assert not output("list", "robots")
        with earlier.open("w") as file:
            measure(odgm, objects, "export", "robots", "--at", before, output=file)
        measure(odgm, objects, "undo", "robots/*", "--to", before, "--yes")
        assert exported == earlier.read_bytes() == output("export", "robots")
        output("cluster", "check")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=pathlib.Path)
    parser.add_argument("objects", type=int, nargs="?", default=100_000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        run(str(arguments.program.resolve()), arguments.objects, pathlib.Path(directory))


if __name__ == "__main__":
    main()
