"""The protocol with a stock client of the first stable zenoh release."""

import json
import uuid
from importlib.metadata import version
from pathlib import Path

import pytest
import zenoh
from nodes import Node, running, until

pytestmark = pytest.mark.older_zenoh("1.0.4")


@pytest.mark.parametrize("mode", ["peer", "router"])
def test_an_older_client_writes_reads_and_watches(tmp_path: Path, mode: str) -> None:
    assert version("eclipse-zenoh").startswith("1.0.")
    node = Node(tmp_path)
    node.config["zenoh"]["mode"] = mode
    node.config["collections"] = [{"name": "plant", "partitions": 1, "capture": [{"keys": "plant/**"}]}]
    config = {"mode": "client", "connect": {"endpoints": [node.endpoint]}, "scouting": {"multicast": {"enabled": False}}}
    with running([node]), zenoh.open(zenoh.Config.from_json5(json.dumps(config))) as session:

        def ask(selector: str, payload: bytes = b"") -> list[bytes]:
            return [reply.result.payload.to_bytes() for reply in session.get(selector, payload=payload)]

        events = session.declare_subscriber("odgm/@ev/plant/**")
        value = bytes(range(256)) * 400
        ask(f"odgm/@cmd/plant/*/pump?op=put;rid={uuid.uuid4().hex}", value)
        assert ask("odgm/plant/*/pump") == [value]
        assert b"EXISTS" in ask(f"odgm/@cmd/plant/*/pump?op=put;if_absent=1;rid={uuid.uuid4().hex}")[0]
        session.put("plant/valve", "open")
        until(lambda: ask("plant/valve") == [b"open"])
        until(lambda: (event := events.try_recv()) and event.payload.to_bytes() == b"open")
