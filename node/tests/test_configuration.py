"""The configuration is what runs, and the status says what the cluster tolerates."""

import json
import socket
import subprocess
from pathlib import Path

import odgm
import pytest
from nodes import DEADLINE, PROGRAM, Node, free_port, prepare_cluster, running, until


def edit(node: Node, **trucks: object) -> None:
    node.config["collections"] = [{"name": "trucks", "partitions": 1} | trucks]
    (node.directory / "odgm.yaml").write_text(json.dumps(node.config))


def problems(node: Node) -> str:
    return " ".join(it["message"] + it["remedy"] for it in json.loads(node.http("/status"))["health"]["problems"])


def tolerated(node: Node) -> int:
    return node.run("status")["health"]["tolerated_failures"]


def test_a_cluster_that_grows_to_three_nodes_survives_the_loss_of_the_first(tmp_path: Path) -> None:
    first, *others = prepare_cluster(tmp_path, {"name": "trucks", "partitions": 1}, {"name": "one", "replicas": 1})
    first.config["cluster"] |= {"peers": [], "expected_nodes": 1, "auto_join": True}
    for node in others:
        node.config["cluster"]["auto_join"] = True
    with running([first]):
        first.run("put", "trucks/7", "1")
        with running(others):
            until(lambda: first.run("status")["health"].get("with_few_replicas") == ["one"])
            assert tolerated(first) == 0
            first.run("--timeout", "50s", "collection", "update", "one", "--replicas", "3")
            until(lambda: tolerated(first) == 1)
            first.kill()
            others[0].run("--timeout", "50s", "get", "trucks/7")
            until(lambda: tolerated(others[0]) == 0)
            assert "absent nodes" in others[0].run("status", "--check", code=1)


def test_edits_of_the_file_take_effect_or_become_problems(tmp_path: Path) -> None:
    with running(prepare_cluster(tmp_path, {"name": "trucks", "partitions": 1})) as nodes:

        def quota() -> int | None:
            return nodes[0].run("collection", "describe", "trucks")["limits"].get("objects")

        edit(nodes[1], limits={"objects": 5}, partitions=2)
        until(lambda: quota() == 5 and "`odgm collection repartition trucks 2`" in problems(nodes[1]))
        assert json.loads(nodes[1].http("/status"))["health"]["overall"] != "healthy"
        edit(nodes[1], limits={"objects": 0})
        until(lambda: "is invalid" in problems(nodes[1]))
        assert quota() == 5
        edit(nodes[1], limits={"objects": 6})
        until(lambda: quota() == 6 and not problems(nodes[1]))


def test_the_command_of_a_problem_resolves_it(tmp_path: Path) -> None:
    node = Node(tmp_path)
    index = [{"name": "odd", "path": "/${x}"}]
    node.config["collections"] = [{"name": "trucks", "partitions": 1, "indexes": index}, {"name": "notes"}]
    with running([node]):
        node.config["collections"][1]["capture"] = [{"keys": "it's/`a`/*", "series": "1d"}]
        node.config["limits"] = {"value_bytes": 1000}
        (node.directory / "odgm.yaml").write_text(json.dumps(node.config))
        until(lambda: problems(node))
        command = problems(node).split("Run `")[1].split("`")[0]
        subprocess.run(["sh", "-c", f'odgm() {{ "$ODGM" --connect {node.endpoint} "$@"; }}; {command}'], check=True)
        until(lambda: not problems(node))
        assert node.run("collection", "describe", "notes")["capture"][0]["keys"] == "it's/`a`/*"
        assert node.run("collection", "describe", "trucks")["indexes"] == index
        assert (node.directory / "log").read_text().count("restart the node to apply") == 1


def test_clients_apply_only_what_has_changed(node: Node, grid: odgm.Grid, name: str, tmp_path: Path) -> None:
    for dry_run in True, False:
        assert grid.apply_collection(name, dry_run=dry_run, limits={"objects": 8})["created"]
    grid.admin(f"collections/{name}", "update", {"limits": {"objects": 9}})
    with pytest.raises(odgm.InvalidParameter, match="given twice"):
        grid.apply_collection(name, indexes=[{"name": "a", "path": "/a"}] * 2)
    (file := tmp_path / "file").write_text("limits: {objects: 8, writes_per_second: 4}")
    changes = [{"field": "limits.writes_per_second", "from": None, "to": 4}]
    for flags, expected in (["--dry-run"], changes), ([], changes), ([], []):
        assert node.run("collection", "apply", name, "--file", str(file), *flags)["changes"] == expected
    file.write_text("{limits: {objects: 8}, events: {enabled: false}}")
    assert "can delete the history" in node.run("collection", "apply", name, "--file", str(file), code=1)
    described = node.run("collection", "describe", name)
    assert described["limits"] == {"objects": 9} and described["events"]["enabled"]


def test_placeholders_are_expanded_unless_data_has_the_literal_path(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.config["node"]["data_dir"] = "~/data"
    node.config["access"] = {"users": {"alice": {"password": "${SECRET}", "roles": ["admin"]}}}
    node.environment = {"HOME": str(tmp_path / "home")}
    with node:
        assert node.wait() == 1 and "variable SECRET" in (node.directory / "log").read_text()
    node.environment["SECRET"] = "long #enough ${X}"
    with running([node]), odgm.connect(node.endpoint, user="alice", password="long #enough ${X}") as grid:
        grid.collection("default").put("a", 1)
    (tmp_path / "home").rename(node.directory / "~")
    with running([node]), odgm.connect(node.endpoint, user="alice", password="long #enough ${X}") as grid:
        assert grid.collection("default").get("a")
    log = (node.directory / "log").read_text()
    assert "literal name" in log and "read odgm.yaml" in log and "#enough" not in log


@pytest.mark.parametrize(
    "mistake",
    [
        {"access": {"users": {"alice": {"password": "long enough", "roles": ["${GIVEN}"]}}}},
        {"cluster": {"peers": ["tcp/a:1", "${GIVEN}"]}},
        {"zenoh": {"listen": ["${GIVEN}"]}},
        {"zenoh": {"listen": "${GIVEN}"}},
        {"zenoh": {"config": {"queries_default_timeout": "${GIVEN}"}}},
        {"node": {"name": "a ${GIVEN}"}},
        {"mirror": [{"collection": "c", "connect": ["tls/a:1"], "cacert": "${GIVEN}"}]},
        {"limits": {"value_bytes": "${GIVEN}"}},
        {"collections": [{"name": "${GIVEN}"}]},
        {"collections": [{"name": "things", "replication": "${GIVEN}"}]},
    ],
)
def test_errors_show_placeholders_instead_of_their_values(tmp_path: Path, mistake: dict[str, object]) -> None:
    (file := tmp_path / "odgm.yaml").write_text(json.dumps(mistake))
    command = [PROGRAM, "config", "check", "--config", file]
    done = subprocess.run(command, env={"GIVEN": "Hunter2 horse"}, capture_output=True, text=True, check=False)
    assert done.returncode and "${GIVEN}" in done.stderr and "hunter2" not in (done.stdout + done.stderr).lower()


def test_systemd_learns_that_the_node_is_ready_and_alive(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.launcher = ["sh", "-c", 'WATCHDOG_PID=$$ exec "$@"', "sh"]
    node.environment = {"NOTIFY_SOCKET": "../notify", "WATCHDOG_USEC": "400000"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(DEADLINE)
        with node:
            until(lambda: b"READY=1\nSTATUS=started" in systemd.recv(1000))
            assert node.is_ready() and systemd.recv(1000) == b"WATCHDOG=1\n"


def test_a_refusal_names_its_cause_and_an_offline_robot_is_healthy(tmp_path: Path) -> None:
    site, robot, listener = Node(tmp_path, "site"), Node(tmp_path, "robot"), f"tcp/127.0.0.1:{free_port()}"
    site.config["access"] = {
        "users": {"alice": {"password": "the-password", "roles": ["admin"]}},
        "listeners": {listener: ["sensors"]},
        "roles": {"sensors": [{"collections": ["default"], "allow": ["read"]}]},
    }
    (password := tmp_path / "password").write_text("another-password")
    login = {"user": "alice", "password_file": str(password), "timeout": "2s"}
    robot.config["sync"] = [{"collection": "default", "objects": "r7:", "connect": [site.endpoint]} | login]
    with running([robot]):
        until(lambda: "sync is waiting" in (robot.directory / "log").read_text())
        robot.run("status", "--check")
        with running([site]):
            until(lambda: "the sync of default is failing" in problems(robot))
            password.write_text("the-password")
            site.endpoint = listener
            assert "FORBIDDEN" in site.run("put", "default/a", "1", code=1)
            until(lambda: not problems(robot))
