"""Local files, which are read and written one chunk at a time and outside the event loop."""

import asyncio
import contextlib
import errno
import hashlib
import os
import shutil
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO, TypeAlias, TypeVar

from .._waiting import is_blocking
from .manifest import Manifest

FilePath: TypeAlias = str | os.PathLike[str]
_T = TypeVar("_T")
_READ_BYTES = 1 << 20
_MAX_NAME_BYTES = 246
"""Longer names are replaced by their hash, so that the suffix fits."""


async def offload(work: Callable[[], _T]) -> _T:
    return work() if is_blocking() else await asyncio.to_thread(work)


def open_regular(path: FilePath) -> BinaryIO:
    # Opening a pipe would wait for its writer.
    if not stat.S_ISREG(os.stat(path).st_mode):
        raise OSError(errno.EINVAL, "not a regular file", os.fspath(path))
    return open(path, "rb")


def size_of(file: BinaryIO) -> int:
    return os.fstat(file.fileno()).st_size


def is_executable(file: BinaryIO) -> bool:
    return bool(os.fstat(file.fileno()).st_mode & stat.S_IXUSR)


async def read_chunk(file: BinaryIO, offset: int, size: int) -> tuple[str, bytes]:
    def read() -> tuple[str, bytes]:
        file.seek(offset)
        content = file.read(size)
        return hashlib.sha256(content).hexdigest(), content

    return await offload(read)


async def equals(file: BinaryIO, manifest: Manifest) -> bool:
    if size_of(file) != manifest.size:
        return False
    whole = hashlib.sha256()
    file.seek(0)
    for _ in range(0, manifest.size, _READ_BYTES):
        await offload(lambda: whole.update(file.read(_READ_BYTES)))
    return whole.hexdigest() == manifest.sha256


class Target:
    """The destination of a download. The new version grows in `.NAME.partial` beside it, which is locked meanwhile."""

    def __init__(self, path: Path, old: BinaryIO | None, partial: BinaryIO) -> None:
        self._path = path
        self.old = old
        self.partial = partial

    async def is_current(self, manifest: Manifest) -> bool:
        if self.old is None or (manifest.executable and not is_executable(self.old)):
            return False
        return await equals(self.old, manifest)

    def prepare(self, size: int) -> None:
        """Cuts the partial file to at most `size`, and fails unless the rest fits on the disk."""
        self.partial.truncate(min(size_of(self.partial), size))
        needed = size - os.fstat(self.partial.fileno()).st_blocks * 512
        disk = shutil.disk_usage(self._path.parent)
        # Some file systems report no size.
        if disk.total > 0 and disk.free < needed:
            message = f"out of disk space: {needed} bytes are needed, {disk.free} are free"
            raise OSError(errno.ENOSPC, message, str(self._path))

    async def write(self, offsets: list[int], content: bytes) -> None:
        def write() -> None:
            for offset in offsets:
                self.partial.seek(offset)
                self.partial.write(content)
            self.partial.flush()

        await offload(write)

    async def replace(self, manifest: Manifest) -> None:
        """Replaces the destination durably, and keeps its permissions. Whoever may read an executable may run it."""
        await offload(lambda: os.fsync(self.partial.fileno()))
        # Only root may give a file away, and some file systems have neither owners nor modes.
        with contextlib.suppress(OSError):
            old = self._path.stat()
            os.fchmod(self.partial.fileno(), old.st_mode & 0o777)
            os.fchown(self.partial.fileno(), old.st_uid, old.st_gid)
        if manifest.executable:
            with contextlib.suppress(OSError):
                mode = os.fstat(self.partial.fileno()).st_mode & 0o777
                os.fchmod(self.partial.fileno(), mode | (mode & 0o444) >> 2)
        if not _has_its_name(self.partial):
            raise OSError(errno.ENOENT, "the partial file was removed during the download", str(self._path))
        # Not in a thread, which a cancelled task would leave running without the lock.
        os.replace(self.partial.name, self._path)
        await offload(self._sync_directory)

    def _sync_directory(self) -> None:
        directory = os.open(self._path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)

    def discard(self) -> None:
        with contextlib.suppress(OSError):
            if _has_its_name(self.partial):
                os.unlink(self.partial.name)


def _has_its_name(partial: BinaryIO) -> bool:
    """After a rename or a removal, the name may belong to another download."""
    try:
        return os.path.samestat(os.fstat(partial.fileno()), os.stat(partial.name))
    except FileNotFoundError:
        return False


@contextlib.contextmanager
def open_target(given: FilePath) -> Iterator[Target]:
    import fcntl  # Windows lacks it, but can use the rest of the package.

    if os.fspath(given).endswith("/"):
        raise OSError(errno.EINVAL, "not a regular file", os.fspath(given))
    path = Path(os.path.realpath(given))
    encoded = os.fsencode(path.name)
    stem = hashlib.sha256(encoded).hexdigest() if len(encoded) > _MAX_NAME_BYTES else path.name
    with contextlib.ExitStack() as files:
        old = files.enter_context(open_regular(path)) if os.path.lexists(path) else None
        mode = path.stat().st_mode & 0o777 | 0o600 if old else 0o666

        def create(name: str, flags: int) -> int:
            return os.open(name, flags | os.O_CREAT | os.O_NOFOLLOW, mode)

        partial = files.enter_context(open(path.with_name(f".{stem}.partial"), "r+b", opener=create))
        try:
            fcntl.flock(partial, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_held = _has_its_name(partial)
        except BlockingIOError:
            is_held = False
        if not is_held:
            raise BlockingIOError(errno.EAGAIN, "another download is writing this file", str(path))
        yield Target(path, old, partial)
