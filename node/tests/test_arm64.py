"""The program for arm64, which ODGM_ARM64 names, shares data and a cluster with that for x86-64."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest
from nodes import PROGRAM, Node, prepare_cluster, running

KINDS = ["raft", "mst", "eventual", "none"]
ARM64 = os.environ.get("ODGM_ARM64")
pytestmark = pytest.mark.needs("qemu-aarch64")


@pytest.fixture
def emulated(tmp_path: Path) -> Path:
    """Without these variables the program executes itself again, which only works with binfmt_misc."""
    assert ARM64, "ODGM_ARM64 is not set: run `.ci/run arm64`"
    script = tmp_path / "odgm-arm64"
    script.write_text(f"""#!/bin/sh
        export ZENOH_RUNTIME='(rx: (worker_threads: 4))' RUST_MIN_STACK=16777216
        exec qemu-aarch64 -L /usr/aarch64-linux-gnu {shlex.quote(ARM64)} "$@"
    """)
    script.chmod(0o755)
    return script


def ask(node: Node, *arguments: str) -> str:
    environment = os.environ | {"ODGM_CONNECT": node.endpoint}
    return subprocess.check_output([node.program, *arguments], env=environment, text=True).strip()


def test_each_architecture_continues_the_data_of_the_other(tmp_path: Path, emulated: Path) -> None:
    node = Node(tmp_path)
    node.config["collections"] = [{"name": kind, "replication": kind, "partitions": 1} for kind in KINDS]
    for turn, program in enumerate([PROGRAM, emulated, PROGRAM]):
        node.program = program
        with running([node]):
            ask(node, "put", f"raft/in-a-table-{turn}", "stored")
            ask(node, "shard", "snapshot", "raft/0")
            for kind in KINDS:
                ask(node, "put", f"{kind}/{turn}", kind)
            for earlier in range(turn):
                assert [ask(node, "get", f"{kind}/{earlier}") for kind in KINDS] == KINDS
                assert ask(node, "get", f"raft/in-a-table-{earlier}") == "stored"
        ask(node, "doctor", "--data", node.config["node"]["data_dir"])


def test_replicas_on_both_architectures_are_equal(tmp_path: Path, emulated: Path) -> None:
    nodes = prepare_cluster(tmp_path, {"name": "default", "partitions": 1, "indexes": [{"name": "x", "path": "/x"}]})
    nodes[2].program = emulated
    with running(nodes):
        ask(nodes[0], "put", "default/robot", '{"x": 0.1}')
        assert ask(nodes[2], "get", "default/robot") == '{"x": 0.1}'
        ask(nodes[0], "cluster", "check")
