"""The connection to a cluster, and the administration of its collections."""

import contextlib
import json
import os
import uuid
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any, Literal

import zenoh

from . import _contexts, _encode, _session
from ._attempt import Request
from ._background import off_loop
from ._channel import Channel, start_using_zenoh
from ._client import MAX_TIMEOUT, Client
from ._collection import Collection
from ._compat import Self
from ._dial import until_connected
from ._errors import Exists, InvalidKey, InvalidParameter, NoCollection
from ._lease import THIS_PROCESS
from ._lock import Lock
from ._monitor import open_channel
from ._opening import Opening
from ._session import File
from ._values import Duration, Json, Value
from ._waiting import is_blocking, run

_SYNC_WAIT = 5.0
_ADMIN_ATTEMPT_TIMEOUT = 10.0
"""Some administrative requests reply only after the nodes have applied the change, which takes seconds."""


def connect(
    endpoints: str | Iterable[str] | zenoh.Session | None = None,
    *,
    context: str | None = None,
    root: str | None = None,
    user: str | None = None,
    password: str | None = None,
    cacert: File | None = None,
    cert: File | None = None,
    key: File | None = None,
    wait: Duration | None = 5,
    timeout: Duration = 10,
    attempt_timeout: Duration = 3,
    zenoh_config: Mapping[str, Json] | None = None,
) -> Opening["Grid"]:
    """Connects to a cluster. Use `await` or `async with`. `odgm.connect` describes the arguments."""
    start_using_zenoh()
    defaults = _contexts.of_environment() if context is None else _contexts.named(context)
    root = _encode.key_expression((defaults.root or "odgm") if root is None else root, "root")
    if "*" in root:
        raise InvalidKey(f"invalid root {root!r}: must not contain wildcards")
    timeout, attempt = (
        _encode.positive(timeout, "timeout"),
        _encode.positive(attempt_timeout, "attempt_timeout"),
    )
    if max(timeout, attempt) > MAX_TIMEOUT:
        raise InvalidParameter(
            f"timeout and attempt_timeout must be at most {MAX_TIMEOUT:.0f} seconds"
        )
    wait = _encode.limit(wait, "wait")
    if isinstance(endpoints, zenoh.Session):
        if any(
            setting is not None
            for setting in (context, user, password, cacert, cert, key, zenoh_config)
        ):
            raise InvalidParameter(
                "credentials and zenoh_config cannot be applied to an open session"
            )
        return Opening(_open(partial(Channel, endpoints, owned=False), wait, root, timeout, attempt))
    if endpoints is None:
        endpoints = defaults.connect or "127.0.0.1:7447"
    settings = {
        **_session.login(user, password, cacert, cert, key, defaults),
        **(zenoh_config or {}),
    }
    listed = _session.endpoints(endpoints)
    return Opening(_open(partial(_dial, listed, settings, root, attempt), wait, root, timeout, attempt))


def _dial(endpoints: list[str], settings: Mapping[str, Any], root: str, timeout: float) -> Channel:
    is_one_node = len(endpoints) == 1 and "KUBERNETES_SERVICE_HOST" not in os.environ
    # A peer connects to all its endpoints, and a session with a fixed id cannot be opened twice.
    if is_one_node or settings.get("mode", "client") != "client" or "id" in settings:
        return Channel(_session.open_session(endpoints, settings, timeout), owned=True)
    return open_channel(lambda to: _session.open_session(to, settings, timeout), endpoints, root)


async def _open(dial: Callable[[], Channel], wait: float, root: str, timeout: float, attempt_timeout: float) -> "Grid":
    channel = await until_connected(lambda: off_loop("connect", dial, undo=lambda channel: run(channel.close())), wait)
    if not is_blocking():
        channel.serve_tasks()
    return Grid(Client(channel, root, timeout, attempt_timeout))


class Grid:
    """A connection to a cluster, as returned by `connect`. It belongs to one event loop."""

    def __init__(self, client: Client) -> None:
        self._client = client

    @property
    def session(self) -> zenoh.Session:
        """The zenoh session, whose calls block. With several endpoints, the first use opens it, and blocks too."""
        return self._client.channel.lasting_session()

    def collection(self, name: str) -> Collection:
        """Returns a collection without sending a request. Its calls raise `NoCollection` if it does not exist."""
        return Collection(self._client, name)

    def lock(
        self,
        path: str,
        *,
        ttl: Duration = 10,
        holder: Value = THIS_PROCESS,
        wait: Duration | None = None,
    ) -> Lock:
        """Returns the lock `collection/name`. See `Collection.lock`."""
        collection, separator, name = path.partition("/")
        if not separator:
            raise InvalidKey(f"invalid lock {path!r:.80}: must be COLLECTION/NAME")
        return self.collection(collection).lock(name, ttl=ttl, holder=holder, wait=wait)

    async def create_collection(
        self,
        name: str,
        *,
        partitions: int | None = None,
        replication: Literal["raft", "mst", "eventual", "none"] | None = None,
        replicas: int | None = None,
        indexes: Mapping[str, str] | Iterable[Mapping[str, str]] = (),
        capture: str | Mapping[str, Any] | Iterable[str | Mapping[str, Any]] = (),
        series: Duration | None = None,
        exist_ok: bool = False,
        **description: Json,
    ) -> Collection:
        """Creates a collection."""
        collection = self.collection(name)
        if isinstance(indexes, Mapping):
            indexes = [
                {"name": index, "path": pointer} for index, pointer in indexes.items()
            ]
        captures = [capture] if isinstance(capture, str | Mapping) else list(capture)
        if series is not None and not captures:
            raise InvalidParameter("series needs a capture")
        fields = {
            "partitions": partitions,
            "replication": replication,
            "replicas": replicas,
            "indexes": list(indexes) or None,
            "capture": [_capture(capture, series) for capture in captures] or None,
            **description,
        }
        body = {field: value for field, value in fields.items() if value is not None}
        with contextlib.suppress(*[Exists] if exist_ok else []):
            await self.admin(f"collections/{name}", "create", body)
        self._client.forget(name)
        return collection

    async def apply_collection(self, name: str, *, dry_run: bool = False, **description: Json) -> dict[str, Any]:
        """Creates a collection, or applies what has changed in its description. Never deletes data."""
        path = f"collections/{self.collection(name).name}"
        applied: dict[str, Any] = await self.admin(path, "plan" if dry_run else "apply", description)
        self._client.forget(name)
        return applied

    async def delete_collection(self, name: str, *, missing_ok: bool = False) -> None:
        """Deletes a collection with all its objects."""
        with contextlib.suppress(*[NoCollection] if missing_ok else []):
            await self.admin(f"collections/{_encode.collection_name(name)}", "delete")

    async def admin(
        self,
        path: str,
        op: str | None = None,
        body: Json = None,
        **parameters: str | int,
    ) -> Any:
        """Sends a request to a path under `@admin`, such as `collections` or `nodes/odgm-0`, and returns its JSON."""
        client = self._client
        key = f"{client.root}/@admin/{'/'.join(map(_encode.name, path.split('/')))}"
        rid = None if op in (None, "list", "status") else uuid.uuid4().hex
        payload = None if body is None else _encode.to_json(body).encode()
        request = Request({"op": op, "rid": rid, **parameters}, payload)
        reply = await client.ask(
            key,
            request,
            attempt_timeout=max(client.attempt_timeout, _ADMIN_ATTEMPT_TIMEOUT),
        )
        return json.loads(reply.samples[0].payload.to_bytes())

    async def synced(self, collection: str, objects: str = "", *, wait: Duration | None = None) -> bool:
        """Returns whether this robot and its site have exchanged all changes from before the call.

        `objects` is a prefix of ids. With `wait`, waits that long, at most an hour. Otherwise returns at once
        while the site is unreachable, and within 5 s. Raises `NotFound` if nothing syncs the objects.
        """
        client = self._client
        key = f"{client.root}/@sync/{'/'.join(map(_encode.name, [collection, objects] if objects else [collection]))}"
        wait = _encode.seconds(wait, "wait") if isinstance(wait, str | timedelta) else wait
        request = Request({"wait": f"{max(round(wait * 1000), 1)}ms" if wait else None})
        timeout = client.timeout + (wait or _SYNC_WAIT)
        reply = await client.ask(key, request, timeout=timeout, attempt_timeout=timeout, takes_turn=False)
        return bool(json.loads(reply.samples[0].payload.to_bytes())["synced"])

    async def close(self) -> None:
        """Releases locks and claims, ends watches and caches, and closes the session. Runs at exit if omitted."""
        await self._client.channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _kind: object = None, raised: BaseException | None = None, *_: object) -> None:
        await self._client.channel.close(raised)


def _capture(capture: str | Mapping[str, Any], series: Duration | None) -> dict[str, Any]:
    fields: dict[str, Any] = {"keys": capture} if isinstance(capture, str) else dict(capture)
    if series is not None:
        fields.setdefault("series", series)
    for name in "ttl", "every", "series":
        if isinstance(duration := fields.get(name), int | float | timedelta):
            fields[name] = _encode.millis(_encode.positive(duration, name))
    return fields
