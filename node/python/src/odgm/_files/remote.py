"""The requests for one stored file. Their timeout adapts to the link, and they wait out outages."""

import contextlib
import hashlib
import json
import os
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from .. import _decode, _encode
from .._attempt import Attempt, Request
from .._client import Client
from .._errors import (
    Busy,
    Compacted,
    Conflict,
    DamagedFile,
    Exists,
    InvalidParameter,
    NotFound,
    NotLeader,
    OutcomeUnknown,
    Unsupported,
)
from .._listing import Listing
from .._values import Item
from .manifest import FILE_ENCODING, Manifest

_T = TypeVar("_T")
_CHUNK_PREFIX = "odgm.chunk."
_PAGE = 128
_UPLOAD_REVISION = 2**53 - 1
_MIN_TIMEOUT = 10.0
_MAX_OUTAGE = 120.0


class Remote:
    def __init__(self, client: Client, collection: str, object_id: str) -> None:
        self.client = client
        self._collection = collection
        self._object = _encode.name(object_id)
        self._timeout = _MIN_TIMEOUT

    def __str__(self) -> str:
        return f"{self._collection}/{self._object}"

    async def check(self) -> None:
        """Fails within the grid's timeout if the collection cannot have files, or no node responds."""
        meta = await self.client.ask(f"{self.client.root}/@meta/{self._collection}", Request())
        if (kind := json.loads(meta.samples[0].payload.to_bytes())["replication"]) in ("mst", "eventual"):
            raise Unsupported(f"files need a raft or none collection, but {self._collection} is {kind}")

    async def own_value(self) -> Item | None:
        return await self._read(self._object, Request())

    async def version(self) -> tuple[Manifest, int]:
        """Returns the manifest, and the revision at which it was read."""
        if (item := await self.own_value()) is None:
            raise NotFound(f"there is no file {self}")
        if item.encoding != FILE_ENCODING:
            raise InvalidParameter(f"{self} is not a file, but an ordinary value")
        if (manifest := Manifest.parse(item.value)) is None:
            raise self.damaged("its manifest is invalid")
        return manifest, item.revision

    async def chunks(self) -> tuple[set[str], Item | None]:
        """Returns the stored chunks, and the first, which has the revision of the object at the start of the list."""

        async def listed(_: float) -> tuple[set[str], Item | None]:
            stored: set[str] = set()
            first: Item | None = None
            listing = Listing(self.client, self._collection, self._key("$*"), {})
            async for item in listing.items(None, _PAGE, keys_only=True):
                stored.add(item.key.removeprefix(self._key("")))
                first = first or item
            return stored, first

        return await self._repeat(listed)

    async def get_chunk(self, chunk: str, revision: int) -> bytes:
        """Returns a verified chunk. The request also keeps the other chunks of its version from being removed."""
        if (item := await self._read(self._key(chunk), Request(attachment=str(revision).encode()))) is None:
            raise NotFound(f"the file {self} lacks the chunk {chunk}; put it again")
        if hashlib.sha256(item.value).hexdigest() != chunk:
            remedy = f"delete {self._collection}/{item.key}, and put the file again"
            raise self.damaged(f"a chunk has the wrong hash; {remedy}")
        return item.value

    async def announce(self, size: int) -> None:
        """Fails if the disk or the quota has no space for chunks of this size."""
        with contextlib.suppress(Conflict):
            await self._put(self._object, str(size).encode(), "odgm/upload", if_revision=_UPLOAD_REVISION)

    async def put_chunk(self, chunk: str, content: bytes) -> None:
        await self._put(self._key(chunk), content, "odgm/chunk")

    async def commit(self, manifest: Manifest, seen: Item | None) -> bool:
        """Returns false if the object has changed since `seen`."""
        condition = {"if_revision": seen.revision, "incarnation": seen.incarnation} if seen else {"if_absent": True}
        try:
            await self._put(self._object, manifest.encode(), FILE_ENCODING, **condition)
        except (Conflict, Exists, Compacted):
            return False
        return True

    async def withdraw(self, manifest: Manifest) -> None:
        """Deletes the chunks of a refused version, until another client changes the object."""
        stored, seen = await self.chunks()
        if seen is None:
            return
        used = (await self.version())[0].chunks if await self.own_value() else []
        for chunk in stored.intersection(manifest.chunks).difference(used):
            condition = {"if_revision": seen.revision, "incarnation": seen.incarnation}
            request = Request({"op": "delete", "rid": os.urandom(16).hex(), **condition})
            reply = await self._ask("@cmd", self._key(chunk), request)
            seen = _decode.item(reply.samples[0], self.client.root_chunks + 2)

    def damaged(self, problem: str) -> DamagedFile:
        return DamagedFile(f"the file {self} is damaged: {problem}")

    def _key(self, chunk: str) -> str:
        return f"{self._object}/{_CHUNK_PREFIX}{chunk}"

    async def _read(self, key: str, request: Request) -> Item | None:
        try:
            reply = await self._ask("", key, request)
        except NotFound:
            return None
        return _decode.item(reply.samples[0], self.client.root_chunks + 1)

    async def _put(self, key: str, content: bytes, encoding: str, **condition: object) -> None:
        parameters = {"op": "put", "rid": os.urandom(16).hex(), **condition}
        await self._ask("@cmd", key, Request(parameters, content, encoding))

    async def _ask(self, plane: str, key: str, request: Request) -> Attempt:
        return await self._repeat(
            lambda timeout: self.client.ask(
                lambda: self.client.locate(plane, self._collection, self._object, key),
                request,
                self._collection,
                timeout=timeout,
                attempt_timeout=timeout,
                names_object=True,
                takes_turn=False,
            )
        )

    async def _repeat(self, call: Callable[[float], Awaitable[_T]]) -> _T:
        deadline = time.monotonic() + max(_MAX_OUTAGE, self.client.timeout)
        while True:
            started = time.monotonic()
            try:
                return await call(min(self._timeout, deadline - started))
            except (OutcomeUnknown, Busy, NotLeader) as error:
                if not error.retry or time.monotonic() + 1 >= deadline:
                    raise
            finally:
                self._timeout = max(_MIN_TIMEOUT, 4 * (time.monotonic() - started))
            await self.client.channel.sleep(0.1)
