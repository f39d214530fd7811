"""A node that restarts itself to salvage a damaged table."""

import random
import shutil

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


def test_a_node_restarts_after_its_program_was_replaced(node, tmp_path):
    node.program = shutil.copy(PROGRAM, tmp_path / "odgm")
    with running([node]):
        node.program.unlink()
        node.program.symlink_to(PROGRAM)
        read_the_damage(node)
        until(lambda: has_salvaged(node))


def test_a_node_that_has_read_a_pipe_exits_instead_of_restarting_with_the_defaults(node):
    # The flags keep a node that has lost its configuration off the default ports.
    ports = f"--set zenoh.listen={node.endpoint} --set cluster.listen={node.peer} --set http.listen={node.config['http']['listen']}"
    node.launcher = ["bash", "-c", f'exec "$0" start {ports} --config <(cat odgm.yaml)']
    with running([node]):
        read_the_damage(node)
        assert node.wait() == 1
    assert "is a pipe, which can be read only once" in (node.directory / "log").read_text()
    assert not (node.directory / "odgm-data").exists()
    with running([node]):
        until(lambda: has_salvaged(node))
