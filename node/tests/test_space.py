"""Small disks and large values: what a shortage may cost, and what is read and written."""

import contextlib
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import odgm
import pytest
import zenoh
from nodes import PROGRAM, Node, prepare_cluster, running, until

MIB = 1 << 20
THINGS = {"name": "things", "partitions": 1}


def single(directory: Path, **settings: object) -> Node:
    node = Node(directory)
    node.config["collections"] = [THINGS | settings]
    return node


@contextlib.contextmanager
def small_disk(node: Node, mebibytes: int) -> Iterator[Path]:
    disk = node.directory / "disk"
    disk.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mebibytes}m", "odgm", disk], check=True)
    node.config["node"]["data_dir"] = str(disk / "data")
    try:
        yield disk
    finally:
        subprocess.run(["umount", "-l", disk], check=True)


def fill(disk: Path, left: int) -> Path:
    with open(disk / "other", "ab") as other:
        if (size := shutil.disk_usage(disk).free - left * MIB) > 0:
            os.posix_fallocate(other.fileno(), other.tell(), size)
    return disk / "other"


def is_low(node: Node) -> bool:
    return "\nodgm_disk_read_only 1" in node.http("/metrics")


def noise(path: Path, mebibytes: int) -> Path:
    path.write_bytes(os.urandom(mebibytes * MIB))
    return path


def holds(things: odgm.Collection, source: Path) -> bool:
    (copy := source.with_name("fetched")).unlink(missing_ok=True)
    things.get_file("map", copy)
    return copy.read_bytes() == source.read_bytes()


def damage(file: Path, at: int) -> None:
    content = file.read_bytes()
    file.write_bytes(content[:at] + bytes(len(content[at:])))


def size_of(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


def repair(node: Node) -> str:
    data = node.directory / node.config["node"]["data_dir"]
    done = subprocess.run([PROGRAM, "doctor", "--repair", "--data", data], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def moment() -> str:
    time.sleep(0.05)
    now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
    time.sleep(0.05)
    return now


def undo(node: Node, to: str) -> None:
    with node.command("--timeout", "50s", "undo", "things/*", "--to", to, "--yes") as process:
        errors = process.communicate()[1]
    assert process.returncode == 0, errors


@pytest.mark.needs("root")
def test_a_nearly_full_disk_keeps_captured_values_and_claims(tmp_path: Path) -> None:
    node = single(tmp_path, capture=[{"keys": "r7/*"}])
    with small_disk(node, 300) as disk:
        with running([node]), odgm.connect(node.endpoint) as grid:
            things, jobs = grid.collection("things"), grid.create_collection("jobs", partitions=1)
            things.put("angle", 1)
            until(lambda: list(grid.session.get("r7/angle")))
            jobs.put("job", 1)
            claim = jobs.claim(ttl=600, renew=False)
            assert claim
            with jobs.lock("dock", ttl=4):
                until(lambda: fill(disk, 12) and is_low(node))
                grid.session.put("r7/angle", "2")
                until(lambda: not list(grid.session.get("r7/angle")))
                claim.renew()
                expires = jobs.get("dock").expires
                until(lambda: fill(disk, 12) and jobs.get("dock").expires > expires)
        (disk / "other").unlink()
        with running([node]), odgm.connect(node.endpoint) as grid:
            grid.collection("things").put("speed", 3)
            grid.collection("things").touch("angle", 600)
            node.run("collection", "repartition", "things", "2")
            until(lambda: list(grid.session.get("r7/speed")))
            assert grid.collection("things").get("angle").json() == 1
            assert not list(grid.session.get("r7/angle"))


@pytest.mark.needs("root")
def test_one_short_disk_of_three_costs_no_history(tmp_path: Path) -> None:
    nodes = prepare_cluster(tmp_path, THINGS | {"replicas": 3})
    with contextlib.ExitStack() as stack:
        disks = {node.name: stack.enter_context(small_disk(node, 300)) for node in nodes}
        stack.enter_context(running(nodes))
        things = stack.enter_context(odgm.connect(nodes[0].endpoint)).collection("things")
        things.put_many({f"route{number}": os.urandom(MIB // 2) for number in range(60)})
        before = moment()
        nodes[0].run("delete", "things/*", "--yes")
        disk = disks[nodes[0].run("shard", "status", "things/0")["serving"]]
        for _ in range(12):
            other = fill(disk, 14)
            time.sleep(0.5)
        other.unlink()
        undo(nodes[0], before)
        assert things.count() == 60


@pytest.mark.needs("root")
@pytest.mark.parametrize("fails_once", [False, True])
def test_a_follower_without_space_for_two_copies_is_rebuilt_in_place(tmp_path: Path, fails_once: bool) -> None:
    *others, small = prepare_cluster(tmp_path, THINGS | {"replicas": 3, "events": {"enabled": False}})
    small.config["storage"] = {"log": {"segment_bytes": "4MiB"}}
    with small_disk(small, 500) as disk, running([*others, small]), odgm.connect(others[0].endpoint) as grid:
        things = grid.collection("things")

        def write() -> bytes:
            for number in range(200):
                things.put(f"tile{number}", last := os.urandom(MIB // 2))
            return last

        def has_freed_its_garbage() -> bool:
            """Otherwise it could free enough space for a second copy later."""
            fill(disk, 40)
            sizes = subprocess.run(["du", "-smc", "log", "shards"], cwd=disk / "data", capture_output=True, check=False)
            return int(sizes.stdout.split()[-2]) < 140

        write()
        until(has_freed_its_garbage)
        small.stop()
        last = write()
        (disk / "other").unlink()
        fill(disk, 80)
        assert not [file for node in others for file in node.directory.glob("data/shards/1-*/snapshots/*")]
        others[0].run("shard", "snapshot", "things/0")
        if fails_once:
            # The deletion of a replica begins by renaming its directory, which fails if the new name is taken.
            obstacle = next(disk.glob("data/shards/1-*")).with_suffix(".removed")
            with small:
                until(lambda: "started" in (small.directory / "log").read_text())
                (obstacle / "content").mkdir(parents=True)
                until(lambda: "failed to rebuild the replica in place" in (small.directory / "log").read_text())
                shutil.rmtree(obstacle)
        with small:
            until(lambda: "rebuilding it in place" in (small.directory / "log").read_text())
            until(small.is_ready)
            logs = "".join((node.directory / "log").read_text() for node in others)
            assert re.search("failed to send a snapshot.*insufficient disk space", logs)
            small.run("cluster", "check")
            others[1].kill()
            assert things.get("tile199").value == last


@pytest.mark.needs("root")
def test_a_damaged_replica_without_space_for_two_copies_is_rebuilt_in_place(tmp_path: Path) -> None:
    *others, small = prepare_cluster(tmp_path, THINGS | {"replicas": 3, "events": {"enabled": False}})
    with small_disk(small, 400) as disk, running([*others, small]), odgm.connect(others[0].endpoint) as grid:
        values = {f"tile{number}": os.urandom(MIB // 2) for number in range(120)}
        grid.collection("things").put_many(values)
        small.run("cluster", "check")
        small.stop()
        damage(max(disk.glob("data/shards/1-*/data/*/keyspaces/*/tables/*"), key=os.path.getsize), at=-200)
        fill(disk, 70)
        with small:
            until(lambda: "rebuilding it in place" in (small.directory / "log").read_text())
            until(lambda: "rebuilt the replica" in (small.directory / "log").read_text() and small.is_ready())
            small.run("cluster", "check")
            assert not [file for node in others for file in node.directory.glob("data/shards/1-*/snapshots/*")]


@pytest.mark.needs("root")
def test_a_checkpoint_that_is_set_aside_keeps_no_space_of_its_replica(tmp_path: Path) -> None:
    node = single(tmp_path, events={"enabled": False})
    with running([node]), odgm.connect(node.endpoint) as grid:
        grid.collection("things").put_many({f"tile{number}": os.urandom(MIB // 2) for number in range(40)})
        node.run("shard", "compact", "things/0")
        node.stop()
    [manifest] = node.directory.glob("data/shards/1-*/checkpoints/*/MANIFEST.odgm")
    assert size_of(manifest.parent) > 20 * MIB
    damage(manifest, at=-20)
    repair(node)
    assert 0 < size_of(node.directory / "data/damaged") < MIB


@pytest.mark.needs("root")
@pytest.mark.parametrize("is_killed", [False, True])
def test_a_salvage_from_a_snapshot_file_uses_the_space_of_the_damaged_data(tmp_path: Path, is_killed: bool) -> None:
    node = single(tmp_path, events={"enabled": not is_killed})
    node.config["storage"] = {"log": {"segment_bytes": "4MiB"}}
    values = {f"tile{number}": os.urandom(MIB // 2) for number in range(200)}
    with small_disk(node, 700) as disk:
        with running([node]), odgm.connect(node.endpoint) as grid:
            grid.collection("things").put_many(values)
            node.run("shard", "compact", "things/0")
            node.run("shard", "snapshot", "things/0")
            grid.collection("things").put("later", 1)
            node.stop()
        damage(max(disk.glob("data/shards/1-*/data/*/values/*"), key=os.path.getsize), at=-20_000)
        fill(disk, 40)
        if is_killed:
            [store] = disk.glob("data/shards/1-*/data")
            with subprocess.Popen([PROGRAM, "doctor", "--repair", "--data", disk / "data"]) as first:
                while store.exists() and first.poll() is None:
                    time.sleep(0.001)
                first.kill()
        assert "salvaged things/0 without a loss" in repair(node) or is_killed
        assert not list(disk.glob("data/damaged/shards/1-*/data"))
        with running([node]), odgm.connect(node.endpoint) as grid:
            assert {item.key: item.value for item in grid.collection("things").list()} == values | {"later": b"1"}


@pytest.mark.needs("root")
@pytest.mark.parametrize("also_damaged", ["shards/1-*/snapshots/*.snapshot", "log/*"])
def test_a_salvage_that_cannot_use_its_snapshot_file_needs_no_space_for_it(tmp_path: Path, also_damaged: str) -> None:
    node = single(tmp_path)
    node.config["storage"] = {"log": {"segment_bytes": "4MiB"}}
    values, later = {f"tile{number:03}": os.urandom(MIB // 2) for number in range(300)}, os.urandom(1000)
    with small_disk(node, 900) as disk:
        with running([node]), odgm.connect(node.endpoint) as grid:
            grid.collection("things").put_many(values)
            node.run("shard", "compact", "things/0")
            node.run("shard", "snapshot", "things/0")
            grid.collection("things").put("later", later)
            grid.collection("things").put("last", os.urandom(10_000))
            node.stop()
        in_second = later if "log" in also_damaged else values["tile298"]
        for pattern, payload in ("shards/1-*/data/*/values/*", values.pop("tile007")), (also_damaged, in_second):
            for file in filter(Path.is_file, disk.glob(f"data/{pattern}")):
                file.write_bytes(file.read_bytes().replace(payload[500:600], bytes(100)))
        fill(disk, 50)
        assert '"tile007" may be missing' in repair(node)
        with running([node]), odgm.connect(node.endpoint) as grid:
            assert {item.key: item.value for item in grid.collection("things").list("tile$*")} == values


@pytest.mark.needs("root")
def test_the_copy_of_a_divergent_replica_waits_for_space(tmp_path: Path) -> None:
    settings = {"replicas": 3, "replication": "mst", "events": {"enabled": False}}
    *others, small = prepare_cluster(tmp_path, THINGS | settings)
    small.config["storage"] = {"log": {"segment_bytes": "4MiB"}}
    with small_disk(small, 800) as disk, running([*others, small]), odgm.connect(others[0].endpoint) as grid:
        grid.collection("things").put_many({f"tile{number}": os.urandom(MIB // 2) for number in range(300)})
        small.run("cluster", "check")
        small.stop()
        damage(max(disk.glob("data/shards/1-*/data/*/keyspaces/*/tables/*"), key=os.path.getsize), at=-200)
        other = fill(disk, 90)
        with small:
            until(lambda: "no space for a copy" in (small.directory / "log").read_text())
            assert "the disk is full" not in (small.directory / "log").read_text()
            other.unlink()

            def is_equal() -> bool:
                with small.command("cluster", "check") as check:
                    check.communicate()
                return check.returncode == 0

            # The shard starts once more, for its new incarnation.
            until(lambda: small.is_ready() and is_equal())


@pytest.mark.needs("root")
def test_a_refused_upload_costs_no_history_that_would_not_help(tmp_path: Path) -> None:
    node = single(tmp_path)
    node.config["storage"] = {"log": {"segment_bytes": "4MiB"}}
    with small_disk(node, 300), running([node]), odgm.connect(node.endpoint) as grid:
        things = grid.collection("things")
        things.put("route", 1)
        before = moment()
        things.delete("route")
        for number in range(80):
            things.put(f"tile{number}", os.urandom(MIB))
        node.run("shard", "compact", "things/0")
        node.run("shard", "snapshot", "things/0")
        with pytest.raises(odgm.ReadOnly, match="does not fit"):
            things.put_file("map", noise(tmp_path / "large", 200))
        assert things.get("route", at=datetime.fromisoformat(before)) and not things.count("map/*")


@pytest.mark.needs("root")
def test_a_burst_is_refused_only_when_the_disk_is_full(tmp_path: Path) -> None:
    node = single(tmp_path, capture=[{"keys": "camera/*"}])
    node.config["storage"] = {"log": {"segment_bytes": "4MiB"}}
    value, block = os.urandom(MIB), zenoh.CongestionControl.BLOCK
    with small_disk(node, 300) as disk, running([node]), odgm.connect(node.endpoint, timeout=30) as grid:
        things = grid.collection("things")
        until(lambda: grid.session.put("camera/first", "") or things.get("camera/first"))
        # Together, these are twice what the node accepts between two measurements.
        for number in range(16):
            grid.session.put(f"camera/{number}", value, congestion_control=block)
            grid.session.put(f"odgm/things/0/plain{number}", value, congestion_control=block)
        grid.session.delete("odgm/things/0/plain15", congestion_control=block)
        with ThreadPoolExecutor(24) as pool:
            list(pool.map(lambda number: things.put(f"tile{number}", value), range(24)))
            # Samples are written in rounds, and the last one may be behind these puts. A plain get waits for it.
            assert [bytes(reply.ok.payload) == value for reply in grid.session.get("camera/15", timeout=30)] == [True]
            assert things.get("camera/15") and (things.count(), things.get("plain15")) == (1 + 16 + 15 + 24, None)
            assert "nearly full" not in (node.directory / "log").read_text()
            with pytest.raises(odgm.ReadOnly):
                list(pool.map(lambda number: things.put(f"more{number}", value), range(300)))
        assert node.is_ready() and shutil.disk_usage(disk).free > 8 * MIB


def test_replaced_versions_give_way_and_a_hopeless_upload_sends_nothing(tmp_path: Path) -> None:
    with running([single(tmp_path, limits={"bytes": "5MiB"})]) as (node,), odgm.connect(node.endpoint) as grid:
        things, source = grid.collection("things"), tmp_path / "source"
        for _ in range(4):
            things.put_file("map", noise(source, 2))
            assert holds(things, source)
        revision = things.get("map").revision
        with pytest.raises(odgm.Quota, match="an upload of 6291456 bytes"):
            things.put_file("map", noise(tmp_path / "large", 6))
        assert "an upload of" in node.run("file", "put", "things/map", str(tmp_path / "large"), code=1)
        assert things.get("map").revision == revision and holds(things, source)


def test_an_upload_that_is_larger_than_the_history_can_be_undone(tmp_path: Path) -> None:
    node = single(tmp_path, events={"retain": {"bytes": "2MiB"}})
    with running([node]), odgm.connect(node.endpoint) as grid:
        things = grid.collection("things")
        things.put_file("map", good := noise(tmp_path / "good", 1))
        before = moment()
        things.put_file("map", noise(tmp_path / "wrong", 12))
        undo(node, before)
        assert holds(things, good)


def test_a_damaged_payload_is_read_only_by_requests_that_return_it(tmp_path: Path) -> None:
    node, source = single(tmp_path), noise(tmp_path / "source", 1)
    values = {name: os.urandom(100_000) for name in ("deleted", "replaced")}
    with running([node]), odgm.connect(node.endpoint) as grid:
        grid.collection("things").put_many(values)
        grid.collection("things").put_file("map", source)
        node.run("shard", "compact", "things/0")
        node.stop()
    for file in node.directory.glob("data/shards/1-*/data/*/values/*"):
        content = file.read_bytes()
        for payload in *values.values(), source.read_bytes():
            content = content.replace(payload[500:600], bytes(100))
        file.write_bytes(content)
    with running([node]), odgm.connect(node.endpoint) as grid:
        things = grid.collection("things")
        assert len(list(things.list("**", keys_only=True))) == 7 and things.count("de$*") == 1
        for read in lambda: things.get("deleted"), lambda: holds(things, source):
            with pytest.raises(odgm.Internal):
                read()
        things.delete("deleted")
        things.put("replaced", 1)
        things.put_file("map", source)
        assert things.get("deleted") is None and things.get("replaced").json() == 1 and holds(things, source)
