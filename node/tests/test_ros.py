"""Captures beside stand-ins for ROS 2 on another machine. The network namespace of the tests is the site."""

import contextlib
import itertools
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import odgm
import pytest
import ros_stand_in
from machines import other_machine
from nodes import Node, free_port, prepare_cluster, running, until
from prerequisites import older_zenoh
from ros_stand_in import key_of, serialize, text_of
from rosbags.rosbag2 import Reader

ROUTER = "tcp/10.77.0.2:7447"
SERIES = "events", "updated", "map", "map_metadata", "tf_static"
COLLECTIONS: list[dict[str, Any]] = [
    {"name": "latched", "partitions": 1, "capture": [{"keys": "0/latched/**"}], "limits": {"value_bytes": 50_000}},
    {
        "name": "series",
        "partitions": 1,
        "capture": [{"keys": f"0/series/{topic}/*/*", "series": "1d"} for topic in SERIES],
        "limits": {"value_bytes": 50_000},
    },
]
LOST, OVERSIZED = 2000, 60_000
ROS_ZENOH = "1.7.2"
pytestmark = [pytest.mark.own_network, pytest.mark.needs("root", "nsenter")]


def losing(*messages: str) -> dict[str, Any]:
    """Returns settings that drop the messages of LOST bytes, as a congested link does."""
    rule = {"messages": messages, "flows": ["egress"], "key_exprs": ["**"], "size_limit": LOST // 2}
    return {"low_pass_filter": [rule]}


class Ros(contextlib.ExitStack):
    """A running stand-in. `machine` is the command that runs a program on its machine."""

    def __init__(self, machine: list[str], mode: str = "peer", **settings: Any) -> None:
        super().__init__()
        program = [sys.executable, ros_stand_in.__file__, mode, json.dumps(settings)]
        command = [*machine, "env", f"PYTHONPATH={older_zenoh(ROS_ZENOH)}", *program]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.callback(self.enter_context(self.process).kill)
        assert self.process.stdout and self.process.stdout.readline()

    def __call__(self, *command: object) -> Any:
        assert self.process.stdout
        print(json.dumps(command), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())


@pytest.fixture(scope="module")
def robot() -> Iterator[list[str]]:
    """Another machine, on which the router of ROS runs."""
    with other_machine() as machine, Ros(machine, "router"):
        yield machine


def joined(nodes: list[Node], mode: str = "router") -> list[Node]:
    for node in nodes:
        node.config["zenoh"] |= {"mode": mode, "connect": [ROUTER, *(other.endpoint for other in nodes)]}
        node.config["collections"] = COLLECTIONS
    return nodes


def as_router(node: Node) -> Node:
    node.endpoint = "tcp/127.0.0.1:7447"
    node.config |= {"zenoh": {"mode": "router"}, "collections": COLLECTIONS}
    return node


@pytest.fixture
def node(robot: list[str], tmp_path: Path) -> Iterator[Node]:
    with running(joined([Node(tmp_path)])) as [started]:
        yield started


def stored(node: Node, topic: str, parameters: str = "") -> list[str]:
    with odgm.connect(node.endpoint) as grid:
        replies = grid.session.get(key_of(topic) + parameters)
        return [text_of(reply.ok.payload.to_bytes()) for reply in replies if reply.ok]


def all_stored(node: Node, topic: str) -> list[str]:
    return stored(node, topic, "?_time=[..]")


def wait_for(node: Node, topic: str, text: str) -> None:
    until(lambda: stored(node, topic) == [text])


def store(node: Node, ros: Ros, topic: str, text: str, *options: int) -> None:
    ros("publish", topic, text, *options)
    wait_for(node, topic, text)


def recover_after(robot: list[str], node: Node, observed: Ros, topic: str, text: str) -> None:
    """Returns when the node has judged the cache of `observed`, and then stored `text` from another publisher.

    The node has one request in flight for each topic, and the lost sample needs a later request.
    """
    until(lambda: observed("was_asked", topic))
    with Ros(robot, **losing("put")) as other:
        store(node, other, topic, text, LOST)


def problems(node: Node) -> str:
    return " ".join(f"{it['message']}. {it['remedy']}" for it in node.run("status")["problems"])


def test_topics_outlive_publishers_with_any_id(robot: list[str], node: Node) -> None:
    for zenoh_id in "1" + "0" * 29 + "01", "f" * 31 + "e", "abc":
        with Ros(robot, id=zenoh_id, **losing("put")) as ros:
            store(node, ros, "latched/map", "sent")
            store(node, ros, "latched/map", "fetched", LOST)
            assert ros("history", "latched/map", 10) == ["fetched"]
    with Ros(robot) as late:
        until(lambda: late("history", "latched/map") == ["fetched"])
    assert not problems(node)


def test_a_token_without_an_answering_cache_hides_no_map(robot: list[str], node: Node) -> None:
    with Ros(robot) as ros:
        store(node, ros, "latched/map", "floor")
    with Ros(robot) as gone, Ros(robot) as late:
        until(lambda: late("history", "latched/map") == ["floor"])
        gone("observe", "latched/map")
        gone("announce", "latched/map")
        until(lambda: gone("was_asked", "latched/map"))
        assert late("history", "latched/map") == ["floor"]


def test_a_capturing_peer_of_a_router_is_a_problem(robot: list[str], tmp_path: Path) -> None:
    with running(joined([Node(tmp_path)], "peer")) as [node]:
        until(lambda: "Set zenoh.mode to router" in problems(node))
        for collection in COLLECTIONS:
            node.run("collection", "delete", collection["name"], "--yes")
        until(lambda: "zenoh.mode" not in problems(node))


def test_a_node_replaces_the_router(robot: list[str], tmp_path: Path) -> None:
    node = as_router(Node(tmp_path))
    with running([node]), Ros([]) as talker, Ros([]) as listener:
        talker("publish", "chatter", "direct")
        until(lambda: listener("history", "chatter") == ["direct"])
        store(node, talker, "latched/map", "floor1")
        talker.close()
        until(lambda: listener("history", "latched/map") == ["floor1"])


@pytest.mark.parametrize("root", ["odgm", "site"])
def test_a_site_that_connects_to_a_robots_node_does_not_stop_its_ros(robot: list[str], tmp_path: Path, root: str) -> None:
    own, sites = as_router(Node(tmp_path, "robot")), prepare_cluster(tmp_path)
    own.config["collections"] = []
    for site in joined(sites):
        site.config["cluster"]["root"] = root
        site.config["zenoh"]["connect"][0] = own.endpoint
    with running(sites), own:
        if root == "site":
            until(own.is_ready)
        else:
            until(lambda: "is not serving clients" in (own.directory / "log").read_text())
            until(lambda: "cluster.root" in own.run("get", "default/a", code=1))
        with Ros([]) as talker, Ros([]) as listener:
            talker("publish", "latched/map", "floor1")
            until(lambda: listener("history", "latched/map") == ["floor1"])
            until(lambda: any(site.count("odgm_capture_stored_total", "latched") for site in sites))
        assert own.is_ready() == (root == "site")


def test_the_node_learns_of_publishers_that_started_before_it(robot: list[str], tmp_path: Path) -> None:
    node = as_router(Node(tmp_path))
    with Ros([]) as ros:
        for text in "at boot", "during a restart":
            ros("publish", "latched/map", text)
            with running([node]):
                wait_for(node, "latched/map", text)


def test_a_robot_that_was_offline_does_not_bring_an_older_map_back(robot: list[str], node: Node) -> None:
    with Ros([]) as offline:
        offline("publish", "latched/map", "old")
        with Ros(robot) as other:
            store(node, other, "latched/map", "new")
        offline("publish", "latched/offline", "connected")
        node.kill()
        with running([as_router(node)]):
            wait_for(node, "latched/offline", "connected")
            store(node, offline, "latched/offline", "afterwards")
            assert all_stored(node, "latched/map") == ["new"]


def test_a_series_fills_its_gaps(robot: list[str], node: Node) -> None:
    texts = [str(number) for number in range(9)]
    with Ros(robot, **losing("put")) as ros:
        for number, text in enumerate(texts):
            ros("publish", "series/events", text, 0 if number % 2 else LOST, 10)
        until(lambda: all_stored(node, "series/events") == texts)


def test_a_restart_recovers_new_samples_and_repeats_no_old_one(robot: list[str], node: Node) -> None:
    with Ros(robot) as ros:
        for topic in "latched/replaced", "latched/deleted", "latched/updated", "series/updated":
            store(node, ros, topic, "old", 0, 10)
        with Ros(robot) as other:
            store(node, other, "latched/replaced", "new")
        node.run("delete", f"latched/{key_of('latched/deleted')}")
        before_restart = all_stored(node, "latched/deleted")
        node.kill()
        for topic in "latched/updated", "series/updated":
            ros("publish", topic, "new")
        for topic in "latched/replaced", "latched/deleted":
            ros("observe", topic)
        with running([node]):
            until(lambda: all_stored(node, "latched/updated") == all_stored(node, "series/updated") == ["old", "new"])
            recover_after(robot, node, ros, "latched/replaced", "last")
            assert all_stored(node, "latched/replaced") == ["old", "new", "last"]
            assert stored(node, "latched/deleted") == []
            recover_after(robot, node, ros, "latched/deleted", "last")
            assert all_stored(node, "latched/deleted") == [*before_restart, "last"]


def test_a_new_leader_recovers_a_sample_of_the_election(robot: list[str], tmp_path: Path) -> None:
    with running(joined(prepare_cluster(tmp_path))) as nodes, Ros(robot, **losing("put")) as ros:
        store(nodes[0], ros, "latched/map", "old")
        serving = nodes[0].run("meta", "latched")["shards"][0]["serving"]
        leader, survivor, _ = sorted(nodes, key=lambda node: node.name != serving)
        leader.kill()
        store(survivor, ros, "latched/map", "new", LOST)
        assert all_stored(survivor, "latched/map") == ["old", "new"]


def test_a_new_router_reaches_a_partition_whose_leader_has_changed(robot: list[str], tmp_path: Path) -> None:
    with running(joined(prepare_cluster(tmp_path))) as nodes, Ros(robot) as ros:
        store(nodes[0], ros, "latched/map", "floor1")
        serving = nodes[0].run("meta", "latched")["shards"][0]["serving"]
        leader, *others = sorted(nodes, key=lambda node: node.name != serving)
        assert leader.stop() == 0
        connect = {"endpoints": [node.endpoint for node in others]}
        with Ros([], "router", connect=connect), odgm.connect("tcp/127.0.0.1:7447") as grid:
            until(lambda: any(reply.ok for reply in grid.session.get("odgm/latched/**")))


@pytest.mark.parametrize("mode", ["router", "peer"])
def test_a_role_without_a_password_allows_recovery(robot: list[str], tmp_path: Path, mode: str) -> None:
    nodes, secret = prepare_cluster(tmp_path, *COLLECTIONS), tmp_path / "secret"
    secret.write_text(os.urandom(32).hex())
    secret.chmod(0o600)
    roles = {"ros": [{"collections": ["latched"], "allow": ["read", "write", "events"]}]}
    for node in nodes:
        node.endpoint = f"tcp/127.0.0.1:{free_port()}"
        node.config["cluster"]["secret_file"] = str(secret)
        node.config["zenoh"]["mode"] = mode
        routers = {ROUTER: ["ros"]} if mode == "router" else {}
        node.config["access"] = {"roles": roles, "listeners": {node.endpoint: ["ros"]}, "routers": routers}
    with running(nodes):
        for node in nodes:
            direct = {"connect": {"endpoints": [node.endpoint]}, "listen": {"endpoints": []}} | losing("put")
            with Ros(robot, **losing("put")) if mode == "router" else Ros([], "client", **direct) as ros:
                store(node, ros, "latched/map", "first", LOST)
                store(node, ros, "latched/map", node.name, LOST)
                assert ros("history", "latched/map", 10) == [node.name]


@pytest.mark.parametrize(("size", "dropped", "cause"), [(OVERSIZED, [], "too large"), (LOST, ["reply"], "network")])
def test_an_outdated_value_is_withdrawn(
    robot: list[str], node: Node, size: int, dropped: list[str], cause: str
) -> None:
    topics = "latched/map", "series/map"
    with Ros(robot, **losing("put", *dropped)) as ros:
        for topic in topics:
            store(node, ros, topic, "old")
            ros("publish", topic, "new", size)
        until(lambda: problems(node).count("has no current value") == 2)
        assert cause in problems(node)
        assert "has no current message" in node.run("get", "series/series/map", code=1)
    node.kill()
    with running([node]), Ros(robot) as ros:
        for topic in topics:
            store(node, ros, f"{topic}_metadata", "connected")
            assert stored(node, topic) == ros("history", topic) == []
            assert all_stored(node, topic)[0] == "old"
            store(node, ros, topic, "newer")


def test_an_older_sample_that_is_too_large_withdraws_nothing(robot: list[str], node: Node) -> None:
    topics = "latched/map", "series/map"
    with Ros(robot) as ros:
        with Ros(robot) as other:
            for topic in topics:
                ros("publish", topic, "old", OVERSIZED)
            until(lambda: problems(node).count("too large") == 2)
            for topic in topics:
                store(node, other, topic, "new")
        node.kill()
        with running([node]):
            for topic in topics:
                store(node, ros, f"{topic}_metadata", "connected")
            until(lambda: "too large" in problems(node))
            assert [stored(node, topic) for topic in topics] == [["new"], ["new"]]


@pytest.mark.needs("faketime")
def test_a_publisher_whose_clock_is_behind_is_recovered(robot: list[str], node: Node) -> None:
    with Ros(robot) as other:
        store(node, other, "latched/map", "old")
    node.kill()
    [library] = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
    with Ros(["env", f"LD_PRELOAD={library}", "FAKETIME=-1h", "DONT_FAKE_MONOTONIC=1"]) as ros:
        ros("publish", "latched/map", "new")
        with running([as_router(node)]):
            wait_for(node, "latched/map", "new")


def test_a_higher_limit_brings_a_withdrawn_value_back(robot: list[str], node: Node, tmp_path: Path) -> None:
    with Ros(robot) as ros:
        store(node, ros, "latched/map", "old")
        ros("publish", "latched/map", "new", OVERSIZED)
        until(lambda: "has no current value" in problems(node))
        with odgm.connect(node.endpoint) as grid:
            grid.admin("collections/latched", "update", {"limits": {"value_bytes": 2 * OVERSIZED}})
        until(lambda: stored(node, "latched/map") == ["new"])
        assert "has no current value" not in problems(node)


def test_an_operator_installs_a_map(robot: list[str], node: Node, tmp_path: Path) -> None:
    file, key = tmp_path / "map.cdr", f"latched/{key_of('latched/map')}"
    file.write_bytes(serialize("installed"))
    with Ros(robot) as late:
        with Ros(robot, **losing("put")) as ros:
            store(node, ros, "latched/map", "old", LOST)
            assert "stop it first" in node.run("put", key, "--file", str(file), code=1)
        until(lambda: late("history", "latched/map") == ["old"])
        assert "not a serialized message" in node.run("put", key, "text", code=1)
        node.run("put", key, "--file", str(file))
        assert late("history", "latched/map") == ["installed"]


def test_a_live_publisher_hides_no_frames_of_others(robot: list[str], node: Node) -> None:
    with Ros(robot) as calibration:
        store(node, calibration, "series/tf_static", "camera")
    with Ros(robot) as live:
        for number in range(5):
            store(node, live, "series/tf_static", f"wheel{number}")
        until(lambda: live("history", "series/tf_static", 3) == ["camera", "wheel4"])
        node.kill()
        with running([node]):
            until(lambda: live("history", "series/tf_static", 3) == ["camera", "wheel4"])
            live.close()
            with Ros(robot) as late:
                until(lambda: late("history", "series/tf_static", 3) == ["camera", "wheel3", "wheel4"])


@pytest.mark.parametrize("topic, partitions", [("latched/map", ""), ("series/map", ""), ("latched/map", "3")])
def test_a_deleted_map_stays_deleted_without_a_history(
    robot: list[str], tmp_path: Path, topic: str, partitions: str
) -> None:
    [node] = joined([Node(tmp_path)])
    node.config["collections"] = [it | {"events": {"enabled": False}} for it in COLLECTIONS]
    collection = topic.partition("/")[0]
    with Ros(robot) as ros:
        with running([node]):
            store(node, ros, topic, "old")
            node.run("delete", f"{collection}/{key_of(topic)}")
            if partitions:
                node.run("collection", "repartition", collection, partitions)
        ros("observe", topic)
        with running([node]):
            recover_after(robot, node, ros, topic, "other")
            until(lambda: node.count("odgm_capture_stored_total", collection) == 1)
            assert node.run("get", f"{collection}/{key_of(topic)}")["version"] == 1
            node.run("delete", f"{collection}/{key_of(topic)}")
        ros("publish", topic, "new")
        with running([node]):
            wait_for(node, topic, "new")


@pytest.mark.parametrize("copy", ["backup", "stopped", "standby"])
def test_a_copy_knows_which_topics_are_deleted_and_latched(robot: list[str], tmp_path: Path, copy: str) -> None:
    site, spare = joined([Node(tmp_path, "site")]) + [Node(tmp_path, "spare")]
    backup = str(tmp_path / "backup")
    spare.config["collections"] = [{"name": "latched", "partitions": 3}]

    def is_latched(node: Node) -> bool:
        with odgm.connect(node.endpoint) as grid:
            replies = grid.session.get(key_of("latched/plan") + "?_odgm_latched=1")
            return [reply.ok and reply.ok.payload.to_string() for reply in replies] == ["latched"]

    with Ros(robot) as ros:
        with running([site, spare]):
            store(site, ros, "latched/map", "old")
            site.run("delete", f"latched/{key_of('latched/map')}")
            with Ros(robot) as departed:
                store(site, departed, "latched/plan", "kept")
                until(lambda: is_latched(site))
            if copy == "standby":
                site.set_site(spare.endpoint)
                site.run("mirror", "latched", "--to", "site", "--standby", "--once")
                spare.run("collection", "promote", "latched")
            else:
                if copy == "stopped":
                    assert site.stop() == 0
                data = ["--data", str(site.directory / "data")] if copy == "stopped" else []
                site.run("backup", backup, "latched", *data)
                spare.run("restore", backup)
            assert spare.stop() == 0
        ros("observe", "latched/map")
        spare.config["collections"] = []
        spare.config["zenoh"] |= {"mode": "router", "connect": [ROUTER]}
        with running([spare]):
            recover_after(robot, spare, ros, "latched/map", "other")
            assert spare.run("get", f"latched/{key_of('latched/map')}")["version"] == 1
            until(lambda: is_latched(spare))


def test_each_replica_of_an_mst_collection_gets_the_marks_of_topics(tmp_path: Path) -> None:
    nodes = prepare_cluster(tmp_path, {"name": "latched", "partitions": 1, "replication": "mst", "replicas": 3})
    marks = [{"key": {"object": name, "entry": None}, "mark": "deleted", "time": 7} for name in "abcd"]

    def ask(node: Node, op: str, payload: Any = None) -> Any:
        with odgm.connect(node.endpoint) as grid:
            return grid.admin("shards/latched/0", op, payload)

    with running(nodes), contextlib.ExitStack() as restarted:
        for invalid in "", "a/b", "*", "x" * 300:
            with pytest.raises(odgm.Error, match="invalid key"):
                ask(nodes[0], "mark", [marks[0] | {"key": {"object": invalid, "entry": None}}])
        # In some round, the serving replica stops, and its successor gets a mark that it misses.
        for number, mark in enumerate(marks):
            stopped, other = nodes[number % 3], nodes[(number + 1) % 3]
            assert stopped.stop() == 0
            until(lambda other=other, known=marks[:number]: ask(other, "topics") == known)
            ask(other, "mark", [mark])
            restarted.enter_context(running([stopped]))
            until(lambda node=stopped, known=marks[: number + 1]: ask(node, "topics") == known)


def test_a_recording_begins_with_the_latched_messages(robot: list[str], node: Node, tmp_path: Path) -> None:
    for publisher in "ab":
        with Ros(robot) as ros:
            for topic, number in itertools.product(["series/tf_static", "series/map", "latched/map"], "12"):
                store(node, ros, topic, publisher + number)
    with odgm.connect(node.endpoint) as grid:
        for topic in "series/events", "latched/volatile":
            grid.session.put(key_of(topic), serialize("volatile"))
            wait_for(node, topic, "volatile")

    def exported(*arguments: str) -> list[tuple[str, str, list[str]]]:
        command = [node.program, "--connect", node.endpoint, "export", "--format=mcap", *arguments]
        (file := tmp_path / "bag.mcap").write_bytes(subprocess.check_output(command))
        with Reader(file) as bag:
            return sorted(
                (channel.topic, text_of(bytes(data)), [it.durability.name for it in channel.ext.offered_qos_profiles])
                for channel, _, data in bag.messages()
            )

    since, kept = f"--since={datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}", ["TRANSIENT_LOCAL"]
    latched = [("/series/map", "b2", kept), ("/series/tf_static", "a2", kept), ("/series/tf_static", "b2", kept)]
    assert exported("series", since) == latched
    assert exported("series", since, "--latched=/series/events") == [("/series/events", "volatile", kept), *latched]
    assert len(exported("series")) == 9
    assert exported("latched") == [*exported("latched", since), ("/latched/volatile", "volatile", [])]
