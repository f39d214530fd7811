"""The mirrors of a robot, which no operator attends: slow links, new disks, wrong clocks and refused values."""

import contextlib
import os
import shutil
import time
from pathlib import Path

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, running, until
from test_sync_in_the_field import contents, started
from wrong_clock import set_clock


def robot_of(directory: Path, endpoint: str, name: str, keep_deleted=False, **description) -> Node:
    robot = Node(directory, "robot")
    robot.config["collections"] = [{"name": name, "partitions": 1, **description}]
    robot.config["mirror"] = [{"collection": name, "objects": "r7", "connect": [endpoint], "keep_deleted": keep_deleted}]
    return robot


def problems(robot: Node) -> str:
    return " ".join(it["message"] for it in robot.run("status")["problems"])


def test_a_file_crosses_a_slow_link_once_despite_a_cut(tmp_path: Path, proxy: Proxy, things: odgm.Collection) -> None:
    (bag := tmp_path / "bag").write_bytes(os.urandom(size := 1_500_000))
    robot = robot_of(tmp_path, proxy.endpoint, things.name)
    robot.config["mirror"][0]["timeout"] = "3s"
    with started(robot) as onboard:
        assert onboard.synced(things.name, wait=DEADLINE)
        proxy.request_bytes, proxy.request_bytes_per_second = 0, 125_000
        robot.run("file", "put", f"{things.name}/r7:bag", str(bag))
        until(lambda: proxy.request_bytes > size / 2)
        with proxy.cut():
            onboard.collection(things.name).put("r7:note", 1)
        assert onboard.synced(things.name, wait=2 * DEADLINE) and things.get("r7:note")
    things.get_file("r7:bag", tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == bag.read_bytes() and proxy.request_bytes < size * 1.5


def test_a_value_arrives_when_a_fast_link_turns_slow(tmp_path: Path, proxy: Proxy, things: odgm.Collection) -> None:
    robot = robot_of(tmp_path, proxy.endpoint, things.name)
    robot.config["mirror"][0]["timeout"] = "5s"
    with started(robot) as onboard:
        local = onboard.collection(things.name)
        for number in range(3):
            local.put(f"r7:{number}", os.urandom(1_000_000))
            assert onboard.synced(things.name, wait=DEADLINE)
        proxy.request_bytes_per_second = 30_000
        local.put("r7:scan", value := os.urandom(300_000))
        assert onboard.synced(things.name, wait=2 * DEADLINE)
    assert things.get("r7:scan").value == value


@pytest.mark.parametrize("disk", ["new", "earlier"])
def test_a_mirror_goes_on_with_another_disk_and_deletes_nothing(tmp_path, node, things, disk) -> None:
    robot = robot_of(tmp_path, node.endpoint, things.name)
    data, image = robot.directory / "data", tmp_path / "image"
    for boot in range(3):
        with started(robot) as onboard:
            onboard.collection(things.name).put(f"r7:{boot}", boot)
            assert onboard.synced(things.name, wait=DEADLINE) and robot.stop() == 0
        if boot == 0:
            shutil.copytree(data, image)
        elif boot == 1:
            shutil.rmtree(data)
            if disk == "earlier":
                shutil.copytree(image, data)
    assert contents(things) == {"r7:0": 0, "r7:1": 1, "r7:2": 2}


def test_early_samples_arrive_when_the_site_accepts_them(tmp_path: Path, node: Node, grid: odgm.Grid, name: str) -> None:
    capture = [{"keys": f"{name}/*", "series": "1d"}]
    series, robot = grid.create_collection(name, capture=capture), robot_of(tmp_path, node.endpoint, name, capture=capture)
    set_clock(robot, tmp_path, 72)
    with started(robot) as onboard:
        until(lambda: onboard.synced(name))
        for level in range(40):
            onboard.collection(name).put(f"{name}/r7", level)
        until(lambda: "ahead of the target's clock" in problems(robot))
        assert robot.stop() == 0
    with started(robot) as onboard:
        assert onboard.synced(name, wait=DEADLINE)
        assert [sample.json() for sample in series.list("r7/*")] == list(range(40))
        until(lambda: not problems(robot))


def test_a_refused_value_waits_and_blocks_no_other(tmp_path: Path, node: Node, grid: odgm.Grid, name: str) -> None:
    site, robot = grid.create_collection(name, limits={"value_bytes": 1000}), robot_of(tmp_path, node.endpoint, name)
    with started(robot) as onboard:
        local = onboard.collection(name)
        local.put_many({"r7:a": "a" * 2000, "r7:b": "b" * 200_000, "r7:c": 1})
        until(lambda: site.get("r7:c") and "r7:a is not mirrored yet" in problems(robot))
        assert not onboard.synced(name, wait=1)
        local.put("r7:a", "short")
        grid.admin(f"collections/{name}", "update", {"limits": {"value_bytes": 300_000}})
        assert onboard.synced(name, wait=DEADLINE)
    assert [item.text for item in site.list()] == ["short", "b" * 200_000, "1"]


@pytest.mark.parametrize("events", [True, False], ids=["replayed", "compared"])
def test_what_the_clock_of_a_robot_ends_early_stays_at_the_site(tmp_path, node, things, events) -> None:
    robot = robot_of(tmp_path, node.endpoint, things.name, events={"enabled": events})
    kept = {"r7:job": 1, "r7:job/step": 2, "r7:b/note": 3}
    with started(robot) as onboard:
        local = onboard.collection(things.name)
        for key, value in kept.items():
            local.put(key, value, ttl=None if key == "r7:job/step" else 3600)
        local.put("r7:done", 4, ttl=3600 if events else None)  # only the history tells a delete from an expiry
        assert onboard.synced(things.name, wait=DEADLINE)
        local.delete("r7:done")
        assert onboard.synced(things.name, wait=DEADLINE) and robot.stop() == 0
    set_clock(robot, tmp_path, 7200)
    with started(robot) as onboard:
        until(lambda: onboard.collection(things.name).delete("absent").revision == 8)  # all keys have expired
        assert onboard.synced(things.name, wait=DEADLINE)
    assert contents(things) == kept


def test_samples_that_a_robot_drops_for_space_stay_at_the_site(tmp_path, node, grid, name) -> None:
    capture = {"keys": f"{name}/*", "series": "1d"}
    series = grid.create_collection(name, capture=[capture])
    robot = robot_of(tmp_path, node.endpoint, name, capture=[capture | {"drop_oldest": True}], limits={"bytes": 20_000})
    with started(robot) as onboard:
        local = onboard.collection(name)
        assert onboard.synced(name, wait=DEADLINE)
        local.upload(f"{name}/r7", [(time.time() - 600 + number, "x" * 500) for number in range(100)])
        until(lambda: local.count("r7/*") < 50)
        assert onboard.synced(name, wait=DEADLINE)
    assert series.count("r7/*") == 100


def test_syncs_and_mirrors_share_one_connection_also_after_an_outage(tmp_path, proxy, things) -> None:
    robot = robot_of(tmp_path, proxy.endpoint, things.name)
    robot.config["sync"] = [{"collection": things.name, "objects": it, "connect": [proxy.endpoint]} for it in "ab"]
    with started(robot) as onboard:
        for turn in range(2):
            with proxy.cut():
                onboard.collection(things.name).put_many(dict.fromkeys(["a", "b", "r7"], turn))
            assert onboard.synced(things.name, wait=DEADLINE)
            assert contents(things) == dict.fromkeys(["a", "b", "r7"], turn)
            until(lambda: proxy.connections == 1)


@pytest.mark.parametrize("subset", [(), ("--objects", "lease")], ids=["whole", "subset"])
def test_an_outage_of_the_target_extends_no_deadline(tmp_path: Path, subset: tuple[str, ...]) -> None:
    main, spare = Node(tmp_path, "main"), Node(tmp_path, "spare")
    with running([main, spare]), odgm.connect(main.endpoint) as here, odgm.connect(spare.endpoint) as there:
        source, target = here.create_collection("leases", partitions=1), there.collection("leases")
        source.put("lease1", 1)
        main.set_site(spare.endpoint)
        main.run("mirror", "leases", "--to", "site", "--once", *subset)
        with main.command("mirror", "leases", "--to", "site", *subset) as mirror, contextlib.ExitStack() as stack:
            stack.callback(mirror.kill)
            source.put("lease2", 2)
            until(lambda: target.get("lease2"))
            with spare.frozen():
                source.put("lease", 3, ttl=600)
                time.sleep(6)
            deadline = source.get("lease").expires
            until(lambda: (copy := target.get("lease")) and (copy.expires - deadline).total_seconds() < 3)


@pytest.mark.parametrize("size", [40_000, 800_000], ids=["in memory", "larger"])
def test_a_restore_and_a_standby_keep_the_order_of_a_queue(tmp_path, node, grid, name, size) -> None:
    jobs, ids = grid.create_collection(name, partitions=1), [f"job{number * 37 % 60}" for number in range(60)]

    def add(new):
        for key in [*new, *reversed(new)]:
            jobs.put(key, key.ljust(size), ttl=3600 if "1" in key else None)
            jobs.put(f"{key}/note", 1)

    def served(queue):
        queue.put("a new one", 0)
        for _ in range(len(ids) + 1):
            with queue.claim(ttl=60) as job:
                item = queue.get(job.key)
                assert job.key == "a new one" or item.text == job.key.ljust(size) and queue.get(f"{job.key}/note")
                assert bool(item.expires) == ("1" in job.key)
                yield job.key

    with started(spare := Node(tmp_path, "spare")) as there:
        node.set_site(spare.endpoint)
        for part in ids[:50], ids[50:]:
            add(part)
            node.run("mirror", name, "--to", "site", "--standby", "--once")
        spare.run("collection", "promote", name)
        spare.run("backup", str(tmp_path / "backup"), name)
        grid.delete_collection(name)
        node.run("restore", str(tmp_path / "backup"))
        assert list(served(there.collection(name))) == list(served(jobs)) == [*ids, "a new one"]


def test_a_mirror_does_not_wait_for_the_lock_that_a_power_cut_has_left(tmp_path, node, grid, things) -> None:
    robot = robot_of(tmp_path, node.endpoint, things.name)
    robot.config["mirror"][0]["timeout"] = "5m"  # the lock lasts twice as long
    for boot in range(2):
        with started(robot) as onboard:
            onboard.collection(things.name).put("r7:boot", boot)
            assert onboard.synced(things.name, wait=DEADLINE) and contents(things) == {"r7:boot": boot}
    (tmp_path / "other").mkdir()
    with started(other := robot_of(tmp_path / "other", node.endpoint, things.name)) as aboard:
        aboard.collection(things.name).put("r7:boot", "other")
        until(lambda: "holds the lock" in str(node.run("fleet")))
        with started(robot) as onboard:
            onboard.collection(things.name).put("r7:boot", 2)
            assert onboard.synced(things.name, wait=DEADLINE) and contents(things) == {"r7:boot": 2}
        assert "mirror is running" not in (other.directory / "log").read_text()


def test_a_robot_is_not_synced_with_a_collection_that_has_lost_its_keys(tmp_path, node, grid, things) -> None:
    robot = robot_of(tmp_path, node.endpoint, things.name)
    robot.config["sync"] = [{"collection": things.name, "objects": "all:", "connect": [node.endpoint]}]
    wait = "fleet", "wait", f"{things.name}/all:speed", "--timeout=2s"

    def confirms():
        with node.command(*wait) as waiting:
            waiting.communicate()
        return waiting.returncode == 0

    with started(robot) as onboard:
        onboard.collection(things.name).put("r7:a", 1)
        assert onboard.synced(things.name, wait=DEADLINE)
        records, record = grid.collection("odgm-mirrors"), f"r7@{things.name}"
        until(lambda: any(position and position["next"] > 1 for position in records.get(record).json()["positions"]))
        grid.delete_collection(things.name)
        things = grid.create_collection(things.name, partitions=1)
        assert onboard.synced(things.name, "r7", wait=DEADLINE) and things.get("r7:a")
        things.put("all:speed", 1)
        until(confirms)
        onboard.delete_collection(things.name)
        until(lambda: not confirms())


@pytest.mark.parametrize("partitions", [(), ("2", "1")], ids=["plain", "repartitioned"])
def test_a_comparison_moves_a_job_that_was_created_again_to_the_back(tmp_path, node, grid, name, partitions) -> None:
    jobs = grid.create_collection(name, partitions=1, events={"enabled": False})
    with started(spare := Node(tmp_path, "spare")) as there:
        node.set_site(spare.endpoint)
        for key in "c", "a", "b":
            jobs.put(key, 1)
        node.run("mirror", name, "--to", "site", "--standby", "--once")
        kept = there.collection(name).get("a").revision
        jobs.claim().finish()
        for key in "d", "c", "c/note", "e":
            jobs.put(key, 1)
        for count in partitions:
            node.run("collection", "repartition", name, count)
        node.run("mirror", name, "--to", "site", "--standby", "--once")
        spare.run("collection", "promote", name)
        copy = there.collection(name)
        assert copy.get("a").revision == kept and copy.get("c/note")
        for key in "abdce":
            with copy.claim() as job:
                assert job.key == key


def test_a_sync_does_not_wait_for_the_lock_that_a_power_cut_has_left(tmp_path, node, things) -> None:
    robot = robot_of(tmp_path, node.endpoint, things.name)
    robot.config |= {"mirror": [], "sync": [{"collection": things.name, "objects": "r7", "connect": [node.endpoint]}]}
    for boot in range(2):
        with started(robot) as onboard:
            onboard.collection(things.name).put("r7:boot", boot)
            assert onboard.synced(things.name, wait=DEADLINE)
            assert "holds the lock" not in (robot.directory / "log").read_text()
