"""`odgm undo`, and `--at` and `--previous` on the command line."""

import json
import random
import signal
import time
from datetime import UTC, datetime

import odgm
import pytest
from nodes import DEADLINE, prepare_cluster, running, until


def now():
    time.sleep(0.005)
    moment = datetime.now(UTC).isoformat()
    time.sleep(0.005)
    return moment


def state(collection):
    return {item.key: item.value.decode() for item in collection.list("**")}


def lines(node, *arguments):
    with node.command(*arguments) as process:
        output, errors = process.communicate(timeout=DEADLINE)
    assert process.returncode == 0, errors
    return [json.loads(line) for line in output.splitlines()]


def warnings(node, *arguments):
    with node.command(*arguments) as process:
        errors = process.communicate(timeout=DEADLINE)[1]
    assert process.returncode == 0, errors
    return errors


def key(line):
    return "/".join(line[part] for part in ("object", "entry") if part in line)


def state_at(node, name, moment):
    return {key(line): line["value"] for line in node.run("list", f"{name}/**", "--values", "--at", moment)}


def undo(node, pattern, to, *more):
    return {key(line): line["action"] for line in lines(node, "undo", pattern, "--to", to, *more)[:-1]}


def refusal(node, *arguments):
    return json.loads(node.run(*arguments, code=1))


@pytest.mark.parametrize("kind", ["raft", "none"])
def test_values_from_before_the_history_return_and_the_undo_can_be_undone(node, grid, name, kind):
    things = grid.create_collection(name, partitions=2, replication=kind, events={"retain": {"count": 64}})
    forgotten = now()
    things.put_many({"a": "1", "a/x": "2", "b/y": "3", "c": "4"})
    things.put("d", "5", ttl=3600, attachment=b"tag")
    things.put_many({f"filler{number}": "" for number in range(200)})
    assert not things.history("a")
    old, deadline, before = state(things), things.get("d").expires, now()
    for deleted in "abd":
        things.delete(deleted)
    things.put_many({"c": "wrong", "e": "new", "e/z": "new"})
    wrong, after = state(things), now()

    assert node.run("get", f"{name}/a/x", "--at", before)["value"] == "2"
    assert state_at(node, name, before) == old and len(lines(node, "export", name, "--at", before)) == len(old)
    changes = node.run("history", f"{name}/*", "--since", before, "--previous")
    previous = {key(it): it["previous"] and it["previous"]["value"] for it in changes}
    assert previous == {"a": "1", "d": "5", "c": "4", "e": None}
    refused = refusal(node, "undo", f"{name}/*", "--to", forgotten, "--yes")
    assert refused["code"] == "COMPACTED" and state_at(node, name, refused["earliest"])["a"] == "1"
    assert refusal(node, "export", name, "--at", forgotten)["earliest"] == refused["earliest"]

    plan = dict.fromkeys(["a", "a/x", "b/y", "d"], "restore") | {"c": "revert", "e": "delete", "e/z": "delete"}
    assert undo(node, f"{name}/*", before) == plan and state(things) == wrong
    assert undo(node, f"{name}/*", before, "--yes") == plan and state(things) == old
    assert things.get("d").attachment == b"tag" and abs((things.get("d").expires - deadline).total_seconds()) < 5
    assert not undo(node, f"{name}/*", before, "--yes")
    undo(node, f"{name}/*", after, "--yes")
    assert state(things) == wrong


def test_later_work_locks_claims_and_expired_values_are_left(node, grid, name):
    things = grid.create_collection(name, partitions=1)
    things.put("job", "work")
    claim = things.claim(ttl=60)
    things.put_many({"a/x": "1", "a/y": "1"})
    with things.lock("dock", ttl=60):
        things.put("brief", "1", ttl=1)
        before = now()
    claim.finish()
    things.put_many({"a/x": "wrong", "a/y": "wrong", "a": "wrong"})
    until(lambda: things.get("brief") is None)
    after = now()
    things.put("a/y", "later")
    done = undo(node, f"{name}/*", before, "--until", after, "--yes")
    assert done.pop("brief", "expired") == "expired"
    assert done == {"a/x": "revert", "a/y": "changed", "a": "has_entries", "dock": "held", "job": "restore"}
    assert state(things) == {"a": "wrong", "a/x": "1", "a/y": "later", "job": "work"}


def test_a_key_that_changes_during_the_undo_is_named_and_a_killed_undo_is_completed(node, grid, name):
    things = grid.create_collection(name, partitions=1)
    # The lines of one page exceed the buffer of a pipe, so the command stalls until they are read.
    old = {f"{number:0200}": "old" for number in range(2100)} | dict.fromkeys(["y", "z/a", "z/b", "z/c"], "old")
    things.put_many(old)
    before = now()
    node.run("delete", f"{name}/*", "--yes")
    things.put_many(dict.fromkeys(["z/a", "z/b", "z/c"], "wrong"))
    assert state_at(node, name, before) == old
    with node.command("undo", f"{name}/*", "--to", before, "--yes") as process:
        process.stdout.readline()
        process.send_signal(signal.SIGKILL)
    assert 1 < things.count() < 2000
    with node.command("undo", f"{name}/*", "--to", before, "--yes") as process:
        process.stdout.readline()
        things.put_many({"y": "meanwhile", "z/b": "meanwhile"})
        done = [json.loads(line) for line in process.stdout]
    assert [key(line) for line in done if line.get("action") == "changed"] == ["y", "z/b"]
    assert state(things) == old | {"y": "meanwhile", "z/b": "meanwhile"}


def test_many_entries_return_within_a_full_quota(node, grid, name):
    things = grid.create_collection(name, partitions=1, limits={"objects": 4})
    old = {f"m/{number}": "old" for number in range(1200)} | dict.fromkeys("abc", "old")
    things.put_many(old)
    before = now()
    node.run("delete", f"{name}/*", "--yes")
    things.put_many({f"m/{number}": "new" for number in range(600, 1800)} | dict.fromkeys("xyz", "new"))
    assert len(undo(node, f"{name}/*", before, "--yes")) == 1806 and state(things) == old


def test_a_replaced_and_a_deleted_file_return_whole(node, things, name, tmp_path):
    path, versions = tmp_path / "map", {}
    for seed in 1, 2:
        path.write_bytes(bytes(300_000) + random.Random(seed).randbytes(700_000))
        things.put_file("map", path)
        versions[now()] = path.read_bytes()
    things.delete("map")
    for moment in max(versions), min(versions):
        undo(node, f"{name}/map", moment, "--yes")
        path.unlink()
        things.get_file("map", path)
        assert path.read_bytes() == versions[moment]


def test_a_part_of_an_undo_does_not_displace_the_rest_from_a_full_history(node, grid, name):
    things = grid.create_collection(name, partitions=1, events={"retain": {"bytes": "256KiB"}})
    values = {f"{part}{number}": str(number) * 10_000 for part in "ab" for number in range(10)}
    things.put_many(values)
    things.put_many({f"other{number}": "x" * 10_000 for number in range(30)})
    expected, before = state(things), now()
    for object_id in values:
        things.delete(object_id)
    undo(node, f"{name}/a$*", before, "--yes")
    undo(node, f"{name}/*", before, "--yes")
    assert state(things) == expected


def test_bad_requests_name_their_cause(node, grid, name):
    things = grid.create_collection(name, partitions=1, events={"retain": {"bytes": "64KiB"}})
    things.put_many({"a": "x" * 29_000, "b": "x" * 29_000})
    assert "in the future" in refusal(node, "get", f"{name}/a", "--at", "2100-01-01T00:00:00Z")["message"]
    assert "ends before" in refusal(node, "undo", f"{name}/*", "--to", "1m", "--until", "2m", "--yes")["message"]
    assert "an age such as" in node.run("list", name, "--at", "yesterday", code=2)
    before = now()
    assert "too large for events.retain.bytes" in warnings(node, "delete", f"{name}/*", "--yes")
    assert not warnings(node, "undo", f"{name}/*", "--to", before) + warnings(node, "history", name, "--since", before)
    assert "no longer be retained" in warnings(node, "history", name, "--since", "1h")
    grid.delete_collection(name)
    grid.create_collection(name, partitions=1)
    assert refusal(node, "list", name, "--at", before)["code"] == "COMPACTED"
    for description in {"replication": "mst"}, {"events": {"enabled": False}}:
        grid.delete_collection(name)
        grid.create_collection(name, partitions=1, **description)
        assert refusal(node, "undo", f"{name}/*", "--to", "1m")["code"] == "UNSUPPORTED"


def test_no_state_from_before_a_repartition_or_a_restore_is_served(node, grid, things, name, tmp_path):
    things.put_many({"a": "1", "gone": "1"})
    before = now()
    things.delete("gone")
    backup = str(tmp_path / "backup")
    node.run("backup", backup, name)
    for command in ("collection", "repartition", name, "5"), ("restore", backup):
        if command[0] == "restore":
            grid.delete_collection(name)
        node.run(*command)
        after = now()
        node.run("delete", f"{name}/a")
        assert refusal(node, "get", f"{name}/gone", "--at", before)["code"] == "COMPACTED"
        assert undo(node, f"{name}/*", after, "--yes") == {"a": "restore"}


def test_earlier_states_survive_changes_of_leader(tmp_path):
    choose, states = random.Random(1), {}
    nodes = prepare_cluster(tmp_path, {"name": "things", "partitions": 3})
    with running(nodes), odgm.connect(nodes[0].endpoint, timeout=30) as grid:
        things = grid.collection("things")
        for number in range(4):
            if number == 2:
                serving = {shard["serving"] for shard in nodes[0].run("meta", "things")["shards"]}
                max(nodes[1:], key=lambda node: node.name in serving).kill()
            for _ in range(15):
                path = f"k{choose.randrange(8)}{choose.choice(['', '/a', '/b'])}"
                things.put(path, str(choose.random())) if choose.random() < 0.7 else things.delete(path)
            states[now()] = state(things)
        for moment, expected in states.items():
            assert state_at(nodes[0], "things", moment) == expected
        left = {path for path, action in undo(nodes[0], "things/*", min(states), "--yes").items() if action == "has_entries"}
        assert {path: value for path, value in state(things).items() if path not in left} == states[min(states)]
