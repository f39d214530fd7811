"""A file system on a loop device whose cache flushes are delayed by `slow_disk.c`."""
import contextlib
import os
import statistics
import time
from collections.abc import Iterator
from pathlib import Path

from .host import helper, run, uninterrupted

# Only the blocks that were written use memory.
DISK_BYTES = 16 << 30
# Without a journal, each sync is one flush. With one, a sync that extends a file would be two.
MKFS = "mkfs.ext4 -q -b 4096 -N 32768 -O ^has_journal -E nodiscard,lazy_itable_init=0"
PROBES = 21


@contextlib.contextmanager
def slow_disk(program: Path, mount_point: Path, flush_ms: float) -> Iterator[None]:
    """Mounts an empty file system. `program` is the compiled `slow_disk.c`."""
    image = mount_point.with_suffix(".image")
    image.touch()
    with contextlib.ExitStack() as stack:
        with uninterrupted():
            stack.enter_context(helper(program, image, DISK_BYTES, round(flush_ms * 1e6)))
            stack.callback(run, "umount", "--lazy", image)
            run(*MKFS.split(), image)
            # The kernel frees this loop device with the mount, even if this process is killed.
            run("mount", "-t", "ext4", "-o", "loop", image, mount_point)
            stack.callback(run, "umount", mount_point)
        yield


def measure_sync_ms(directory: Path) -> float:
    """Returns the median time to append a block to a file and sync it."""
    path, times = directory / "probe", []
    with path.open("wb", buffering=0) as file:
        for _ in range(PROBES):
            start = time.perf_counter()
            file.write(bytes(4096))
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - start)
    path.unlink()
    return statistics.median(times) * 1e3
