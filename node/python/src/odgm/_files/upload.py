"""An upload sends the missing chunks, and puts the manifest if the object is as it was when a list showed them all."""

import contextlib
import hashlib
import os
import random
import time
from typing import BinaryIO

from .._errors import Conflict, Error, Exists, Quota, TooLarge
from .local import FilePath, is_executable, open_regular, read_chunk
from .manifest import FILE_ENCODING, MAX_VALUE_BYTES, Manifest
from .remote import Remote
from .report import Progress, Reporter, Transferred

_CHUNK_BYTES = 256 << 10
_MANIFEST_BYTES = 140
"""The size of a manifest without chunks, at most."""
_HASH_BYTES = 67
_EXECUTABLE_BYTES = 18
_ROUNDS = 10
"""Number of rounds without more chunks than ever, after which an object is changing too often."""


async def put_file(remote: Remote, path: FilePath, progress: Progress | None) -> Transferred:
    with open_regular(path) as source:
        await remote.check()
        reporter = Reporter(progress)
        limit = MAX_VALUE_BYTES
        while True:
            manifest = await _describe(source, limit)
            try:
                return await _store(remote, source, manifest, reporter)
            except TooLarge as refusal:  # Only a refusal tells the limit of the collection and its node.
                if refusal.details.get("limit", limit) >= limit:
                    raise
                limit = refusal.details["limit"]
            except Quota:
                with contextlib.suppress(Error):  # What remains is removed after the grace period.
                    await remote.withdraw(manifest)
                raise


def _changed(source: BinaryIO) -> OSError:
    return OSError(f"{source.name}: the file changed during the upload")


async def _describe(source: BinaryIO, limit: int) -> Manifest:
    """Hashes a file, for values of up to `limit` bytes."""
    before = os.fstat(source.fileno())
    size = before.st_size
    chunk_size = min(_CHUNK_BYTES, limit)
    executable = is_executable(source)
    largest = max(limit - _MANIFEST_BYTES - (_EXECUTABLE_BYTES if executable else 0), 0) // _HASH_BYTES * chunk_size
    if size > largest or largest == 0:
        raise TooLarge(f"the file has {size} bytes; with limits.value_bytes of {limit}, the limit is {largest}")
    whole = hashlib.sha256()
    chunks = []
    for offset in range(0, size, chunk_size):
        chunk, content = await read_chunk(source, offset, chunk_size)
        whole.update(content)
        chunks.append(chunk)
    after = os.fstat(source.fileno())
    # The files of /proc report a size of 0.
    if (after.st_size, after.st_mtime_ns) != (size, before.st_mtime_ns) or source.read(1):
        raise _changed(source)
    return Manifest(size, whole.hexdigest(), chunk_size, chunks, executable)


async def _store(remote: Remote, source: BinaryIO, manifest: Manifest, reporter: Reporter) -> Transferred:
    most_chunks = rounds = 0
    has_written = False
    while rounds < _ROUNDS:
        started = time.monotonic()
        if (own := await remote.own_value()) and own.encoding != FILE_ENCODING:
            raise Exists(f"{remote} is not a file, but an ordinary value; delete it first")
        stored, first = await remote.chunks()
        # Another upload is waited for, because it ends.
        rounds += len(stored) <= most_chunks
        most_chunks = max(most_chunks, len(stored))
        if missing := {chunk: offsets for chunk, offsets in manifest.offsets().items() if chunk not in stored}:
            if len(missing) > 1:
                await remote.announce(sum(manifest.size_at(offsets[0]) for offsets in missing.values()))
            for wanted, offsets in reporter.each(manifest, missing):
                chunk, content = await read_chunk(source, offsets[0], manifest.size_at(offsets[0]))
                if chunk != wanted:
                    raise _changed(source)
                await remote.put_chunk(chunk, content)
        elif own and Manifest.parse(own.value) == manifest and not has_written:
            return reporter.result(manifest, changed=False)
        elif await remote.commit(manifest, own or first):
            return reporter.result(manifest, changed=True)
        else:
            await remote.client.channel.sleep(time.monotonic() - started + random.random() / 2)
        has_written = True
    raise Conflict(f"other clients change {remote} or its entries too often")
