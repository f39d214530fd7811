"""A download takes each chunk from the partial file, the old file or the cluster, in that order."""

from .._errors import DamagedFile, NotFound
from .local import FilePath, Target, equals, open_target, read_chunk, size_of
from .manifest import Manifest
from .remote import Remote
from .report import Progress, Reporter, Transferred


async def get_file(remote: Remote, path: FilePath, progress: Progress | None) -> Transferred:
    await remote.check()
    manifest, revision = await remote.version()
    reporter = Reporter(progress)
    with open_target(path) as target:
        while not await target.is_current(manifest):
            try:
                target.prepare(manifest.size)
                for chunk, offsets in reporter.each(manifest, await _reuse(manifest, target)):
                    await target.write(offsets, await remote.get_chunk(chunk, revision))
                if not await equals(target.partial, manifest):
                    raise remote.damaged("its content does not have the hash in its manifest; put it again")
            except NotFound:  # The version may have been replaced and removed, during a long pause or by a mirror.
                earlier = manifest
                manifest, revision = await remote.version()
                if manifest == earlier:
                    raise
            except (OSError, DamagedFile):
                target.discard()
                raise
            else:
                await target.replace(manifest)
                return reporter.result(manifest, changed=True)
        target.discard()
        return reporter.result(manifest, changed=False)


async def _reuse(manifest: Manifest, target: Target) -> dict[str, list[int]]:
    """Fills the partial file with the chunks that are on this machine, and returns the offsets of the others."""
    missing: dict[str, list[int]] = {}
    written = size_of(target.partial)
    for index, wanted in enumerate(manifest.chunks):
        offset = index * manifest.chunk_size
        if offset >= written or (await read_chunk(target.partial, offset, manifest.chunk_size))[0] != wanted:
            missing.setdefault(wanted, []).append(offset)
    if target.old and missing:
        for offset in range(0, size_of(target.old), manifest.chunk_size):
            chunk, content = await read_chunk(target.old, offset, manifest.chunk_size)
            if offsets := missing.pop(chunk, None):
                await target.write(offsets, content)
    return missing
