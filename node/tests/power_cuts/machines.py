"""Nodes whose data directories are on disks that can lose power."""

import subprocess
from collections.abc import Collection, Sequence
from typing import Any

from nodes import Node

from .disk import Disk


class Machine(Node):
    """A node with its disk. The configuration and the log are beside the mount point, so they survive a cut."""

    def __init__(self, disk: Disk) -> None:
        directory = disk.mount_point.parent
        super().__init__(directory.parent, directory.name)
        self.disk = disk
        self.data = disk.mount_point / "odgm"
        self.log = self.directory / "log"
        self.config["node"]["data_dir"] = str(self.data)
        self._was_started = False

    def start(self) -> None:
        if self.log.exists():
            self.log.replace(self.log.with_suffix(".previous"))
        self.__enter__()
        self._was_started = True

    def begin_stop(self) -> None:
        self._process.terminate()

    def exit_code(self) -> int | None:
        return self._process.poll()

    def doctor(self) -> "subprocess.CompletedProcess[str]":
        command = [str(self.program), "doctor", "--data", str(self.data)]
        return subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)


def cut_power(machines: Sequence[Machine]) -> None:
    """Cuts the power where it is still on, and waits until the nodes are dead."""
    processes = [machine._process for machine in machines if machine._was_started]
    for machine in machines:
        machine.disk.cut()
    # A node must not see a sync complete after the cut, but it cannot exit before its pending writes complete.
    for process in processes:
        process.kill()
    for machine in machines:
        machine.disk.drain()
    for process in processes:
        process.wait()


def configure(machines: Sequence[Machine], collections: list[dict[str, Any]], unsynced: Collection[str]) -> None:
    """Makes the machines one cluster. `unsynced` names the storage layers that get `sync: none`."""
    for machine in machines:
        # Small segments and buffers make segment changes and flushes frequent.
        storage = {
            "log": {"segment_bytes": "1MiB", "cache_bytes": "1MiB"},
            "data": {"write_buffer_bytes": "8MiB", "cache_bytes": "1MiB"},
        }
        for layer in unsynced:
            storage[layer]["sync"] = "none"
        machine.config |= {"storage": storage, "collections": collections}
        if others := [other for other in machines if other is not machine]:
            machine.config["zenoh"]["connect"] = [other.endpoint for other in others]
            machine.config["cluster"] |= {
                "peers": [other.peer for other in others],
                "expected_nodes": len(machines),
                "bootstrap": machines[0].name,
            }
