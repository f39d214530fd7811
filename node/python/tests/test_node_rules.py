"""Tokens, series and whole lists, as the node decides them."""

import json
import os
import time
import urllib.error
from datetime import UTC, datetime

import odgm
import pytest
from nodes import Node, running, until


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("node"))
    node.config["http"]["data"] = True
    with running([node]):
        yield node


def test_a_claim_outlasts_notes_and_a_repartition_and_keeps_its_deliveries(node, things):
    things.put("job", {"step": 0})
    for _ in range(3):
        (earlier := things.claim()).release()
    claim = things.claim(ttl=600)
    things.merge("job", {"step": 1}, if_claim=claim.token)
    node.run("collection", "repartition", things.name, "2")
    with pytest.raises(odgm.Conflict, match="claim has ended"):
        things.put("job/note", 1, if_claim=earlier.token)
    assert things.transaction(when=[odgm.Check("job", claim=claim.token)], then=[odgm.Merge("job", {"step": 2})])
    claim.renew()
    claim.release()
    assert things.history("job/claim.delay")[0].json() == {"attempts": 0, "reason": "it was delivered 4 times"}
    with things.claim(wait=30) as claim:
        assert (claim.json(), claim.attempt) == ({"step": 2}, 1)
    assert claim.finished and things.count("**") == 0


def test_a_note_never_hides_the_new_value_of_a_producer(things):
    things.put("job", 1)
    with things.claim() as claim:
        things.put("job", 1)
        things.touch("job", 600)
        with pytest.raises(odgm.Conflict, match="replaced"):
            things.put("job", 2, if_claim=claim.token)
    assert not claim.finished and things.claim().json() == 1


def test_a_worker_notes_and_releases_in_one_transaction_and_its_token_stays_ended(things):
    things.put("job", {"step": 0})
    things.claim(retry_delay=0).fail()
    claim = things.claim(renew=False)
    steps = [odgm.Merge("job", {"step": 1}), odgm.Delete("job/claim")]
    assert things.transaction(when=[odgm.Check("job", claim=claim.token)], then=steps)
    assert things.get("job/claim.attempts").text == "1"
    things.put("job/claim", "operator")
    with pytest.raises(odgm.Conflict):
        claim.finish()


def test_the_name_of_a_device_is_no_sample_and_a_series_has_events_by_its_name(node, grid, name):
    things = grid.create_collection(name, capture=[{"keys": f"{name}/**"}])
    for key in f"{name}/sensors/00124b0001abcdef", f"{name}/r1/50%":
        node.run("put", key, "on")
        assert things.get(key).text == "on"
    grid.create_collection(f"{name}-log", capture=[{"keys": f"of-{name}/**", "series": "1d"}])
    node.run("put", f"of-{name}/r1/level", "7")
    assert json.loads(node.http(f"/odgm/@ev/{name}-log/*/**?captured=of-{name}/r1/level"))["value"] == "7"
    node.run("delete", f"of-{name}/r1/level")
    assert grid.collection(f"{name}-log").count("**") == 0


def test_the_block_of_a_lock_ends_during_an_outage(things, proxy):
    with odgm.connect(proxy.endpoint, timeout=2) as grid:
        lock = grid.collection(things.name).lock("dock", ttl=3600).acquire()
        with proxy.cut():
            lock.__exit__(None)
        until(lambda: things.get("dock") is None)


@pytest.mark.parametrize("replication", ["raft", "mst"])
def test_each_put_on_a_series_is_one_sample(grid, name, replication):
    series = grid.create_collection(name, replication=replication, capture=[{"keys": f"{name}/**", "series": "1d"}])
    first, repeat = [series.put("r1/battery", 90, rid="once") for _ in range(2)]
    assert first == repeat and abs((first.expires - datetime.now(UTC)).total_seconds() - 86_400) < 600
    series.put_many({"r1/battery": 80})
    assert series.get_many(["r1/battery"])["r1/battery"].json() == 80
    assert [event.json() for event in series.history("r1/battery")] == [90, 80]


@pytest.mark.parametrize("kind", [{}, {"series": "1d"}], ids=["capture", "series"])
def test_a_name_reads_the_past(node, grid, name, kind):
    things, key = grid.create_collection(name, capture=[{"keys": f"of-{name}/**"} | kind]), f"of-{name}/mode"
    things.put(key, "auto")
    time.sleep(0.05)
    moment = datetime.now(UTC).isoformat().replace("+00:00", "Z")
    time.sleep(0.05)
    things.transaction(then=[odgm.Put(key, "stop")])
    for at, expected in (f"at={moment}", "auto"), ("cons=local", "stop"):
        assert [it.ok.payload.to_string() for it in grid.session.get(f"{key}?{at}")] == [expected]
        assert node.http(f"/{key}?{at}") == node.run("get", key, f"--{at}")["value"] == expected
    assert things.get(key, at=moment).text == "auto"


def test_large_values_of_many_partitions_are_merged(node, grid, name):
    things = grid.create_collection(name, partitions=64, replication="none")
    values = {f"{number:03}": os.urandom(300_000 if number % 2 else 9) for number in range(120)}
    things.put_many(values)
    assert [(item.key, item.value) for item in things.list()] == list(values.items())
    for reverse in 0, 1:
        lines = json.loads(node.http(f"/odgm/{name}/all.json/*?preview=1&reverse={reverse}"))
        assert [line["object"] for line in lines] == sorted(values, reverse=reverse)


def test_http_has_one_total_and_keeps_its_replies_for_each_partition(node, things):
    things.put_many({f"r{number}": {"load": number} for number in range(30)})
    total = json.loads(node.http(f"/odgm/{things.name}/all/*?sum=/load&max=/load&where=/load%3E9"))
    assert (total["count"], total["sum"], total["max"]) == (20, sum(range(10, 30)), 29)
    for path, lines in {"*/*?limit=2": 6, "*/*?count=1": 3, "all/*?limit=2": 2, "*/*?limit=2&start=r": 2}.items():
        assert len(node.http(f"/odgm/{things.name}/{path}").splitlines()) == lines
    for path, code in {"3/r1": "WRONG_PARTITION", "all/*?cursor=a": "INVALID_PARAMETER"}.items():
        with pytest.raises(urllib.error.HTTPError) as refused:
            node.http(f"/odgm/{things.name}/{path}")
        assert json.load(refused.value)["code"] == code
    with pytest.raises(odgm.WrongPartition, match="partition_by"):
        things.transaction(then=[odgm.Delete(f"r{number}") for number in range(30)])


def test_a_foreign_incarnation_in_mst_is_explained(grid, name):
    twins = grid.create_collection(name, replication="mst")
    with pytest.raises(odgm.Compacted, match="publishes its recent changes again"):
        twins.put("a", 1, incarnation="1" * 32)


def test_the_log_warns_when_a_large_mst_object_expires(node, grid, name):
    twins = grid.create_collection(name, replication="mst", partitions=1)
    twins.put_many({f"large/{number}": number for number in range(10_001)} | {"small/0": 0})
    for key in "small", "large":
        twins.put(key, "x", ttl=1)
    until(lambda: twins.count("**") == 0)
    (warning,) = [line for line in (node.directory / "log").read_text().splitlines() if "a large object expires" in line]
    assert "10001" in warning
