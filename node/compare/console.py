#!/usr/bin/env python3
"""Measures how long each view of the console takes to load from three nodes with many partitions and objects.

Needs `playwright` and `eclipse-zenoh` for Python, and `chromium` on the path.
"""

import argparse
import json
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

from playwright.sync_api import sync_playwright

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/support"))

# The address of each view, and a text that appears once it has its data.
VIEWS = {
    "overview": ("", "Round trip"),
    "partitions": ("partitions", "List all partitions"),
    "collections": ("collections", "Captured keys"),
    "applications": ("applications", "Last backups"),
    "activity": ("activity", "Slow requests"),
    "objects": ("browse?collection=robots", "The first 50 keys"),
    "objects, filtered": ("browse?collection=robots&where=/battery<10", "The first 50 keys"),
    "object": ("object?collection=robots&key=robot7", "Encoding"),
    "events": ("tail?collection=robots", "Changes appear here"),
}
# The time since the navigation began, checked before each frame.
LOADED = "text => document.querySelector('main')?.textContent.includes(text) && performance.now()"


def measure_views(url: str, rounds: int) -> None:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-proxy-server"])
        for name, (path, loaded) in VIEWS.items():
            times = []
            for _ in range(rounds):
                with browser.new_context() as context:
                    page = context.new_page()
                    page.goto(f"{url}/#/{path}", wait_until="commit")
                    times.append(page.wait_for_function(LOADED, arg=loaded).json_value())
            print(f"{name}: median {statistics.median(times):.0f} ms, at most {max(times):.0f} ms", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=pathlib.Path)
    parser.add_argument("--partitions", type=int, default=1000)
    parser.add_argument("--objects", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    os.environ["ODGM"] = program = str(arguments.program.resolve())
    from nodes import prepare_cluster, running

    with tempfile.TemporaryDirectory() as directory:
        nodes = prepare_cluster(pathlib.Path(directory))
        for node in nodes:
            node.config["http"]["data"] = True
            # The heartbeats of 3,000 replicas would otherwise saturate a small machine.
            node.config["raft"] = {"heartbeat": "2s", "election": "8s..12s"}
        with running(nodes):
            odgm = [program, "--connect", nodes[0].endpoint, "--timeout", "5m"]
            create = ["collection", "create", "robots", "--partitions", str(arguments.partitions)]
            subprocess.run([*odgm, *create], check=True, stdout=subprocess.DEVNULL)
            rows = "".join(json.dumps({"id": f"robot{n}", "battery": n % 100}) + "\n" for n in range(arguments.objects))
            subprocess.run([*odgm, "import", "robots", "-", "--id", "id"], check=True, input=rows.encode())
            time.sleep(30)
            subprocess.run([*odgm, "collection", "list"], check=True)
            started = time.monotonic()
            metrics = urllib.request.urlopen(f"{nodes[0].url}/metrics").read().decode().splitlines()
            series = sum(line.startswith(("odgm", "process")) for line in metrics)
            print(f"a scrape has {series} series and takes {(time.monotonic() - started) * 1000:.0f} ms", flush=True)
            measure_views(nodes[0].url, arguments.rounds)


if __name__ == "__main__":
    main()
