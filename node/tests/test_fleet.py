"""What a site knows about its robots: `odgm fleet`, the reports behind it, and its metrics."""

import contextlib
import hashlib
import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import odgm
import pytest
import zenoh
from certificates import make_certificates
from commands import CommandLine
from nodes import DEADLINE, PROGRAM, Node, free_port, prepare_cluster, running, until

PASSWORD = "correct horse"
SECRET = "0123456789abcdef" * 2
ID = hashlib.sha256(SECRET.encode()).hexdigest()[:32]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Node]:
    site = Node(tmp_path, "site")
    site.config["collections"] = [{"name": "twins", "partitions": 2}]
    with running([site]):
        assert site.run("fleet") == []
        yield site


def connect(node: Node, user: str | None = None) -> zenoh.Session:
    config: dict[str, Any] = {"mode": "client", "connect": {"endpoints": [node.endpoint]}}
    config["scouting"] = {"multicast": {"enabled": False}}
    if user:
        config["transport"] = {"auth": {"usrpwd": {"user": user, "password": PASSWORD}}}
    return zenoh.open(zenoh.Config.from_json5(json.dumps(config)))


def report(session: zenoh.Session, path: str, **fields: Any) -> str | None:
    """Returns `OK`, the code of the refusal, or `None` if no node replies."""
    payload = json.dumps({"secret": SECRET, "name": "r7", "kind": "sync"} | fields)
    for reply in session.get(f"odgm/@fleet/{path}", payload=payload, timeout=5):
        if reply.err is None:
            return "OK"
        with contextlib.suppress(ValueError):
            return str(json.loads(reply.err.payload.to_bytes())["code"])
    return None


def deliver(session: zenoh.Session, path: str, **fields: Any) -> None:
    until(lambda: report(session, path, **fields) == "OK")


def listed(site: Node, *options: str) -> list[tuple[str, list[str]]]:
    robots = site.run("fleet", "--timeout", "30s", *options)
    return [(robot["name"], [sync["objects"] for sync in robot["syncs"]]) for robot in robots]


def sync(robot: Node) -> None:
    robot.run("sync", "twins", "--with", "site", "--objects", "all:", "--once")


def test_robots_with_one_name_are_awaited_and_removed_separately(site: Node, tmp_path: Path) -> None:
    for directory in "ab":
        (tmp_path / directory).mkdir()
    wait = "fleet", "wait", "twins/all:speed"
    with (
        running([Node(tmp_path / directory, "twin") for directory in "ab"]) as [first, second],
        odgm.connect(site.endpoint, timeout=30) as grid,
    ):
        twins = grid.collection("twins")
        twins.put("all:speed", 1)
        assert "no robot syncs" in site.run(*wait, code=1)
        for robot in first, second:
            robot.set_site(site.endpoint)
        sync(second)
        [late] = [it["id"] for it in site.run("fleet")]
        sync(first)
        assert len(site.run(*wait)["synced"]) == 2

        twins.put("all:speed", 2)
        sync(first)
        assert f'missing: twin ({late[:8]})"' in site.run(*wait, "--timeout", "3s", code=1)
        assert late in site.run("fleet", "remove", "twin", code=1)
        assert site.run("fleet", "remove", late[:8])["id"] == late
        assert len(site.run(*wait)["synced"]) == 1

        twins.delete("all:speed")
        with site.command(*wait, "--timeout", "60s") as waiting, contextlib.ExitStack() as stack:
            stack.callback(waiting.kill)
            site.run("collection", "repartition", "twins", "3")
            assert waiting.poll() is None
            sync(first)
            assert waiting.wait(DEADLINE) == 0

        first.run("put", "twins/log:1", "x")
        first.run("mirror", "twins", "--to", "site", "--objects", "log:", "--once")
        [shown] = site.run("fleet")
        assert [(it["kind"], it["direction"]) for it in shown["syncs"]] == [("sync", "both"), ("mirror", "up")]
        assert "no robot syncs" in site.run("fleet", "wait", "twins/log:1", code=1)


def test_clones_of_one_directory_are_awaited_separately_also_after_restarts(site: Node, tmp_path: Path) -> None:
    def work(robot: Node) -> None:
        with running([robot]):
            robot.set_site(site.endpoint)
            sync(robot)

    for directory in "ab":
        (tmp_path / directory).mkdir()
    first, second = (Node(tmp_path / directory, "twin") for directory in "ab")
    wait = "fleet", "wait", "twins/all:speed", "--timeout=3s"
    work(first)
    shutil.copytree(first.directory / "data", second.directory / "data")
    for speed in "12":
        site.run("put", "twins/all:speed", speed)
        work(first)
        if speed == "2":
            assert "has reached 1 of 2 robots" in site.run(*wait, code=1)
        work(second)
        assert len(site.run(*wait)["synced"]) == 2
        assert site.stop() == 0
        site.__enter__()


def test_an_idle_mirror_has_no_lag_until_it_notices_a_restore_of_its_target(site: Node, tmp_path: Path) -> None:
    def lag() -> int | None:
        return site.run("fleet")[0]["syncs"][0]["lag_ms"]

    site.run("backup", file := str(tmp_path / "twins.backup"), "twins")
    with running([Node(tmp_path, "r7")]) as [robot]:
        robot.run("put", "default/r7:pose", "1")
        robot.set_site(site.endpoint)
        robot.run("mirror", "default", "--to", "site", "--as", "twins", "--objects", "r7:", "--once")
    assert lag() is not None
    site.run("collection", "repartition", "twins", "3")
    assert lag() is not None
    site.run("restore", file, "--replace")
    assert lag() is None


def test_reports_and_removals_survive_a_restart(site: Node) -> None:
    with connect(site) as session:
        deliver(session, "twins/a:")
        deliver(session, "twins/b:")
        deliver(session, "twins/a:", conflicts=3)
    assert site.stop() == 0
    with running([site]):
        assert [it["conflicts"] for it in site.run("fleet")[0]["syncs"]] == [3, 0]
        site.run("fleet", "remove", "r7", "--only", "twins/b:")
    with running([site]), odgm.connect(site.endpoint, timeout=30) as grid:
        grid.delete_collection("twins")
        assert listed(site) == [("r7", ["a:"])]
        assert f'odgm_fleet_conflicts{{robot="r7",id="{ID}"}} 3' in site.http("/metrics")
        for _ in range(2):
            assert grid.admin("fleet/r7", "remove", rid="once") == {"removed": "r7", "id": ID, "syncs": 1}
        assert "NOT_FOUND" in site.run("fleet", "remove", "r7", code=1)
        assert "odgm_fleet" not in site.http("/metrics")


@pytest.mark.parametrize("copy", ["backup", "stopped backup", "standby"])
def test_a_copy_of_the_site_awaits_the_robots_that_are_offline(site: Node, tmp_path: Path, copy: str) -> None:
    spare, online, offline = Node(tmp_path, "spare"), Node(tmp_path, "online"), Node(tmp_path, "offline")
    wait, file = ("fleet", "wait", "twins/all:speed", "--timeout=2s"), str(tmp_path / "site.backup")
    site.run("put", "twins/all:speed", "1")
    with running([spare, online, offline]), connect(site) as session:
        for robot in online, offline:
            robot.set_site(site.endpoint)
            sync(robot)
            robot.set_site(spare.endpoint)
        deliver(session, "twins/all:", name="retired")
        site.set_site(spare.endpoint)
        if copy == "standby":
            site.run("mirror", "twins", "--to", "site", "--standby", "--once")
        site.run("fleet", "remove", "retired")
        if copy == "standby":
            site.run("mirror", "twins", "--to", "site", "--standby", "--once")
            assert listed(spare) == []
            spare.run("collection", "promote", "twins")
        else:
            if copy == "stopped backup":
                assert site.stop() == 0
            source = ["--data", site.directory / "data"] if copy == "stopped backup" else ["--connect", site.endpoint]
            subprocess.run([PROGRAM, "backup", *source, file], check=True, capture_output=True)
            spare.run("restore", file, "--only", "twins")
        spare.kill()
        with running([spare]):
            assert listed(spare) == [("offline", ["all:"]), ("online", ["all:"])]
            spare.run("put", "twins/all:speed", "2")
            sync(online)
            assert "1 of 2 robots within 2s (--timeout); missing: offline" in spare.run(*wait, code=1)
            sync(offline)
            assert len(spare.run(*wait)["synced"]) == 2


def test_invalid_and_forged_reports_change_no_robot(site: Node, tmp_path: Path) -> None:
    with connect(site) as session:
        deliver(session, "twins/r7:", unix_ms=0, lag_ms=0)
        for path in "**", "*/r7:", "twins/r$*", "twins/r7:/more":
            assert report(session, path) == "INVALID_KEY", path
        assert report(session, "missing/r7:") == "NO_COLLECTION"
        assert report(session, "twins/r7:", secret="") == "INVALID_PARAMETER"
        assert report(session, "twins/r7:", conflicts="many") == "INVALID_PARAMETER"
        assert report(session, "twins/r7:", problem="x" * 70_000) == "TOO_LARGE"
        extremes = dict.fromkeys(["unix_ms", "lag_ms", "conflicts", "refused"], 2**64 - 1)
        deliver(session, "twins/r7:", secret=ID, problem="a\n\x1b[2Jb", of_a_later_version=1, **extremes)
    robots = site.run("fleet")
    [[own]] = [it["syncs"] for it in robots if it["id"] == ID]
    assert (own["state"], own["conflicts"], own["lag_ms"]) == ("connected", 0, own["last_contact_ms"])
    assert abs(own["clock_error_ms"] / 1000 + time.time()) < DEADLINE
    table = CommandLine(PROGRAM, tmp_path, site.endpoint, site.endpoint).run("fleet")
    assert table.count("twins/r7:") == 2 and "a  [2Jb" in table
    assert SECRET not in json.dumps(robots) + site.http("/metrics")


@pytest.mark.parametrize("user", [None, "r7"])
def test_any_node_accepts_reports_and_the_next_leader_knows_them(tmp_path: Path, user: str | None) -> None:
    nodes = prepare_cluster(tmp_path, {"name": "twins", "partitions": 1, "replicas": 3})
    (password := tmp_path / "password").write_text(PASSWORD)
    (secret := tmp_path / "secret").write_text("the secret of this cluster of three")
    admin = ["--user", "admin", "--password-file", str(password)] if user else []
    for node in nodes if user else []:
        node.config["cluster"]["secret_file"] = str(secret)
        node.config["access"] = {
            "users": {name: {"password_file": str(password), "roles": [name]} for name in ("r7", "admin")},
            "roles": {"r7": [{"collections": ["twins"], "objects": ["r7:"], "allow": ["read"]}]},
        }

    def leaders() -> list[Node]:
        return [node for node in nodes if "odgm_fleet_robots{" in node.http("/metrics")]

    with running(nodes):
        until(lambda: nodes[0].run("cluster", "finalize", *admin)["formats"] >= 7)
        for number, node in enumerate(nodes):
            with connect(node, user) as session:
                deliver(session, f"twins/r7:{number}")
        if user:
            with connect(nodes[0], user) as session:
                assert report(session, "twins/r8:") is None
            for command in ["fleet"], ["fleet", "remove", "r7"]:
                assert "FORBIDDEN" in nodes[0].run(*command, "--user", user, "--password-file", str(password), code=1)
        [leader] = leaders()
        assert leader.stop() == 0
        nodes.remove(leader)
        for node in nodes:
            assert listed(node, *admin) == [("r7", ["r7:0", "r7:1", "r7:2"])]
        assert len(leaders()) == 1


def test_a_clone_with_another_login_cannot_report_for_its_sibling(tmp_path: Path) -> None:
    site, robot, users = Node(tmp_path, "site"), Node(tmp_path, "twin"), ("r7", "r8", "admin")
    (password := tmp_path / "password").write_text(PASSWORD)
    site.config["collections"] = [{"name": "twins"}]
    site.config["access"] = {
        "users": {name: {"password": PASSWORD, "roles": ["admin" if name == "admin" else "robot"]} for name in users},
        "roles": {"robot": [{"collections": ["twins"], "objects": ["all:"], "allow": ["read", "write", "events"]}]},
    }
    admin = "--user", "admin", "--password-file", str(password)
    # The hashes of the user names.
    as_r7, as_r8 = "@as/7f84947d3f", "@as/b3f16bfcab"
    with running([site, robot]), connect(site, "r7") as owner, connect(site, "r8") as sibling:
        deliver(owner, f"twins/all:/{as_r7}", lineage="1.1.a", conflicts=7)
        assert report(sibling, f"twins/all:/{as_r7}", lineage="1.1.a") is None
        assert report(sibling, f"twins/other:/{as_r8}") is None
        for path in "twins/all:", f"twins/all:/{as_r8}":
            for claim in {}, {"lineage": "1.1.a"}, {"lineage": "1.2.b", "follows": "1.1.a"}, {"lineage": "1.2.b", "follows": ""}:
                assert report(sibling, path, **claim)
        [own] = [it["syncs"] for it in site.run("fleet", *admin) if it["id"] == ID]
        assert [it["conflicts"] for it in own] == [7]
        assert report(owner, f"twins/all:/{as_r7}", lineage="1.2.c") == "CONFLICT"
        deliver(owner, f"twins/all:/{as_r7}", lineage="1.2.c", follows="1.1.a", conflicts=8)
        assert [it["syncs"][0]["conflicts"] for it in site.run("fleet", *admin) if it["id"] == ID] == [8]

        for user, count in ("r7", 1), ("r7", 1), ("r8", 2):
            robot.set_site(site.endpoint, user=user, password_file=str(password))
            sync(robot)
            assert [it["name"] for it in site.run("fleet", *admin)].count("twin") == count


@pytest.mark.parametrize("options", ["", "#so_rcvbuf=262144;close_link_on_expiration=false"], ids=["relayed", "direct"])
def test_a_clone_with_another_certificate_cannot_report_for_its_sibling(tmp_path: Path, options: str) -> None:
    make_certificates(tmp_path, "r7", "r8")
    site, robot, secure = Node(tmp_path, "site"), Node(tmp_path, "twin"), f"tls/127.0.0.1:{free_port()}"
    ca = str(tmp_path / "ca.pem")
    tls = {"root_ca_certificate": ca, "enable_mtls": True}
    own = {"listen_certificate": str(tmp_path / "node.pem"), "listen_private_key": str(tmp_path / "node.key")}
    site.config["zenoh"] = {"listen": [secure + options], "config": {"transport": {"link": {"tls": tls | own}}}}
    site.config["collections"] = [{"name": "twins"}]
    site.config["access"] = {
        "certificates": {"r7": ["robot"], "r8": ["robot"]},
        "listeners": {site.endpoint: ["admin"]},
        "roles": {"robot": [{"collections": ["twins"], "objects": ["all:"], "allow": ["read", "write", "events"]}]},
    }

    def login(name: str) -> dict[str, str]:
        return {"cacert": ca, "cert": str(tmp_path / f"{name}.pem"), "key": str(tmp_path / f"{name}.key")}

    # The hashes of "certificate:r7" and "certificate:r8".
    as_r7, as_r8 = "@as/f21e66501c", "@as/cc5e834cb5"
    with running([site, robot]), odgm.connect(secure, **login("r7")) as r7, odgm.connect(secure, **login("r8")) as r8:
        deliver(r7.session, f"twins/all:/{as_r7}", lineage="1.1.a", conflicts=7)
        assert report(r8.session, f"twins/all:/{as_r7}", lineage="1.1.a") is None
        for path in "twins/all:", f"twins/all:/{as_r8}":
            assert report(r8.session, path, lineage="1.1.a")
        assert [it["syncs"][0]["conflicts"] for it in site.run("fleet") if it["id"] == ID] == [7]

        for name, count in ("r7", 1), ("r7", 1), ("r8", 2):
            robot.set_site(secure, **login(name))
            sync(robot)
            assert [it["name"] for it in site.run("fleet")].count("twin") == count
        # A listener with fixed roles binds no report.
        for _ in range(2):
            robot.set_site(site.endpoint)
            sync(robot)
            assert [it["name"] for it in site.run("fleet")].count("twin") == 3
