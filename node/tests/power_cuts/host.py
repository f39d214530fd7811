"""What the test needs from this machine: root, devices, programs, and a mount namespace with its own boot id."""

import ctypes
import os
import subprocess
import uuid
from pathlib import Path

CLONE_NEWNS = 0x20000


class HostError(Exception):
    """The test cannot run on this machine. This says nothing about odgm."""


def run(*command: str | Path) -> str:
    """Returns the output of a system program."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    except FileNotFoundError:
        raise HostError(f"{command[0]} is not installed") from None
    if done.returncode:
        raise HostError(f"`{' '.join(map(str, command))}` failed: {done.stderr.strip()}")
    return done.stdout.strip()


def isolate() -> None:
    """Enters a new mount namespace, so that no other process can keep a file system mounted through a cut.

    It must be called before any thread starts.
    """
    if os.geteuid() != 0:
        raise HostError("it needs root, to mount file systems")
    for device, feature in ("/dev/fuse", "FUSE"), ("/dev/loop-control", "loop devices"):
        if not os.path.exists(device):
            raise HostError(f"it needs {feature}, but {device} does not exist")
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS):
        raise HostError(f"failed to create a mount namespace: {os.strerror(ctypes.get_errno())}")
    run("mount", "--make-rslave", "/")


class BootId:
    """Replaces the boot id in the mount namespace. A node uses it to tell a power failure from a process crash."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.renew()
        run("mount", "--bind", file, "/proc/sys/kernel/random/boot_id")

    def renew(self) -> None:
        self._file.write_text(f"{uuid.uuid4()}\n")
