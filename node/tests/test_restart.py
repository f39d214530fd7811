"""A node that restarts itself to salvage a damaged table, and the configuration pipes that it must keep for that."""

import os
import random
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from nodes import PROGRAM, Node, running, until
from stock import connect, succeeds


@pytest.fixture
def node(tmp_path):
    """A stopped node with one damaged value."""
    node, chance = Node(tmp_path), random.Random(1)
    node.config |= {"storage": {"salvage": "auto"}, "collections": [{"name": "things", "partitions": 1}]}
    values = [chance.randbytes(2_000) for _ in range(300)]
    with running([node]):
        with connect(node.endpoint) as session:
            for number, value in enumerate(values):
                assert succeeds(session, f"odgm/@cmd/things/*/{number}?op=put", value, timeout=60)
        node.run("shard", "snapshot", "things/0")
        assert node.stop() == 0
    tables = [file for file in (node.directory / "data").rglob("*") if file.is_file() and "tables" in file.parts]
    for table in (file for file in tables if values[150][:100] in file.read_bytes()):
        table.write_bytes(table.read_bytes().replace(values[150][:100], bytes(100)))
    return node


def read_the_damage(node):
    with connect(node.endpoint) as session:
        assert not succeeds(session, "odgm/things/0/150", timeout=3)


def has_salvaged(node):
    return node.is_ready() and "salvaged things/0" in (node.directory / "log").read_text()


def own_ports(node):
    """These flags keep a node that has lost its configuration off the default ports."""
    listen = {"zenoh": node.endpoint, "cluster": node.peer, "http": node.config["http"]["listen"]}
    return [f"--set={section}.listen={address}" for section, address in listen.items()]


@pytest.mark.parametrize("is_replaced", [True, False])
def test_a_node_restarts_after_its_program_was_removed(node, tmp_path, is_replaced):
    node.program = shutil.copy(PROGRAM, tmp_path / "odgm")
    with running([node]):
        node.program.unlink()
        if is_replaced:
            node.program.symlink_to(PROGRAM)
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


def test_a_node_that_is_told_to_stop_does_not_restart(node):
    with running([node]), ThreadPoolExecutor() as pool:
        pool.submit(read_the_damage, node)
        until(lambda: "odgm: the node must restart" in (node.directory / "log").read_text())
        # A signal that comes too late for this process ends the next one.
        assert node.stop() in (1, 0, -signal.SIGTERM)


def start(node, *arguments, **streams):
    node.directory.mkdir(exist_ok=True)
    command = [PROGRAM, "start", *own_ports(node), *arguments]
    return subprocess.Popen(command, cwd=node.directory, stderr=subprocess.PIPE, text=True, **streams)


def test_a_signal_ends_the_wait_for_the_writer_of_a_pipe(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with start(Node(tmp_path), f"--config={pipe}") as process, open(pipe, "w"):
        process.terminate()
        assert process.wait(20) == -signal.SIGTERM


@pytest.mark.parametrize(("text", "message"), [("nonsense: 1", "nonsense"), ("", "pipe /dev/stdin is empty")])
def test_the_configuration_gets_all_of_the_standard_input(tmp_path, text, message):
    with start(Node(tmp_path), "--config=/dev/stdin", "--until-eof", stdin=subprocess.PIPE) as process:
        assert message in process.communicate(text, timeout=60)[1]
