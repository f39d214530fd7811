"""The queries that test a node. They change nothing, and need no permission beyond that of the request."""

import time

import zenoh

from . import _decode
from ._failover import CHECK_TIMEOUT, is_served

_NO_INCARNATION = "incarnation=" + "0" * 32
"""No collection has this incarnation. A replica compares it after checking that it serves, and before any work."""


def subject(root: str, key: str) -> str:
    """Returns what all keys with the same server have in common: the plane, the collection and the partition."""
    path = key[len(root) + 1 :]
    return "/".join(path.split("/")[: 3 if path.startswith("@") else 2])


class Query:
    """A query that is polled."""

    def __init__(self, session: zenoh.Session, selector: str, priority: zenoh.Priority, payload: str | None) -> None:
        self.sent = time.monotonic()
        self.is_served = self.has_ended = self.has_timed_out = False
        self._replies = session.get(
            selector,
            payload=payload,
            timeout=CHECK_TIMEOUT,
            priority=priority,
            congestion_control=zenoh.CongestionControl.DROP,
            consolidation=zenoh.ConsolidationMode.NONE,
        )

    def poll(self) -> "Query":
        try:
            while not self.has_ended and (reply := self._replies.try_recv()) is not None:
                body = None if reply.err is None else _decode.error_body(reply.err)
                self.is_served |= reply.err is None or (body is not None and is_served(body["code"]))
                self.has_timed_out |= reply.err is not None and body is None
        except zenoh.ZError:
            self.has_ended = True
        return self


def probe(session: zenoh.Session, root: str, key: str) -> Query:
    """Tests whether the node reaches the server of `key`."""
    payload = None
    match key[len(root) + 1 :].split("/"):
        case ["@meta", *_]:
            parameters = ""
        case ["@admin", *_]:  # Only the server declares these keys, and it refuses an unknown parameter.
            parameters = "?probe=1"
        case ["@cmd", _, _]:
            parameters, payload = f"?op=txn;{_NO_INCARNATION}", "{}"
        case ["@cmd", *_]:
            parameters = f"?op=touch;ttl=1s;if_revision={2**64 - 1};{_NO_INCARNATION}"
        case [_, _]:  # A batch of reads.
            parameters = f"/**?{_NO_INCARNATION}"
        case _:
            parameters = f"?{_NO_INCARNATION}"
    return Query(session, key + parameters, zenoh.Priority.INTERACTIVE_HIGH, payload)


def ping(session: zenoh.Session, root: str) -> Query:
    """Makes a round trip to the connected node, behind all other traffic. Nothing serves this key."""
    return Query(session, f"{root}/@ping", zenoh.Priority.BACKGROUND, None)
