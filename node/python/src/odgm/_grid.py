"""The connection to a cluster, and the administration of its collections."""

import contextlib
import json
import os
import uuid
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any, Literal, Self

import zenoh

from . import _encode, _session
from ._attempt import Request
from ._channel import Channel, start_using_zenoh
from ._client import MAX_TIMEOUT, Client
from ._collection import Collection
from ._errors import Exists, InvalidKey, InvalidParameter, NoCollection
from ._lock import Lock
from ._monitor import open_channel
from ._session import File
from ._values import Duration, Json, Value

_ADMIN_ATTEMPT_TIMEOUT = 10.0
"""Some administrative requests reply only after the nodes have applied the change, which takes seconds."""


def connect(
    endpoints: str | Iterable[str] | zenoh.Session | None = None,
    *,
    root: str = "odgm",
    user: str | None = None,
    password: str | None = None,
    cacert: File | None = None,
    cert: File | None = None,
    key: File | None = None,
    timeout: Duration = 10,
    attempt_timeout: Duration = 3,
    zenoh_config: Mapping[str, Json] | None = None,
) -> "Grid":
    """Connects to a cluster. The grid moves to another endpoint when its node cannot serve it.

    An omitted endpoint or credential is taken from the same `ODGM_` variable as in the command line.

    Args:
        endpoints: Such as `"a:7447,b:7447"` or `["tls/a:7447"]`; by default `127.0.0.1:7447`. An open zenoh session
            is used as it is, and is not closed with the grid.
        root: The `cluster.root` of the nodes.
        cacert: PEM file with the authorities that signed the certificates of the nodes.
        cert: PEM file with the client certificate, whose private key is in the file `key`.
        timeout: Limit of each request, including its retries. A write is retried for at most 45 s by default.
        attempt_timeout: Limit of one attempt. Raise it for large values on slow links.
        zenoh_config: Further zenoh settings, such as `{"transport/link/tx/lease": 3000}`.
    """
    start_using_zenoh()
    root = _encode.key_expression(root, "root")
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
    if isinstance(endpoints, zenoh.Session):
        if any(
            setting is not None
            for setting in (user, password, cacert, cert, key, zenoh_config)
        ):
            raise InvalidParameter(
                "credentials and zenoh_config cannot be applied to an open session"
            )
        return Grid(Client(Channel(endpoints, owned=False), root, timeout, attempt))
    if endpoints is None:
        endpoints = os.environ.get("ODGM_CONNECT") or "127.0.0.1:7447"
    settings = {
        **_session.login(user, password, cacert, cert, key),
        **(zenoh_config or {}),
    }
    listed = _session.endpoints(endpoints)
    # A peer connects to all its endpoints, and a session with a fixed id cannot be opened twice.
    if len(listed) == 1 or settings.get("mode", "client") != "client" or "id" in settings:
        channel = Channel(_session.open_session(listed, settings, attempt), owned=True)
    else:
        channel = open_channel(lambda to: _session.open_session(to, settings, attempt), listed, root)
    return Grid(Client(channel, root, timeout, attempt))


class Grid:
    """A connection to a cluster, as returned by `connect`. Any thread may use it, but no forked process."""

    def __init__(self, client: Client) -> None:
        self._client = client

    @property
    def session(self) -> zenoh.Session:
        """The zenoh session, for example to publish or get captured keys.

        With several endpoints, the first use opens a separate session, which only zenoh moves to another node.
        """
        return self._client.channel.lasting_session()

    def collection(self, name: str) -> Collection:
        """Returns a collection without sending a request. Its calls raise `NoCollection` if it does not exist."""
        return Collection(self._client, name)

    def lock(
        self,
        path: str,
        *,
        ttl: Duration = 10,
        holder: Value = "",
        wait: Duration | None = None,
    ) -> Lock:
        """Returns the lock `collection/name`. See `Collection.lock`."""
        collection, separator, name = path.partition("/")
        if not separator:
            raise InvalidKey(f"invalid lock {path!r:.80}: must be COLLECTION/NAME")
        return self.collection(collection).lock(name, ttl=ttl, holder=holder, wait=wait)

    def create_collection(
        self,
        name: str,
        *,
        partitions: int | None = None,
        replication: Literal["raft", "mst", "eventual", "none"] | None = None,
        replicas: int | None = None,
        indexes: Mapping[str, str] | Iterable[Mapping[str, str]] = (),
        capture: str | Mapping[str, Any] | Iterable[str | Mapping[str, Any]] = (),
        exist_ok: bool = False,
        **description: Json,
    ) -> Collection:
        """Creates a collection.

        Args:
            indexes: Names with their JSON pointers, such as `{"battery": "/battery"}`, or a list of descriptions.
            capture: Key expressions whose puts and deletes are stored, such as `"fleet/**"`, or descriptions such as
                `{"keys": "fleet/**", "object_chunks": 2, "ttl": 3600}`.
            exist_ok: Returns an existing collection as it is, instead of raising `Exists`.
            description: Further fields of the description, such as `partition_by`, `events` and `limits`.
        """
        collection = self.collection(name)
        if isinstance(indexes, Mapping):
            indexes = [
                {"name": index, "path": pointer} for index, pointer in indexes.items()
            ]
        captures = [capture] if isinstance(capture, str | Mapping) else capture
        fields = {
            "partitions": partitions,
            "replication": replication,
            "replicas": replicas,
            "indexes": list(indexes) or None,
            "capture": [_capture(capture) for capture in captures] or None,
            **description,
        }
        body = {field: value for field, value in fields.items() if value is not None}
        with contextlib.suppress(*[Exists] if exist_ok else []):
            self.admin(f"collections/{name}", "create", body)
        self._client.forget(name)
        return collection

    def delete_collection(self, name: str, *, missing_ok: bool = False) -> None:
        """Deletes a collection with all its objects."""
        with contextlib.suppress(*[NoCollection] if missing_ok else []):
            self.admin(f"collections/{_encode.collection_name(name)}", "delete")

    def admin(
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
        reply = client.ask(
            lambda: key,
            request,
            attempt_timeout=max(client.attempt_timeout, _ADMIN_ATTEMPT_TIMEOUT),
        )
        return json.loads(reply.samples[0].payload.to_bytes())

    def close(self) -> None:
        """Releases the locks, ends the watches and caches, and closes the session. Runs at exit if it is omitted."""
        self._client.channel.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _capture(capture: str | Mapping[str, Any]) -> dict[str, Any]:
    fields = {"keys": capture} if isinstance(capture, str) else dict(capture)
    for name in "ttl", "every", "series":
        if isinstance(duration := fields.get(name), int | float | timedelta):
            fields[name] = _encode.millis(_encode.positive(duration, name))
    return fields
