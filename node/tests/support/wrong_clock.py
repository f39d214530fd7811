"""Shifts the wall clock of a node."""

import subprocess
from pathlib import Path

from nodes import Node

SOURCE = """
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, id, time);
    if (id == CLOCK_REALTIME) time->tv_sec += atol(getenv("SECONDS_AHEAD"));
    return result;
}
"""


def set_clock(node: Node, directory: Path, ahead: int) -> None:
    """Takes effect at the next start."""
    if not (library := directory / "clock.so").exists():
        subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=SOURCE, text=True, check=True)
    node.environment = {"LD_PRELOAD": str(library), "SECONDS_AHEAD": str(ahead)}
