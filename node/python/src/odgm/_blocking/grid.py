"""The blocking connection to a cluster."""

from collections.abc import Iterable, Mapping
from typing import Any, Literal

import zenoh

from .. import aio
from .._compat import Self
from .._lease import THIS_PROCESS
from .._session import File
from .._values import Duration, Json, Value
from .._waiting import run
from .collection import Collection
from .coordination import Lock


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
) -> "Grid":
    """Connects to a cluster. The grid moves to another endpoint when its node cannot serve it.

    An omitted endpoint or credential is taken from the same `ODGM_` variable as in the command line.

    Args:
        endpoints: Such as `"a:7447,b:7447"` or `["tls/a:7447"]`; by default `127.0.0.1:7447`. An open zenoh session
            is used as it is, and is not closed with the grid.
        context: A context of the command line, which supplies the defaults instead of the variables.
        root: The `cluster.root` of the nodes; by default `odgm`.
        cacert: PEM file with the authorities that signed the certificates of the nodes.
        cert: PEM file with the client certificate, whose private key is in the file `key`.
        wait: How long to wait for a node that is still starting; `None` for no limit. A rejected login fails sooner.
        timeout: Limit of each request, including its retries. A write is retried for at most 45 s by default.
        attempt_timeout: Limit of one attempt. Raise it for large values on slow links.
        zenoh_config: Further zenoh settings, such as `{"transport/link/tx/lease": 3000}`.
    """
    opening = aio.connect(
        endpoints,
        context=context,
        root=root,
        user=user,
        password=password,
        cacert=cacert,
        cert=cert,
        key=key,
        wait=wait,
        timeout=timeout,
        attempt_timeout=attempt_timeout,
        zenoh_config=zenoh_config,
    )
    return Grid(run(opening))


class Grid:
    """A connection to a cluster, as returned by `connect`. Any thread may use it, but no forked process."""

    def __init__(self, core: aio.Grid) -> None:
        self._core = core
        self._client = core._client

    @property
    def session(self) -> zenoh.Session:
        """The zenoh session, for example to publish or get captured keys.

        With several endpoints, the first use opens a separate session, which only zenoh moves to another node.
        """
        return self._core.session

    def collection(self, name: str) -> Collection:
        """Returns a collection without sending a request. Its calls raise `NoCollection` if it does not exist."""
        return Collection(self._core.collection(name))

    def lock(
        self,
        path: str,
        *,
        ttl: Duration = 10,
        holder: Value = THIS_PROCESS,
        wait: Duration | None = None,
    ) -> Lock:
        """Returns the lock `collection/name`. See `Collection.lock`."""
        return Lock(self._core.lock(path, ttl=ttl, holder=holder, wait=wait))

    def create_collection(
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
        """Creates a collection.

        Args:
            indexes: Names with their JSON pointers, such as `{"battery": "/battery"}`, or a list of descriptions.
            capture: Key expressions whose puts and deletes are stored, such as `"fleet/**"`, or descriptions such as
                `{"keys": "fleet/**", "object_chunks": 2, "ttl": 3600}`.
            series: Keeps every captured sample for this long, such as `"30d"`.
            exist_ok: Returns an existing collection as it is, instead of raising `Exists`.
            description: Further fields of the description, such as `partition_by`, `events` and `limits`.
        """
        creating = self._core.create_collection(
            name,
            partitions=partitions,
            replication=replication,
            replicas=replicas,
            indexes=indexes,
            capture=capture,
            series=series,
            exist_ok=exist_ok,
            **description,
        )
        return Collection(run(creating))

    def apply_collection(self, name: str, *, dry_run: bool = False, **description: Json) -> dict[str, Any]:
        """Creates a collection, or applies what has changed in its description. Never deletes data.

        The fields are those of the configuration file. Returns `created`, the `changes`, and those that are
        `unapplied` because they need a command.
        """
        return run(self._core.apply_collection(name, dry_run=dry_run, **description))

    def delete_collection(self, name: str, *, missing_ok: bool = False) -> None:
        """Deletes a collection with all its objects."""
        run(self._core.delete_collection(name, missing_ok=missing_ok))

    def admin(
        self,
        path: str,
        op: str | None = None,
        body: Json = None,
        **parameters: str | int,
    ) -> Any:
        """Sends a request to a path under `@admin`, such as `collections` or `nodes/odgm-0`, and returns its JSON."""
        return run(self._core.admin(path, op, body, **parameters))

    def synced(self, collection: str, objects: str = "", *, wait: Duration | None = None) -> bool:
        """Returns whether this robot and its site have exchanged all changes from before the call.

        `objects` is a prefix of ids. With `wait`, waits that long, at most an hour. Otherwise returns at once
        while the site is unreachable, and within 5 s. Raises `NotFound` if nothing syncs the objects.
        """
        return run(self._core.synced(collection, objects, wait=wait))

    def close(self) -> None:
        """Releases the locks, ends the watches and caches, and closes the session. Runs at exit if it is omitted."""
        run(self._core.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, raised: BaseException | None = None, *_: object) -> None:
        run(self._core.__aexit__(kind, raised))
