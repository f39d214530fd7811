"""One version of a file."""

import json
import re
from dataclasses import dataclass

FILE_ENCODING = "odgm/file"
MAX_VALUE_BYTES = 8 << 20
_HASH = re.compile("[0-9a-f]{64}")


@dataclass(frozen=True)
class Manifest:
    size: int
    sha256: str
    chunk_size: int
    chunks: list[str]
    executable: bool = False

    @staticmethod
    def parse(payload: bytes) -> "Manifest | None":
        try:
            fields = json.loads(payload)
        except (ValueError, RecursionError):
            return None
        match fields:
            case {"size": int(size), "sha256": sha256, "chunk_size": int(chunk_size), "chunks": list(chunks)} if (
                size >= 0
                and 1 <= chunk_size <= MAX_VALUE_BYTES
                and len(chunks) == -(-size // chunk_size)
                and all(isinstance(text, str) and _HASH.fullmatch(text) for text in (sha256, *chunks))
            ):
                return Manifest(size, sha256, chunk_size, chunks, fields.get("executable") is True)
        return None

    def encode(self) -> bytes:
        members = {name: value for name, value in vars(self).items() if value is not False}
        return json.dumps(members, separators=(",", ":")).encode()

    def offsets(self) -> dict[str, list[int]]:
        """Returns where each distinct chunk occurs."""
        offsets: dict[str, list[int]] = {}
        for index, chunk in enumerate(self.chunks):
            offsets.setdefault(chunk, []).append(index * self.chunk_size)
        return offsets

    def size_at(self, offset: int) -> int:
        return min(self.chunk_size, self.size - offset)
