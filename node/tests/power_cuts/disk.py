"""A real file system on a loop device, whose disk is `volatile_disk.c`. That file describes the commands.

A power cycle is `cut`, the death of all processes that use the disk, `drain` and `power_on`. It loses the page cache
and a part of the disk's write cache.
"""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .host import HostError, run

DISK_BYTES = 2200 << 20
"""Only the blocks that were written use memory."""
MKFS = {
    "ext4": "mkfs.ext4 -q -F -b 4096 -N 30000 -J size=16 -E nodiscard,lazy_itable_init=0",
    "xfs": "mkfs.xfs -q -f -K",
}


class UnmountableError(HostError):
    """The file system did not recover from a cut. XFS may not if a block is torn while it replays its own log."""


@dataclass(frozen=True)
class Survival:
    """Each aligned piece of `unit_bytes` in the write cache reaches the disk with a probability of `percent`."""

    unit_bytes: int
    percent: int
    seed: int


@dataclass(frozen=True)
class _Server:
    process: "subprocess.Popen[str]"

    def command(self, line: str) -> str:
        """Returns the state of the disk after the command."""
        assert self.process.stdin and self.process.stdout
        with contextlib.suppress(BrokenPipeError):
            os.write(self.process.stdin.fileno(), f"{line}\n".encode())
        if state := self.process.stdout.readline().strip():
            return state
        raise HostError(f"the disk server exited with {self.process.wait()}")


class Disk:
    def __init__(self, server: _Server, device: str, mount_point: Path) -> None:
        self._server = server
        self._device = device
        self.mount_point = mount_point

    def arm(self, flushes: int, after_file: str = "") -> None:
        """Cuts the power instead of completing that many-th cache flush.

        With `after_file`, the count begins when an existing directory gets a file whose name contains that text.
        """
        if after_file:
            for directory, children, _ in os.walk(self.mount_point):
                # The directories of the trees are numerous, and no cut waits for a file in them.
                children[:] = [name for name in children if name != "keyspaces"]
                self._server.command(f"watch {directory}")
        self._server.command(f"arm {flushes} {after_file}")

    def is_cut(self) -> bool:
        return self._server.command("state") != "on"

    def cut(self) -> None:
        """Cuts the power, unless it is cut already. Every access to the disk then blocks until `drain`."""
        self._server.command("cut")

    def drain(self) -> None:
        """Completes the blocked and all later writes, which `power_on` undoes."""
        self._server.command("drain")

    def power_on(self, survival: Survival) -> None:
        """Mounts what has survived the cut, which replays the journal of the file system."""
        run("umount", self.mount_point)
        run("blockdev", "--flushbufs", self._device)
        self._server.command(f"restore {survival.unit_bytes} {survival.percent} {survival.seed}")
        try:
            run("mount", self._device, self.mount_point)
        except HostError as error:
            raise UnmountableError(error) from error

    def unmount(self) -> None:
        """Unmounts the file system in any state. No process may use it."""
        self.cut()
        self.drain()
        if self.mount_point.is_mount():
            run("umount", self.mount_point)


def compile_server(directory: Path) -> Path:
    program = directory / "volatile_disk"
    run("cc", "-O2", "-Wall", "-Wextra", "-Werror", "-o", program, Path(__file__).with_name("volatile_disk.c"))
    return program


@contextlib.contextmanager
def new_disk(program: Path, mount_point: Path, file_system: str) -> Iterator[Disk]:
    """Mounts an empty file system. `program` is the result of `compile_server`."""
    image = mount_point.with_suffix(".image")
    mount_point.mkdir(parents=True, exist_ok=True)
    image.touch()
    with contextlib.ExitStack() as cleanup:
        # In its own session, the server survives Ctrl-C and can serve the unmount.
        process = subprocess.Popen(
            [program, image, str(DISK_BYTES)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        server = _Server(cleanup.enter_context(process))
        server.command("state")  # The server replies once it has mounted the image.
        cleanup.callback(run, "umount", "--lazy", image)
        device = run("losetup", "--find", "--show", image)
        # The kernel defers the detachment until the device is closed, so even a killed test leaks no device.
        cleanup.enter_context(open(device, "rb"))
        run("losetup", "--detach", device)
        run(*MKFS[file_system].split(), device)
        run("mount", device, mount_point)
        disk = Disk(server, device, mount_point)
        cleanup.callback(disk.unmount)
        yield disk
