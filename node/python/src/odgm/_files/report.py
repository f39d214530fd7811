"""The progress and the result of a transfer."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TypeAlias

from .manifest import Manifest

Progress: TypeAlias = Callable[[int, int], object]


@dataclass(frozen=True, slots=True, kw_only=True)
class Transferred:
    """The result of an upload or a download."""

    size: int
    sha256: str
    transferred: int
    """The size of the chunks that were sent or received."""
    changed: bool
    """False if the destination already had this version, and was left as it is."""


class Reporter:
    def __init__(self, progress: Progress | None) -> None:
        self._progress = progress
        self._transferred = 0

    def each(self, manifest: Manifest, missing: dict[str, list[int]]) -> Iterator[tuple[str, list[int]]]:
        """Yields the missing chunks with their offsets, and counts each when the caller has transferred it."""
        total = self._transferred + sum(manifest.size_at(offsets[0]) for offsets in missing.values())
        for chunk, offsets in missing.items():
            yield chunk, offsets
            self._transferred += manifest.size_at(offsets[0])
            if self._progress is not None:
                self._progress(self._transferred, total)

    def result(self, manifest: Manifest, *, changed: bool) -> Transferred:
        return Transferred(size=manifest.size, sha256=manifest.sha256, transferred=self._transferred, changed=changed)
