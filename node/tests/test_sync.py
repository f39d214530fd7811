"""Syncs and mirrors of subsets between robots and a site. The variable ROBOTS sets the size of the fleet."""

import contextlib
import os
import random
import shutil
import time
from pathlib import Path
from typing import Any

import odgm
import pytest
from nodes import Node, Proxy, running, until


def contents(collection: odgm.Collection, prefix: str = "") -> dict[str, Any]:
    return {item.key: item.json() for item in collection.list(f"{prefix}$*/**")}


def sync(robot: Node, name: str, *options: str, code: int = 0) -> Any:
    return robot.run("sync", name, "--with", "site", "--objects", "r7", "--once", *options, code=code)


@pytest.mark.parametrize(("prefer", "events"), [("site", True), ("local", False)])
def test_changes_are_merged_and_losers_are_listed(
    robot: Node, onboard: odgm.Grid, grid: odgm.Grid, name: str, prefer: str, events: bool
) -> None:
    site, local = grid.create_collection(name, events={"enabled": events}), onboard.collection(name)
    site.put_many({"r7": {"mode": 0}, "r7-job": 0, "r7-job/step": 0, "r7-old": 0, "r7-old/part": 0, "r8": 0})
    assert sync(robot, name)["puts"] == 5
    winner, loser = (site, local) if prefer == "site" else (local, site)
    winner.merge("r7", {"mode": 1, "goal": 1})
    loser.merge("r7", {"mode": 2, "battery": 2})
    winner.put("r7-job", 1)
    loser.delete("r7-job")
    loser.delete("r7-old")
    sync(robot, name, "--prefer", prefer)
    expected = {"r7": {"mode": 1, "goal": 1, "battery": 2}, "r7-job": 1, "r7-job/step": 0}
    assert (contents(local), contents(site)) == (expected, expected | {"r8": 0})
    conflicts = {(it["key"], it["member"], it.get("value")) for it in robot.run("sync", name, "--conflicts")}
    assert conflicts == {("r7", "/mode", "2"), ("r7-job", "", None), ("r7-job/step", "", None)}
    assert sync(robot, name)["compared"] == 0


def test_sides_are_united_after_a_loss(
    robot: Node, onboard: odgm.Grid, grid: odgm.Grid, things: odgm.Collection
) -> None:
    things.put("r7", {"first": 1})
    sync(robot, things.name)
    for member, side in ("local", onboard), ("site", grid):
        side.delete_collection(things.name)
        side.create_collection(things.name, partitions=2).put("r7", {member: 1})
        sync(robot, things.name)
    assert contents(things) == contents(onboard.collection(things.name)) == {"r7": {"first": 1, "local": 1, "site": 1}}


def test_an_expired_copy_does_not_delete_a_renewed_object(
    robot: Node, onboard: odgm.Grid, things: odgm.Collection
) -> None:
    local = onboard.create_collection(things.name)
    local.put("r7", 1, ttl=600)
    local.put("r7/arm", 2)
    sync(robot, things.name)
    things.touch("r7", 0.01)
    local.touch("r7", 3600)
    until(lambda: not contents(things))
    sync(robot, things.name)
    assert contents(things) == contents(local) == {"r7": 1, "r7/arm": 2}
    assert (item := things.get("r7")) and item.expires and item.expires.timestamp() > time.time() + 3000
    things.delete("r7")
    local.merge("r7", {"seen": 1})
    sync(robot, things.name)
    assert contents(things) == contents(local) == {}


def test_a_refused_key_does_not_stop_the_others(robot: Node, onboard: odgm.Grid, grid: odgm.Grid, name: str) -> None:
    site, local = grid.create_collection(name, limits={"value_bytes": "1KiB"}), onboard.create_collection(name)
    local.put_many({"r7-large": [0] * 1000, "r7-small": 1})
    assert "r7-large is not synced" in sync(robot, name, code=1)
    assert contents(site) == {"r7-small": 1}
    grid.admin(f"collections/{name}", "update", {"limits": {}})
    sync(robot, name)
    assert contents(site) == contents(local)
    assert "overlap" in robot.run("sync", name, "--with", "site", "--objects", "r", code=1)


def test_large_and_busy_values_on_a_slow_link_do_not_stop_the_others(
    tmp_path: Path, proxy: Proxy, things: odgm.Collection
) -> None:
    proxy.request_bytes_per_second = proxy.reply_bytes_per_second = 100_000
    things.put("r7-a-large", bytes(150_000))
    with running([robot := Node(tmp_path)]), odgm.connect(robot.endpoint) as onboard, contextlib.ExitStack() as stack:
        local = onboard.create_collection(things.name)
        robot.set_site(proxy.endpoint)
        command = robot.command("sync", things.name, "--with", "site", "--objects", "r7", "--timeout", "1s")
        stack.callback(stack.enter_context(command).kill)
        until(lambda: local.get("r7-a-large"))
        until(lambda: things.put("r7-busy", os.urandom(10_000)).version > 100)
        things.put("r7-stop", 1)
        until(lambda: things.put("r7-busy", os.urandom(10_000)) and local.get("r7-stop"))


def test_a_collection_without_conditions_is_refused(robot: Node, grid: odgm.Grid, name: str) -> None:
    grid.create_collection(name, replication="mst")
    assert "UNSUPPORTED" in sync(robot, name, code=1)


def test_a_mirror_touches_only_its_subset(robot: Node, onboard: odgm.Grid, things: odgm.Collection) -> None:
    local, mirror = onboard.create_collection(things.name), ("mirror", things.name, "--to", "site", "--once")
    things.put("r8", 0)
    local.put_many({"r7-a": 1, "r7-b": 1, "r9": 1})
    robot.run(*mirror, "--objects", "r7")
    local.delete("r7-a")
    robot.run(*mirror, "--objects", "r7")
    assert contents(things) == {"r7-b": 1, "r8": 0}
    for other in ["--objects", "r"], ["--objects", "r70"], []:
        assert "overlap" in robot.run(*mirror, *other, "--overwrite", code=1)
    local.delete("r7-b")
    robot.run(*mirror, "--objects", "r7", "--keep-deleted")
    local.put("r7-c", 1, ttl=0.01)
    until(lambda: not contents(local, "r7"))
    robot.run(*mirror, "--objects", "r7", "--keep-deleted")
    assert "--keep-deleted" in robot.run(*mirror, "--objects", "r7", code=1)
    assert contents(things) == {"r7-b": 1, "r7-c": 1, "r8": 0}
    robot.run(*mirror, "--objects", "r7", "--overwrite")
    assert contents(things) == {"r8": 0}


def test_cuts_kills_and_a_wiped_robot_lose_no_write(tmp_path: Path, proxy: Proxy, things: odgm.Collection) -> None:
    robot, chance = Node(tmp_path), random.Random(int(os.environ.get("SEED", "1")))
    robot.config["collections"] = [{"name": things.name, "partitions": 2}]
    command = "sync", things.name, "--with", "site", "--objects", "r7", "--lock-ttl", "1s", "--timeout", "2s"
    expected: dict[str, dict[str, int]] = {}

    def write(local: odgm.Collection) -> None:
        for _ in range(chance.randrange(5, 40)):
            member, side = chance.choice([("local", local), ("site", things)])
            key, patch = f"r7-{chance.randrange(4)}", {member: chance.randrange(2)}
            side.merge(key, patch)
            expected.setdefault(key, {}).update(patch)

    for _ in range(2):
        with running([robot]), odgm.connect(robot.endpoint, timeout=30) as onboard:
            robot.set_site(proxy.endpoint)
            sync(robot, things.name)
            local = onboard.collection(things.name)
            for _ in range(3):
                with robot.command(*command) as process, contextlib.ExitStack() as stack:
                    stack.callback(process.kill)
                    assert any('"following"' in line for line in process.stdout or ())
                    write(local)
                    if chance.randrange(2):
                        stack.enter_context(proxy.cut())
                        write(local)
            sync(robot, things.name)
            assert contents(local) == contents(things) == expected
            assert robot.run("sync", "--conflicts") == []
        shutil.rmtree(robot.directory)


def test_a_fleet_with_roles_goes_offline_and_converges(tmp_path: Path) -> None:
    names = [f"r{number:02}" for number in range(int(os.environ.get("ROBOTS", "3")))]
    (password := tmp_path / "password").write_text("correct horse\n")
    site, collections = Node(tmp_path), ["twins", "telemetry", "odgm-mirrors"]
    site.config["collections"] = [{"name": name} for name in collections]
    site.config["access"] = {
        "users": {name: {"password_file": str(password), "roles": [name]} for name in [*names, "admin"]},
        "roles": {
            it: [{"collections": collections, "objects": [it], "allow": ["read", "write", "events"]}] for it in names
        },
    }
    with running([site]), contextlib.ExitStack() as stack:
        links = [stack.enter_context(contextlib.closing(Proxy(site))) for _ in names]
        grid = stack.enter_context(odgm.connect(site.endpoint, user="admin", password="correct horse", timeout=30))
        twins, robots = grid.collection("twins"), [Node(tmp_path, name) for name in names]
        twins.put_many({name: {"goal": 0} for name in names} | {f"r00-map{n}": [n] * 2000 for n in range(100)})
        for robot, link in zip(robots, links, strict=True):
            login = {"user": robot.name, "password_file": str(password)}
            robot.config["collections"] = [{"name": name, "partitions": 1} for name in collections[:2]]
            robot.config["sync"] = [{"collection": "twins", "objects": robot.name, "connect": [link.endpoint], **login}]
            robot.directory.mkdir()
            robot.set_site(link.endpoint, **login)
        stack.enter_context(running(robots))
        onboard = {it.name: stack.enter_context(odgm.connect(it.endpoint, timeout=30)) for it in robots}

        def converged() -> bool:
            time.sleep(0.2)
            return all(contents(own.collection("twins")) == contents(twins, name) for name, own in onboard.items())

        until(converged)
        slow = links[0]
        with contextlib.ExitStack() as offline:
            for link in links:
                offline.enter_context(link.cut())
            for name, own in onboard.items():
                own.collection("twins").merge(name, {"battery": 1})
                own.collection("telemetry").put(name, 1)
                twins.merge(name, {"goal": 1})
            slow.request_bytes = slow.reply_bytes = 0
            slow.request_bytes_per_second = slow.reply_bytes_per_second = 16_000
        until(converged)
        print("bytes after the reconnect:", traffic := slow.request_bytes + slow.reply_bytes)
        assert traffic < twins.count("r00$*") * 600  # A tenth of the values.
        for robot in robots:
            assert contents(twins, robot.name)[robot.name] == {"goal": 1, "battery": 1}
            assert "odgm_sync_lag_seconds{" in robot.http("/metrics")
            robot.run("mirror", "telemetry", "--to", "site", "--objects", robot.name, "--once")
        assert contents(grid.collection("telemetry")) == dict.fromkeys(names, 1)
