import asyncio
from collections.abc import Callable
from pathlib import Path

import odgm
import pytest
from certificates import make_certificates
from nodes import Node, until
from odgm import aio


def test_logins_over_tls_get_their_roles_and_forbidden_requests_say_so(
    tmp_path: Path,
) -> None:
    make_certificates(tmp_path)
    (password := tmp_path / "password").write_text("correct horse\n")
    node = Node(tmp_path)
    endpoint = f"tls/127.0.0.1:{node.port}"
    files = {
        "root_ca_certificate": "ca.pem",
        "listen_certificate": "node.pem",
        "listen_private_key": "node.key",
    }
    tls = {
        "enable_mtls": True,
        **{setting: str(tmp_path / file) for setting, file in files.items()},
    }
    node.config["cluster"]["root"] = "site/grid"
    node.config["zenoh"] = {
        "listen": [endpoint],
        "config": {"transport": {"link": {"tls": tls}}},
    }
    node.config["access"] = {
        "users": {"arm": {"password_file": str(password), "roles": ["arms"]}},
        "roles": {
            "arms": [
                {
                    "collections": ["default"],
                    "objects": ["arm-"],
                    "allow": ["read", "write", "events"],
                }
            ]
        },
        "certificates": {"gate": ["gates"]},
    }
    node.config["access"]["roles"]["gates"] = [
        {"collections": ["default"], "objects": ["gate-"], "allow": ["read"]}
    ]

    def connect(user: str | None = None, password: str | None = None) -> odgm.Grid:
        ca, cert, key = (tmp_path / file for file in ("ca.pem", "gate.pem", "gate.key"))
        return odgm.connect(
            endpoint,
            root="site/grid",
            user=user,
            password=password,
            cacert=ca,
            cert=cert,
            key=key,
        )

    async def use_asyncio(password: str) -> None:
        ca, cert, key = (tmp_path / file for file in ("ca.pem", "gate.pem", "gate.key"))
        async with aio.connect(
            endpoint, root="site/grid", user="arm", password=password, cacert=ca, cert=cert, key=key
        ) as grid:
            things = grid.collection("default")
            async with things.watch("arm-1") as watch, things.lock("arm-lock"):
                await things.put("arm-1", "mine")
                assert (await anext(watch)).text == "mine"
            keys = [f"arm-{number}" for number in range(50, 70)]
            *counts, refusal = await asyncio.gather(*map(things.increment, [*keys, "leg-1"]), return_exceptions=True)
            assert counts == [1] * 20 and isinstance(refusal, aio.Forbidden)
            assert all(await asyncio.gather(*map(things.get, keys)))
            assert node.count("odgm_batches_total", "default") >= 2
            calls = things.put("leg-1", ""), things.watch(), things.lock("dock").acquire(), things.claim()
            assert {type(error) for error in await asyncio.gather(*calls, return_exceptions=True)} == {aio.Forbidden}

    with node:
        until(node.is_ready)
        with pytest.raises(odgm.ConnectError, match="password"):
            connect("arm", "wrong horse")
        with pytest.raises(odgm.ConnectError, match="password"):
            asyncio.run(use_asyncio("wrong horse"))
        asyncio.run(use_asyncio("correct horse"))
        with connect("arm", "correct horse") as grid:
            things = grid.collection("default")
            with things.lock("arm-lock"), things.cache("arm-$*") as cache:
                things.put("arm-7", "mine")
                until(lambda: "arm-7" in cache)
            assert [event.text for event in things.history("arm-7")] == ["mine"]
            arms = {f"arm-{number}": "mine" for number in range(20, 40)}
            assert things.get_many(things.put_many(arms)).keys() == arms.keys()
            forbidden: list[Callable[[], object]] = [
                lambda: things.put("leg-1", ""),
                lambda: things.get("leg-1"),
                lambda: things.put_many({"arm-8": "", "leg-1": ""}),
                lambda: things.get_many(["arm-8", "leg-1"]),
                lambda: things.lock("dock").acquire(),
                lambda: grid.collection("other").get("arm-7"),
                lambda: grid.delete_collection("default"),
                things.count,
                things.watch,
                things.cache,
                things.claim,
            ]
            for call in forbidden:
                with pytest.raises(odgm.Forbidden, match="arms"):
                    call()
        with connect() as grid:
            assert grid.collection("default").get("gate-1") is None
            with pytest.raises(odgm.Forbidden, match="gates"):
                grid.collection("default").put("gate-1", "")


def test_a_certificate_suffices_for_a_node_without_access_control(tmp_path: Path) -> None:
    make_certificates(tmp_path)
    node = Node(tmp_path)
    endpoint = f"tls/127.0.0.1:{node.port}"
    files = {"root_ca_certificate": "ca.pem", "listen_certificate": "node.pem", "listen_private_key": "node.key"}
    tls = {"enable_mtls": True, **{setting: str(tmp_path / file) for setting, file in files.items()}}
    node.config["zenoh"] = {"listen": [endpoint], "config": {"transport/link/tls": tls}}
    ca, cert, key = (tmp_path / file for file in ("ca.pem", "gate.pem", "gate.key"))
    with node:
        until(node.is_ready)
        with pytest.raises(odgm.ConnectError):
            odgm.connect(endpoint, cacert=ca)
        with odgm.connect(endpoint, cacert=ca, cert=cert, key=key) as grid:
            assert grid.collection("default").put("door", "open").revision == 1
