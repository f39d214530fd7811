"""Stock zenoh sessions, and the clusters on which their behavior is tested."""

import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import zenoh
from certificates import make_certificates
from nodes import Node, until

PASSWORD = "the password of the administrator"
# The zenoh mode of the nodes, and the protocol of their client ports. TLS comes with logins.
SETUPS = [("peer", "tcp"), ("router", "tcp"), ("peer", "tls")]


def configure(nodes: list[Node], directory: Path, mode: str, protocol: str) -> dict[str, object]:
    """Applies one of `SETUPS`, and returns the transport settings of a client."""
    for node in nodes:
        node.endpoint = node.endpoint.replace("tcp", protocol)
        node.config["zenoh"] |= {"mode": mode, "listen": [node.endpoint]}
    if protocol == "tcp":
        return {}
    make_certificates(directory)
    (secret := directory / "secret").write_text("the secret of this cluster of three")
    trust = {"root_ca_certificate": str(directory / "ca.pem"), "verify_name_on_connect": False}
    own = {"listen_certificate": str(directory / "node.pem"), "listen_private_key": str(directory / "node.key")}
    for node in nodes:
        node.config["cluster"]["secret_file"] = str(secret)
        node.config["access"] = {"users": {"admin": {"password": PASSWORD, "roles": ["admin"]}}}
        node.config["zenoh"]["config"] = {"transport": {"link": {"tls": trust | own}}}
    return {"link": {"tls": trust}, "auth": {"usrpwd": {"user": "admin", "password": PASSWORD}}}


def connect(*endpoints: str, **settings: object) -> zenoh.Session:
    defaults = {
        "mode": "client",
        "connect": {"endpoints": endpoints},
        "listen": {"endpoints": []},
        "scouting": {"multicast": {"enabled": False}, "delay": 0},
    }
    return zenoh.open(zenoh.Config.from_json5(json.dumps(defaults | settings)))


@contextmanager
def silent_peer(port: int) -> Iterator[None]:
    """Connects a peer with a long lease, and forwards nothing but its handshake."""
    settings = {"transport": {"link": {"tx": {"lease": 600_000}}}, "mode": "peer"}
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        opening = pool.submit(connect, f"tcp/127.0.0.1:{listener.getsockname()[1]}", **settings)
        with listener.accept()[0] as peer, socket.create_connection(("127.0.0.1", port)) as server:
            for source, target in [(peer, server), (server, peer)] * 2:
                length = source.recv(2, socket.MSG_WAITALL)
                target.sendall(length + source.recv(int.from_bytes(length, "little"), socket.MSG_WAITALL))
            server.recv(1)
            with opening.result():
                yield


def succeeds(session: zenoh.Session, selector: str, payload: str | bytes | None = None, timeout: float = 1) -> bool:
    """A query that is also routed to a lost node ends with an error, at its timeout."""
    replies = list(session.get(selector, payload=payload, timeout=timeout))
    return bool(replies) and all(reply.ok for reply in replies)


def await_put(session: zenoh.Session) -> None:
    until(lambda: succeeds(session, "odgm/@cmd/default/*/key?op=put", "value"))


def let_first_serve(session: zenoh.Session) -> None:
    until(lambda: succeeds(session, "odgm/@admin/shards/default/0?op=transfer;to=odgm-0"))
    await_put(session)
