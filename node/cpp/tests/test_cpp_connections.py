"""How the C++ client connects, logs in and moves."""

import contextlib
import json
import time
from pathlib import Path

import odgm
import pytest
from certificates import make_certificates
from drivers import SANITIZERS, Driver, create
from nodes import DEADLINE, REPOSITORY, Node, Proxy, free_port, running


def test_the_shared_cases_of_the_rule_for_moves() -> None:
    with Driver("address") as cpp:
        for case in json.loads((REPOSITORY / "shard/client/tests/moves.json").read_text()):
            assert cpp("moves", **case) == [[check["ends"], check["endpoint"]] for check in case["checks"]], case


def test_the_wait_for_a_node_can_be_cancelled() -> None:
    with Driver("thread") as cpp:
        assert cpp.fails("connect", endpoints=f"127.0.0.1:{free_port()}", wait=600_000, cancel_after=300) == "CANCELLED"


@pytest.mark.parametrize("sanitizer", SANITIZERS)
def test_a_grid_leaves_a_silent_node_but_not_a_slow_link(sanitizer: str, tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.config["zenoh"]["config"] = {"transport/link/tx/lease": 600_000}
    with contextlib.ExitStack() as stack:
        stack.enter_context(running([node]))
        things = create(stack.enter_context(odgm.connect(node.endpoint, timeout=DEADLINE)), partitions=1)
        first, second = (stack.enter_context(contextlib.closing(Proxy(node))) for _ in range(2))
        cpp = stack.enter_context(Driver(sanitizer))
        times = {"timeout": 60_000, "attempt_timeout": 60_000}
        with second.cut():
            cpp("connect", endpoints=f"{first.endpoint},{second.endpoint}", collection=things.name, **times)
        things.put("large", value := "x" * 1_000_000)
        first.reply_bytes_per_second = 400_000
        assert cpp("get", key="large") == value and second.reply_bytes < len(value) / 10

        cpp("watch", pattern="n", initial=False)
        cpp("lock", id="a", key="dock", ttl=30_000)
        with first.stalled():
            assert [cpp("increment", key="n"), cpp("next")] == [1, ["n", "1"]]
            assert [cpp("increment", key="n"), cpp("next")] == [2, ["n", "2"]]
            assert cpp("release", id="a")


@pytest.mark.parametrize("sanitizer", SANITIZERS)
def test_a_grid_returns_after_connections_that_closed_as_soon_as_they_opened(sanitizer: str, tmp_path: Path) -> None:
    with running([Node(tmp_path)]) as [node], contextlib.closing(Proxy(node)) as proxy, Driver(sanitizer) as cpp:
        cpp.connect(proxy.endpoint, "default")
        cpp("watch", pattern="n", initial=False)
        for count in 1, 2:
            with proxy.cut():
                proxy.closes_after_handshake = True
            # With each of these connections, zenoh may stop redialing.
            time.sleep(2)
            proxy.closes_after_handshake = False
            assert [cpp("increment", key="n"), cpp("next")] == [count, ["n", str(count)]]


@pytest.mark.parametrize("has_roles", [True, False])
def test_logins_and_certificates(has_roles: bool, tmp_path: Path) -> None:
    make_certificates(tmp_path)
    (password := tmp_path / "password").write_text('correct "horse"')
    node = Node(tmp_path)
    endpoint = f"tls/127.0.0.1:{node.port}"
    files = {"root_ca_certificate": "ca.pem", "listen_certificate": "node.pem", "listen_private_key": "node.key"}
    tls = {"enable_mtls": True, **{setting: str(tmp_path / file) for setting, file in files.items()}}
    node.config["zenoh"] = {"listen": [endpoint], "config": {"transport": {"link": {"tls": tls}}}}
    if has_roles:
        node.config["access"] = {
            "users": {"arm": {"password_file": str(password), "roles": ["arm"]}},
            "certificates": {"gate": ["gate"]},
            "roles": {
                it: [{"collections": ["default"], "objects": [it], "allow": ["write"]}] for it in ("arm", "gate")
            },
        }
    own = {"cacert": "ca.pem", "cert": "gate.pem", "key": "gate.key"}
    options = {"endpoints": endpoint, "collection": "default", "wait": 600_000, "timeout": 30_000}
    options |= {option: str(tmp_path / file) for option, file in own.items()}
    with running([node]), Driver("address") as cpp:
        cpp("connect", **options)
        assert cpp("put", key="gate") and cpp.fails("put", key="arm") == ("FORBIDDEN" if has_roles else None)
        if has_roles:
            cpp("connect", user="arm", password=password.read_text(), **options)
            assert cpp("put", key="arm")
            assert "password" in cpp.result("connect", user="arm", password="wrong", **options)["message"]
        for mistake in {"user": "arm"}, {"key": ""}, {"cacert": str(tmp_path / "missing.pem")}:
            assert cpp.fails("connect", **options | mistake) == "INVALID_PARAMETER"
