"""The retention and the size limit of a series, uploads, and reads of the newest samples."""

import json
import time
from pathlib import Path

import odgm
import pytest
from nodes import Node, until

START = int(time.time()) // 3600 * 3600 - 7200


def values(series: odgm.Collection) -> list[object]:
    return [item.json() for item in series.list("r7/*")]


@pytest.mark.parametrize("kind", ["raft", "none", "mst", "eventual"])
def test_the_current_retention_applies_to_the_samples_of_every_writer(
    node: Node, grid: odgm.Grid, name: str, kind: str, tmp_path: Path
) -> None:
    node.run("collection", "create", name, "--capture", f"{name}/*", "--series", "1d", "--replication", kind)
    series, now = grid.collection(name), int(time.time())
    assert series.upload(f"{name}/r7", [(30, 0), (START, 1), (now + 7200, 0)]) == [30, now + 7200]
    assert f'{{collection="{name}",reason="invalid_time"}} 2' in node.http("/metrics")
    expires = series.put(f"r7/{now << 32:016x}", 2, ttl=0.001).expires
    assert expires and expires.timestamp() == now + 86400
    series.upload(f"{name}/r7", [(time.time() - 86399, 0)])
    until(lambda: values(series) == [1, 2])

    (tmp_path / "update").write_text(json.dumps({"capture": [{"keys": f"{name}/*", "series": "1h"}]}))
    with node.command("collection", "update", name, "--file", str(tmp_path / "update")) as update:
        assert f"the new retention deletes 1 sample of {name}" in update.communicate()[1]
    until(lambda: values(series) == [2])
    assert [it.expires and it.expires.timestamp() for it in series.list("r7/*")] == [now + 3600]

    with node.command("put", f"{name}/r7/{30 << 32:016x}", "3") as put:
        assert "nothing was stored" in put.communicate()[1]
    (tmp_path / "update").write_text(json.dumps({"capture": []}))
    with node.command("collection", "update", name, "--file", str(tmp_path / "update")) as update:
        assert f"the samples of {name}/* no longer expire" in update.communicate()[1]


def test_a_full_series_drops_its_oldest_samples(node: Node, grid: odgm.Grid, name: str) -> None:
    limited = "--series", "1d", "--partitions", "1", "--drop-oldest-at", "10KiB"
    node.run("collection", "create", name, "--capture", f"{name}/*", *limited)
    series = grid.collection(name)
    assert not series.upload(f"{name}/r7", ((START + second, second) for second in range(1000)))
    until(lambda: series.count("**") < 200)
    kept = values(series)
    assert len(kept) > 150 and kept == list(range(1000 - len(kept), 1000))


@pytest.mark.parametrize("is_declared", [False, True])
def test_a_restored_series_has_the_retention_of_its_backup(
    node: Node, grid: odgm.Grid, name: str, is_declared: bool, tmp_path: Path
) -> None:
    series = grid.create_collection(name, partitions=1, capture={"keys": f"{name}/*", "series": "1d"})
    series.upload(f"{name}/r7", [(START, 1)])
    node.run("backup", str(tmp_path / "backup"), name)
    grid.delete_collection(name)
    if is_declared:
        grid.create_collection(name, partitions=1, capture={"keys": f"{name}/*", "series": "1m"})
    for _ in range(2):
        node.run("restore", str(tmp_path / "backup"))
    (sample,) = series.list("r7/*")
    assert sample.expires and abs(sample.expires.timestamp() - START - 86400) < 1


def test_a_recording_is_imported_once_and_read_from_its_end(
    robot: Node, onboard: odgm.Grid, name: str, tmp_path: Path
) -> None:
    key, file = f"{name}/r7", tmp_path / "recording.csv"
    series = onboard.create_collection(name, partitions=1, capture={"keys": f"{name}/*", "series": "1d"})
    rows = "".join(f"{START + second}.5,{second}\n" for second in range(1200))
    file.write_text(f"time,v\n30,0\n{rows}")
    assert "dropped 1 sample " in robot.run("import", name, str(file), "--series", key, "--id", "time", code=1)
    file.write_text(f"time,v\n{rows}")
    assert robot.run("import", name, str(file), "--series", key, "--id", "time")["dropped"] == 0
    assert series.count("**") == 1200

    for lines, expected in [
        (robot.run("history", key, "--limit", "1100"), list(range(100, 1200))),
        (robot.run("history", key, "--limit", "2", "--step", "5m"), [899, 1199]),
        (robot.run("history", key, "--limit", "9", "--step", "10m"), [599, 1199]),
        (map(json.loads, robot.http(f"/{key}?last=2").splitlines()), [1198, 1199]),
    ]:
        assert [json.loads(it["value"])["v"] for it in lines] == expected


def test_a_get_ends_at_the_timeout_that_it_names(grid: odgm.Grid, name: str) -> None:
    series = grid.create_collection(name, partitions=1, capture={"keys": f"{name}/*", "series": "1d"})
    series.upload(f"{name}/r7", ((START + second, second) for second in range(5000)))
    replies = grid.session.get(f"{name}/r7?_time=[..];step=1d;of=;timeout=1ms")
    assert any(reply.err and "TIMEOUT" in reply.err.payload.to_string() for reply in replies)
