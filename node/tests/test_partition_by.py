import json
import zlib
from pathlib import Path

import odgm
import pytest
from nodes import Node

IDS = sorted(f"site{site}:{thing}" for site in range(6) for thing in ("job7", "robot1", "robot2:arm"))


@pytest.fixture
def jobs(robot: Node, onboard: odgm.Grid, name: str) -> odgm.Collection:
    robot.run("collection", "create", name, "--partition-by", ":")
    jobs = onboard.collection(name)
    jobs.put_many({key: key for key in IDS})
    return jobs


def test_a_group_changes_atomically_also_after_a_repartition_and_a_restore(
    robot: Node, onboard: odgm.Grid, jobs: odgm.Collection, tmp_path: Path
) -> None:
    def check(text: str) -> None:
        assert sorted(item.key for item in jobs.list()) == IDS
        for site in range(6):
            job, owner = f"site{site}:job7", f"site{site}:robot1"
            with jobs.watch(f"{owner}/**") as watch:
                jobs.transaction(then=[odgm.Put(job, text), odgm.Put(f"{owner}/job", text)])
                assert next(watch).text == text
            assert robot.http(f"/odgm/{jobs.name}/*/{job}") == text
            assert json.loads(robot.http(f"/odgm/{jobs.name}/*/{owner}/*"))["value"] == text
        assert [item["value"] for item in robot.run("list", f"{jobs.name}/{owner}/*", "--values")] == [text]

    check("first")
    robot.run("collection", "repartition", jobs.name, "6")
    check("second")
    robot.run("backup", str(tmp_path / "backup"), jobs.name)
    onboard.delete_collection(jobs.name)
    robot.run("restore", str(tmp_path / "backup"))
    check("third")


def test_a_client_that_hashes_whole_ids_is_refused(onboard: odgm.Grid, jobs: odgm.Collection) -> None:
    key = next(key for key in IDS if zlib.crc32(key.encode()) % 4 != jobs.partition(key))
    shard = f"{jobs.name}/{zlib.crc32(key.encode()) % 4}"
    for selector, code in [
        (f"{shard}/{key}", "WRONG_PARTITION"),
        (f"{shard}/{key}/**?end=1", "INVALID_PARAMETER"),
        (f"@ev/{shard}/{key}/**?end=1", "WRONG_PARTITION"),
        (f"{shard}/**?pack=1;view=new", "INVALID_PARAMETER"),
    ]:
        replies = onboard.session.get(f"odgm/{selector}")
        assert [reply.err and json.loads(reply.err.payload.to_bytes())["code"] for reply in replies] == [code]


def test_a_mirror_compares_collections_that_hash_differently(
    robot: Node, grid: odgm.Grid, jobs: odgm.Collection
) -> None:
    target = grid.create_collection(jobs.name)
    target.put_many({key: "old" for key in [*IDS, "extra:1"]})
    assert robot.run("mirror", jobs.name, "--to", "site", "--once", "--overwrite")["deletes"] == 1
    assert sorted(item.text for item in target.list()) == IDS


def test_the_separator_is_one_character_and_fixed(onboard: odgm.Grid, jobs: odgm.Collection) -> None:
    for separator in "::", "/", "a":
        with pytest.raises(odgm.InvalidParameter, match="one ASCII punctuation character"):
            onboard.create_collection("never", partition_by=separator)
    with pytest.raises(odgm.InvalidParameter, match="fixed at creation"):
        onboard.admin(f"collections/{jobs.name}", "update", {"partition_by": "-"})
