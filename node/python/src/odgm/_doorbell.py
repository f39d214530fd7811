"""Wakes an event loop from zenoh's threads without running Python code in them.

Python sets up and frees a frame stack whenever such a thread calls a Python function. Together with
`call_soon_threadsafe`, that costs half as much as a whole query. A write to a pipe needs no frame.
"""

import asyncio
import contextlib
import io
import os
import weakref
from collections.abc import Callable

TOKEN_BYTES = 8


class Doorbell:
    """Calls `answer` on the loop with each token that was rung. Beyond thousands of unread tokens, some are lost."""

    def __init__(self, loop: asyncio.AbstractEventLoop, answer: Callable[[bytes], None]) -> None:
        self._loop, self._answer = loop, answer
        self._reader: int | None = None
        self.ring: Callable[[bytes], object] = self._schedule
        """Never blocks. Any thread may call it, also after `close`."""
        if os.name == "posix":  # Other loops cannot wait for a pipe.
            self._reader, writer = pipe = os.pipe()
            file = io.FileIO(writer, "w", closefd=False)
            for descriptor in pipe:
                os.set_blocking(descriptor, False)
                # The pipe stays open while a query can still ring.
                weakref.finalize(file, os.close, descriptor).atexit = False
            self.ring = file.write
            loop.add_reader(self._reader, self._read, self._reader)

    def close(self) -> None:
        if self._reader is not None:
            self._loop.remove_reader(self._reader)
        self._reader, self.ring = None, lambda _: None

    def _schedule(self, token: bytes) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._answer, token)

    def _read(self, reader: int) -> None:
        tokens = os.read(reader, 32 * TOKEN_BYTES)
        while tokens:
            self._answer(tokens[:TOKEN_BYTES])
            tokens = tokens[TOKEN_BYTES:]
