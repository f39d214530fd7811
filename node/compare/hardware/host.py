"""Namespaces, signals, system programs and the helper processes that serve the devices."""
import contextlib
import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000
INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


@contextlib.contextmanager
def uninterrupted() -> Iterator[None]:
    """Defers interrupts until the end of the block. Programs that start in it never receive them."""
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, INTERRUPTS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


@contextlib.contextmanager
def cleanup() -> Iterator[contextlib.ExitStack]:
    """Returns an exit stack whose callbacks cannot be interrupted."""
    stack = contextlib.ExitStack()
    try:
        yield stack
    finally:
        with uninterrupted():
            stack.close()


def unshare(flags: int) -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(flags):
        raise OSError(f"failed to create a namespace, which needs root: {os.strerror(ctypes.get_errno())}")


def isolate() -> None:
    """Enters new mount and network namespaces. The kernel removes their contents when their last process exits."""
    unshare(CLONE_NEWNS | CLONE_NEWNET)
    run("mount", "--make-rslave", "/")
    run("ip", "link", "set", "lo", "up")


def compile_helper(name: str, directory: Path) -> Path:
    run("cc", "-O2", "-Wall", "-Wextra", "-o", directory / name, Path(__file__).with_name(f"{name}.c"))
    return directory / name


@contextlib.contextmanager
def helper(program: Path, *arguments: Path | int, descriptors: Sequence[int] = ()) -> Iterator[None]:
    """Runs a program that prints a line when it is ready, and exits at the end of its input."""
    # In its own session, the helper survives Ctrl-C and can serve an unmount.
    with subprocess.Popen([program, *map(str, arguments)], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                          pass_fds=descriptors, start_new_session=True) as process:
        if not process.stdout or not process.stdout.readline():
            raise OSError(f"{program.name} failed to start")
        try:
            os.sched_setscheduler(process.pid, os.SCHED_FIFO, os.sched_param(1))
        except PermissionError:
            print(f"{program.name} has no real-time priority, so its delay grows under load", file=sys.stderr)
        yield
