"""A node that restarts itself to salvage a damaged table, and a configuration that comes from a pipe."""

import contextlib
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import odgm
import pytest
from nodes import PROGRAM, Node, free_port, running, until
from stock import PASSWORD, configure, connect, succeeds

# As in a container: the first process ignores each signal for which it has no handler.
AS_FIRST_PROCESS = ["unshare", "--pid", "--kill-child"]
LAUNCHERS = pytest.mark.parametrize("launcher", [[], pytest.param(AS_FIRST_PROCESS, marks=pytest.mark.needs("root"))])


@pytest.fixture
def node(tmp_path):
    """A stopped node with one damaged value."""
    node, chance = Node(tmp_path), random.Random(1)
    # A node that starts may publish its history again, and must not meet the damage there.
    things = {"name": "things", "partitions": 1, "events": {"retain": {"count": 10}}}
    node.config |= {"storage": {"salvage": "auto"}, "collections": [things]}
    values = [chance.randbytes(2_000) for _ in range(300)]
    with running([node]):
        with connect(node.endpoint) as session:
            for number, value in enumerate(values):
                assert succeeds(session, f"odgm/@cmd/things/*/{number}?op=put", value, timeout=60)
        node.run("shard", "snapshot", "things/0")
        assert node.stop() == 0
    tables = [file for file in (node.directory / "data").rglob("*") if file.is_file() and "tables" in file.parts]
    for table in (file for file in tables if values[10][:100] in file.read_bytes()):
        table.write_bytes(table.read_bytes().replace(values[10][:100], bytes(100)))
    return node


def read_the_damage(node):
    assert "degraded" not in log(node)
    with connect(node.endpoint) as session:
        assert not succeeds(session, "odgm/things/0/10", timeout=3)


def log(node):
    return (node.directory / "log").read_text()


def has_salvaged(node):
    return node.is_ready() and "salvaged things/0" in log(node)


def own_ports(node):
    """These flags keep a node that has lost its configuration off the default ports."""
    listen = {"zenoh": node.endpoint, "cluster": node.peer, "http": node.config["http"]["listen"]}
    return [f"--set={section}.listen={address}" for section, address in listen.items()]


@pytest.mark.parametrize("replacement", [None, "program", "empty file"])
def test_a_node_restarts_after_its_program_was_removed(node, tmp_path, replacement):
    node.program = shutil.copy(PROGRAM, tmp_path / "odgm")
    with running([node]):
        node.program.unlink()
        if replacement == "program":
            node.program.symlink_to(PROGRAM)
        elif replacement:
            node.program.touch(0o755)
        read_the_damage(node)
        until(lambda: has_salvaged(node))


@pytest.mark.parametrize(
    "source",
    ["<(cat odgm.yaml)", "/dev/stdin < <(cat odgm.yaml)", "$(mkfifo pipe; (cat odgm.yaml >pipe) >&2 & echo pipe)"],
    ids=["substitution", "input", "named"],
)
def test_a_node_restarts_with_the_configuration_that_it_has_read_from_a_pipe(node, source):
    ports = " ".join(own_ports(node))
    node.launcher = ["bash", "-c", f'exec "$0" start {ports} --config {source}']
    with running([node]):
        read_the_damage(node)
        until(lambda: has_salvaged(node))
        with connect(node.endpoint) as session:
            assert succeeds(session, "odgm/things/0/299", timeout=10)
    assert not (node.directory / "odgm-data").exists()


@pytest.mark.parametrize("text", ["", "nonsense: [", None], ids=["empty", "invalid", "removed"])
def test_a_node_restarts_with_the_settings_in_effect_and_not_with_a_rejected_file(node, text):
    def log_in(user):
        return odgm.connect(node.endpoint, user=user, password=PASSWORD, timeout=30)

    def has_last_limit():
        return grid.admin("collections/things", "status")["limits"].get("objects") == 4321

    def has(collection):
        return f'"{collection}"' in json.dumps(grid.admin("collections"))

    file, admin = node.directory / "odgm.yaml", {"password": PASSWORD, "roles": ["admin"]}
    node.config |= {"access": {"users": {"former": admin, "admin": admin}}}
    node.config["collections"][0]["limits"] = {"objects": 1234}
    node.launcher = ["bash", "-c", f'exec "$0" "$@" {" ".join(own_ports(node))}']
    with running([node]), log_in("admin") as grid:
        del node.config["access"]["users"]["former"]
        node.config["collections"][0]["limits"] = {"objects": 4321}
        file.write_text(json.dumps(node.config))
        until(lambda: "clients must reconnect" in log(node) and has_last_limit())
        file.unlink() if text is None else file.write_text(text)
        # A retry may come after the salvage.
        with contextlib.suppress(odgm.Error):
            grid.collection("things").get("10")
        until(lambda: has_salvaged(node))
        for user in ("former", None):
            with pytest.raises(odgm.Error):
                odgm.connect(node.endpoint, user=user, password=user and PASSWORD, timeout=2)
        assert grid.collection("things").get("299") and has_last_limit()

        # Edits still apply, and the rejected file never did.
        node.config["collections"].append({"name": "later", "partitions": 1})
        if text == "":
            until(lambda: "seems truncated" in log(node).partition("restarting")[2])
        file.write_text(json.dumps(node.config))
        until(lambda: has("later"))
        assert not has("default") and has_last_limit()
    assert not (node.directory / "odgm-data").exists()


def test_a_restart_ends_open_requests_and_counts_from_zero(node):
    def connections():
        lines = node.http("/metrics").splitlines()
        return sum(int(it.split()[-1]) for it in lines if it.startswith("odgm_http_connections_total"))

    node.config["http"]["data"] = True
    with running([node]), odgm.connect(node.endpoint) as grid, grid.collection("things").watch():
        for _ in range(1000):
            node.http("/livez")
        assert connections() > 1000
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        request = urllib.request.Request(f"{node.url}/odgm/@ev/things/**", headers={"Accept": "text/event-stream"})
        with opener.open(request):
            read_the_damage(node)
            until(lambda: "salvaged things/0" in log(node))
        until(node.is_ready)
        assert connections() < 1000 and "# HELP odgm_http_connections_total" in node.http("/metrics")


def test_a_restart_needs_no_file_or_port_that_the_running_node_does_without(node, tmp_path):
    transport = configure([node], tmp_path, "peer", "tls")
    (token := tmp_path / "token").write_text("a token of sixteen bytes")
    node.config["http"]["token_file"] = str(token)
    with running([node]), socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        node.config["access"]["listeners"] = {f"tcp/127.0.0.1:{port}": ["reader"]}
        (node.directory / "odgm.yaml").write_text(json.dumps(node.config))
        for name in ("token", "secret", "node.key"):
            (tmp_path / name).write_text("")
        until(lambda: "access.listeners: " in log(node))
        with connect(node.endpoint, transport=transport) as session:
            succeeds(session, "odgm/things/0/10", timeout=3)
            until(lambda: has_salvaged(node))
            until(lambda: succeeds(session, "odgm/things/0/299"))
        until(lambda: "access.listeners: " in log(node).partition("restarting")[2])


def test_a_restart_keeps_a_sync_that_the_edited_file_no_longer_has(node):
    node.config["collections"].append({"name": "poses", "partitions": 1})
    node.config["sync"] = [{"collection": "poses", "objects": "r7:", "connect": [f"tcp/127.0.0.1:{free_port()}"]}]
    with running([node]):
        del node.config["sync"]
        node.config["collections"][1]["replication"] = "mst"
        (node.directory / "odgm.yaml").write_text(json.dumps(node.config))
        until(lambda: "restart the node to apply this section" in log(node))
        read_the_damage(node)
        until(lambda: has_salvaged(node))


def test_a_restart_leaves_no_file_of_the_stopped_node_open(node):
    def generation_files():
        listing = subprocess.run(["ls", "-l", f"/proc/{node.pid}/fd"], capture_output=True, text=True, check=False)
        return listing.stdout.count("/generation.")

    with running([node]):
        before = generation_files()
        read_the_damage(node)
        until(lambda: has_salvaged(node) and generation_files() == before > 0)


def send(pid, launcher, number):
    """Signals the node, which is the child of the launcher if there is one."""
    os.kill(int(Path(f"/proc/{pid}/task/{pid}/children").read_text()) if launcher else pid, number)


@LAUNCHERS
@pytest.mark.parametrize("line", ["odgm: the node must restart", "restarting"])
def test_a_node_that_is_told_to_stop_does_not_restart(node, launcher, line):
    node.launcher = launcher
    with running([node]), ThreadPoolExecutor() as pool:
        pool.submit(read_the_damage, node)
        until(lambda: line in log(node))
        for number in (signal.SIGHUP, signal.SIGTERM):
            send(node.pid, launcher, number)
        assert node.wait() == 0


@contextlib.contextmanager
def start(node, *arguments, launcher=(), **streams):
    node.directory.mkdir(exist_ok=True)
    command = [*launcher, PROGRAM, "start", *own_ports(node), *arguments]
    with subprocess.Popen(command, cwd=node.directory, stderr=subprocess.PIPE, text=True, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


@LAUNCHERS
def test_a_signal_ends_the_wait_for_the_writer_of_a_pipe(tmp_path, launcher):
    os.mkfifo(pipe := tmp_path / "pipe")
    with start(Node(tmp_path), f"--config={pipe}", launcher=launcher) as process, open(pipe, "w"):
        send(process.pid, launcher, signal.SIGTERM)
        assert process.wait(20) == 0


def test_the_end_of_the_input_hides_no_error_in_a_piped_configuration(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with start(Node(tmp_path), f"--config={pipe}", "--until-eof", stdin=subprocess.DEVNULL) as process:
        with subprocess.Popen(["timeout", "20", "sh", "-c", 'sleep 0.5; echo "nonsense: 1" >"$0"', pipe]):
            errors = process.communicate(timeout=60)[1]
        assert process.returncode == 1 and "nonsense = 1" in errors


@pytest.mark.parametrize(("text", "message"), [("nonsense: 1", "nonsense = 1"), ("", "pipe /dev/stdin is empty")])
def test_the_configuration_gets_all_of_the_standard_input(tmp_path, text, message):
    with start(Node(tmp_path), "--config=/dev/stdin", "--until-eof", stdin=subprocess.PIPE) as process:
        # A second reader would take some characters of a slow writer.
        for character in text:
            time.sleep(0.1)
            print(character, end="", file=process.stdin, flush=True)
        assert message in process.communicate(timeout=60)[1]
