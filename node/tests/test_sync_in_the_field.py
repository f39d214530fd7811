"""Robots that sync and mirror inside their nodes, through failovers, wrong clocks and slow links."""

import contextlib
import os
import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, running, until
from wrong_clock import set_clock


def robot_of(directory: Path, endpoint: str, collection: str, name: str = "robot", **options: str) -> Node:
    robot = Node(directory, name)
    robot.config["collections"] = [{"name": collection, "partitions": 1}]
    robot.config["sync"] = [{"collection": collection, "objects": "r7:", "connect": [endpoint], **options}]
    return robot


@contextlib.contextmanager
def started(node: Node) -> Iterator[odgm.Grid]:
    with running([node]), odgm.connect(node.endpoint, timeout=30) as grid:
        yield grid


def contents(collection: odgm.Collection) -> dict[str, Any]:
    return {item.key: item.json() for item in collection.list("**")}


def conflicts(robot: Node) -> set[tuple[str, str, str]]:
    return {(it["key"], it["side"], it["kind"]) for it in robot.run("sync", "--conflicts")}


def test_no_clock_of_a_robot_changes_the_site(tmp_path: Path, proxy: Proxy, things: odgm.Collection) -> None:
    robot = robot_of(tmp_path, proxy.endpoint, things.name, prefer="local")
    things.put("r7:permanent", 0)
    things.put("r7:valid", 1, ttl=3600)
    revision = things.put("r7:valid/zone", 2).revision
    for boot, ahead in enumerate([60 - int(time.time()), 0, 86400, 60 - int(time.time())]):
        things.delete(f"r7:revoked{boot - 1}")
        things.put(f"r7:revoked{boot}", 3, ttl=3600)
        expected = contents(things)
        set_clock(robot, tmp_path, ahead)
        with started(robot) as onboard:
            assert onboard.synced(things.name, wait=DEADLINE)
            until(lambda: contents(onboard.collection(things.name)) == contents(things))
            with proxy.cut():
                if ahead == 0:  # The next boot ends this TTL early.
                    onboard.collection(things.name).touch("r7:permanent", 3600)
                    until(lambda: onboard.collection("odgm-sync").count("$*.shortened/*"))
                assert robot.stop() == 0
        assert contents(things) == expected
        assert (valid := things.get("r7:valid")) and valid.revision == revision


@pytest.mark.parametrize("how", ["standby", "backup"])
def test_robots_continue_at_a_new_site(tmp_path: Path, how: str) -> None:
    main, spare, backup = Node(tmp_path, "main"), Node(tmp_path, "spare"), str(tmp_path / "backup")
    with started(main) as old, started(spare) as new, contextlib.closing(Proxy(main)) as link:
        robot = robot_of(tmp_path, link.endpoint, "twins")
        robot.config["collections"].append({"name": "trips", "partitions": 1})
        robot.config["mirror"] = [{"collection": "trips", "objects": "r7:", "connect": [link.endpoint]}]
        away = robot_of(tmp_path, link.endpoint, "twins", "away", objects="r8:")
        twins = old.create_collection("twins", partitions=2)
        old.create_collection("trips", partitions=1, capture={"keys": "trips/**"})
        twins.put_many({"r7:odometer": 1, "r7:done": 1, "r7:job": 1, "r7:goal": 1, "r8:limit": 1, "r8:revoked": 1})
        with started(away) as absent:
            assert absent.synced("twins", wait=DEADLINE) and away.stop() == 0
        twins.put("r8:limit", 2)
        twins.delete("r8:revoked")
        with started(robot) as onboard:
            local, trips = onboard.collection("twins"), onboard.collection("trips")
            trips.put("r7:first", 1)
            assert onboard.synced("twins", wait=DEADLINE) and onboard.synced("trips", wait=DEADLINE)
            main.set_site(spare.endpoint)
            main.run("backup", backup, "twins", "trips")
            for name in ["twins", "trips"] if how == "standby" else []:
                main.run("mirror", name, "--to", "site", "--standby", "--once")
            for _ in range(20):
                with twins.lock("dock") as lock:
                    token = lock.token
            local.put("r7:odometer", 2)
            local.delete("r7:done")
            assert onboard.synced("twins", wait=DEADLINE)

            link.lead_to(spare)
            assert not onboard.synced("twins")
            local.delete("r7:job")
            trips.put("r7:second", 2)
            for name in ["twins", "trips"] if how == "standby" else []:
                spare.run("collection", "promote", name)
            if how == "backup":
                spare.run("restore", backup)
            with new.collection("twins").lock("dock") as lock:
                assert lock.token > token
            new.collection("twins").put("r7:goal", 2)
            assert onboard.synced("twins", wait=DEADLINE) and onboard.synced("trips", wait=DEADLINE)
            expected = {"r7:odometer": 2, "r7:done": 1, "r7:goal": 2}
            assert contents(local) == expected
            assert conflicts(robot) == {("r7:odometer", "site", "put"), ("r7:done", "local", "delete")}
        with started(away) as absent:
            assert absent.synced("twins", wait=DEADLINE)
            assert (contents(absent.collection("twins")), conflicts(away)) == ({"r8:limit": 2}, set())
        assert contents(new.collection("twins")) == expected | {"r8:limit": 2}
        new.session.put("trips/captured", "3")
        until(lambda: contents(new.collection("trips")) == {"r7:first": 1, "r7:second": 2, "captured": 3})


def test_a_restore_after_the_robots_have_refilled_the_site(tmp_path: Path) -> None:
    main, empty, backup = Node(tmp_path, "main"), Node(tmp_path, "empty"), str(tmp_path / "backup")
    with started(main) as old, started(empty) as new, contextlib.closing(Proxy(main)) as link:
        robot = robot_of(tmp_path, link.endpoint, "twins")
        robot.config["collections"].append({"name": "trips", "partitions": 1})
        robot.config["mirror"] = [{"collection": "trips", "objects": "r7:", "connect": [link.endpoint]}]
        twins = old.create_collection("twins", partitions=1)
        twins.put_many({"r7:limit": 1, "r7:revoked": 1, "r7:odometer": 1})
        with started(robot) as onboard:
            local, trips = onboard.collection("twins"), onboard.collection("trips")
            trips.put("r7:first", 1)
            assert onboard.synced("twins", wait=DEADLINE) and onboard.synced("trips", wait=DEADLINE)
            link.lead_to(empty)
            twins.put("r7:limit", 2)
            twins.delete("r7:revoked")
            main.run("backup", backup, "twins")
            local.put("r7:odometer", 2)
            trips.put("r7:second", 2)
            refilled = [new.create_collection(name, partitions=1) for name in ("twins", "trips")]
            until(lambda: list(map(contents, refilled)) == [contents(local), contents(trips)])
            assert onboard.synced("twins", wait=DEADLINE)
            assert "--replace" in empty.run("restore", backup, code=1)
            empty.run("restore", backup, "--replace")
            assert onboard.synced("twins", wait=DEADLINE)
            assert contents(local) == contents(refilled[0]) == {"r7:limit": 2, "r7:odometer": 2}


@pytest.mark.parametrize("direction", ["down", "up"])
def test_one_direction_reverts_and_lists_the_changes_of_the_other_side(
    robot: Node, onboard: odgm.Grid, things: odgm.Collection, direction: str
) -> None:
    local = onboard.create_collection(things.name)
    source, follower, side = (things, local, "local") if direction == "down" else (local, things, "site")
    sync = "sync", things.name, "--with", "site", "--objects", "r7:", "--direction", direction, "--once"
    source.put_many({"r7:limit": {"speed": 1}, "r7:zone": 1, "r7:old": 1})
    follower.put("r7:earlier", 1)
    robot.run(*sync)
    source.delete("r7:old")
    follower.merge("r7:limit", {"boost": 1})
    follower.delete("r7:zone")
    follower.put("r7:added", 1)
    robot.run(*sync)
    expected = {"r7:limit": {"speed": 1}, "r7:zone": 1}
    kept, removed = ({}, {("r7:earlier", side, "put")}) if direction == "down" else ({"r7:earlier": 1}, set())
    assert (contents(source), contents(follower)) == (expected, expected | kept)
    listed = {(it["key"], it["side"], it["kind"]) for it in robot.run("sync", things.name, "--conflicts")}
    assert listed == {("r7:limit", side, "put"), ("r7:zone", side, "delete"), ("r7:added", side, "put")} | removed
    robot.run(*("both" if it == direction else it for it in sync))
    assert contents(source) == expected | kept


def test_a_robot_that_follows_removes_what_only_a_related_site_lacks(tmp_path: Path) -> None:
    main, backup, wait = Node(tmp_path, "main"), str(tmp_path / "backup"), ("fleet", "wait", "twins/r7:override")
    with started(main) as site:
        twins = site.create_collection("twins", partitions=1)
        robot = robot_of(tmp_path, main.endpoint, "twins", direction="down")
        configured = robot.config.pop("sync")
        with started(robot) as onboard:
            onboard.collection("twins").put("r7:factory", 1)
        robot.config["sync"] = configured
        with started(robot) as onboard:
            local = onboard.collection("twins")
            assert onboard.synced("twins", wait=DEADLINE) and contents(local) == {"r7:factory": 1}
            twins.put("r7:limit", 1)
            until(lambda: contents(local) == {"r7:limit": 1})
            main.run("backup", backup, "twins")
            twins.put("r7:override", 2)
            assert onboard.synced("twins", wait=DEADLINE)

            site.delete_collection("twins")
            site.create_collection("twins", partitions=1).put("r7:other", 3)
            until(lambda: contents(local) == {"r7:limit": 1, "r7:other": 3, "r7:override": 2})
            main.run("fleet", "wait", "twins/r7:other", "--timeout=60s")
            until(lambda: main.run("fleet")[0]["syncs"][0]["extra"] == 2)
            assert "missing: robot" in main.run(*wait, "--timeout=1s", code=1)

            site.delete_collection("twins")
            main.run("restore", backup)
            main.run(*wait, "--timeout=60s")
            assert contents(local) == {"r7:limit": 1}
            listed = {it["key"]: it["value"] for it in robot.run("sync", "--conflicts")}
            assert listed == {"r7:factory": "1", "r7:override": "2", "r7:other": "3"}


def test_only_differences_cross_the_link_and_a_large_value_blocks_nothing(
    tmp_path: Path, proxy: Proxy, things: odgm.Collection
) -> None:
    with started(robot_of(tmp_path, proxy.endpoint, things.name)) as onboard:
        local = onboard.collection(things.name)

        def pass_on(source: odgm.Collection, target: odgm.Collection, key: str) -> None:
            large = random.Random(key).randbytes(1_000_000)
            proxy.request_bytes = proxy.reply_bytes = 0
            proxy.request_bytes_per_second = proxy.reply_bytes_per_second = 30_000
            source.put(f"{key}/map", large)
            until(lambda: proxy.request_bytes + proxy.reply_bytes > 30_000)
            source.put(f"{key}/stop", 1)
            until(lambda: target.get(f"{key}/stop"))
            assert target.get(f"{key}/map") is None
            with proxy.cut():
                proxy.request_bytes_per_second = proxy.reply_bytes_per_second = 1e9
            assert onboard.synced(things.name, wait=DEADLINE)
            proxy.request_bytes = proxy.reply_bytes = 0
            source.put(f"{key}/map", changed := large[:5000] + os.urandom(10) + large[5000:])
            assert onboard.synced(things.name, wait=DEADLINE)
            assert (item := target.get(f"{key}/map")) and item.value == changed
            assert proxy.request_bytes + proxy.reply_bytes < 100_000

        pass_on(things, local, "r7:down")
        pass_on(local, things, "r7:up")


def test_an_idle_sync_holds_no_lock_and_still_excludes_a_second_one(
    tmp_path: Path, node: Node, things: odgm.Collection
) -> None:
    with started(robot := robot_of(tmp_path, node.endpoint, things.name)) as onboard:
        assert robot.run("sync", things.name, "--wait", "1m")["synced"]
        assert "NOT_FOUND" in robot.run("sync", things.name, "--objects", "r8:", "--status", code=1)
        state = onboard.collection("odgm-sync")
        until(lambda: state.get(f"r7:@{things.name}.lock") is None)
        assert 'begins with "r7:"' in (robot.directory / "log").read_text().replace("\\", "")
        before = state.put("probe", 0).revision
        things.put("r8:other", 1)
        robot.set_site(node.endpoint)
        second = "sync", things.name, "--with", "site", "--objects", "r7:", "--once", "--lock-ttl", "1s"
        assert "holds the lock" in robot.run(*second, code=1)
        assert onboard.synced(things.name, wait=DEADLINE)
        assert state.put("probe", 0).revision == before + 1
        things.put("r7:goal", 1)
        until(lambda: onboard.collection(things.name).get("r7:goal"))
