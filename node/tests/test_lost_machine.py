"""The machine of a leader loses its cable, while plain zenoh clients use the other nodes."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import zenoh
from certificates import make_certificates
from machines import OTHER_HOST, THIS_HOST, other_machine, unplugged
from nodes import Node, prepare_cluster, running, until

pytestmark = [pytest.mark.own_network, pytest.mark.needs("root", "nsenter", "openssl")]
PASSWORD = "the password of the administrator"
# The earliest expiry of a connection between client ports, in seconds. A socket lingers for even longer.
LEASE = 7.5


@pytest.fixture(scope="module")
def machine() -> Iterator[list[str]]:
    with other_machine() as machine:
        yield machine


def spread(nodes: list[Node], machine: list[str], protocol: str) -> None:
    """Moves the first node to the other machine. Each node dials the earlier ones, as the chart's pods do."""
    nodes[0].launcher = machine
    for number, node in enumerate(nodes):
        host = OTHER_HOST if node.launcher else THIS_HOST
        node.endpoint = f"{protocol}/{host}:{node.port}"
        node.peer = node.peer.replace("127.0.0.1", host)
        node.url = node.url.replace("127.0.0.1", host)
        node.config["http"]["listen"] = node.url.removeprefix("http://")
        node.config["cluster"] |= {"listen": [node.peer], "peers": [other.peer for other in nodes[:number]]}
        node.config["zenoh"]["listen"] = [node.endpoint]


def secure(nodes: list[Node], directory: Path) -> dict[str, object]:
    """Enables TLS and logins, and returns the transport settings of a client."""
    make_certificates(directory)
    (secret := directory / "secret").write_text("the secret of this cluster of three")
    trust = {"root_ca_certificate": str(directory / "ca.pem"), "verify_name_on_connect": False}
    own = {"listen_certificate": str(directory / "node.pem"), "listen_private_key": str(directory / "node.key")}
    for node in nodes:
        node.config["cluster"]["secret_file"] = str(secret)
        node.config["access"] = {"users": {"admin": {"password": PASSWORD, "roles": ["admin"]}}}
        node.config["zenoh"]["config"] = {"transport": {"link": {"tls": trust | own}}}
    return {"link": {"tls": trust}, "auth": {"usrpwd": {"user": "admin", "password": PASSWORD}}}


def connect(node: Node, transport: dict[str, object]) -> zenoh.Session:
    config = {
        "mode": "client",
        "connect": {"endpoints": [node.endpoint]},
        "scouting": {"multicast": {"enabled": False}},
        "transport": transport,
    }
    return zenoh.open(zenoh.Config.from_json5(json.dumps(config)))


def succeeds(session: zenoh.Session, selector: str, payload: str | None = None) -> bool:
    """A query that is also routed to a lost node ends with an error, at its timeout."""
    replies = list(session.get(selector, payload=payload, timeout=1))
    return bool(replies) and all(reply.ok for reply in replies)


def await_put(session: zenoh.Session) -> None:
    until(lambda: succeeds(session, "odgm/@cmd/default/*/key?op=put", "value"))


@pytest.mark.parametrize(("mode", "protocol"), [("peer", "tcp"), ("router", "tcp"), ("peer", "tls")])
def test_clients_of_the_other_nodes_do_not_wait_for_its_sockets(machine, tmp_path, mode, protocol):
    nodes = prepare_cluster(tmp_path, {"name": "default", "partitions": 1, "replicas": 3})
    spread(nodes, machine, protocol)
    transport = secure(nodes, tmp_path) if protocol == "tls" else {}
    for node in nodes:
        node.config["zenoh"]["mode"] = mode
    with running(nodes), connect(nodes[1], transport) as first, connect(nodes[2], transport) as second:
        until(lambda: succeeds(first, "odgm/@admin/shards/default/0?op=transfer;to=odgm-0"))
        await_put(first)
        await_put(second)
        with unplugged(machine):
            lost = time.monotonic()
            await_put(first)
            await_put(second)
            outage = time.monotonic() - lost
            print(f"{mode} over {protocol}: served after {outage:.1f} s")
            assert outage < LEASE
        with connect(nodes[0], transport) as returned:
            await_put(returned)
    if protocol == "tcp":
        logs = "".join((node.directory / "log").read_text() for node in nodes)
        assert "slow to close" in logs, "zenoh no longer waits for the socket: delete workarounds/linger.rs"
