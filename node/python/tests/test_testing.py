"""`odgm.testing`: a node for the tests of an application."""

import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import odgm
import pytest
from nodes import PACKAGE, PROGRAM, until
from odgm.testing import temporary_node


@pytest.fixture
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("PATH", str(PROGRAM.parent))
    return tmp_path


def test_two_nodes_run_side_by_side_and_leave_nothing(scratch: Path) -> None:
    robots = {"collections": [{"name": "robots"}]}
    with temporary_node(robots) as first, temporary_node(robots) as second:
        with odgm.connect(first.endpoint) as one, odgm.connect(second.endpoint) as other:
            one.collection("robots").put("r7", "idle")
            assert other.collection("robots").get("r7") is None
        with urllib.request.urlopen(f"{first.http}/odgm/robots/*/r7") as reply:
            assert reply.read() == b"idle"
        assert len(list(scratch.iterdir())) == 2
    assert list(scratch.iterdir()) == []


def test_a_failed_test_stops_its_node(scratch: Path) -> None:
    with pytest.raises(ZeroDivisionError), temporary_node() as node:
        raise ZeroDivisionError
    assert list(scratch.iterdir()) == []
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", int(node.endpoint.rpartition(":")[2])))


def test_a_killed_test_stops_its_node(scratch: Path) -> None:
    script = "import odgm.testing, time\nwith odgm.testing.temporary_node():\n print(flush=True); time.sleep(600)"
    with subprocess.Popen([sys.executable, "-c", script], cwd=PACKAGE / "src", stdout=subprocess.PIPE) as test:
        assert test.stdout is not None and test.stdout.readline() == b"\n"
        assert len(list(scratch.iterdir())) == 1
        test.kill()
    until(lambda: not list(scratch.iterdir()))


def test_errors_name_their_cause(scratch: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(odgm.Error, match=r"(?s)exited with 1:\ncolections"), temporary_node({"colections": []}):
        pass
    with pytest.raises(odgm.Error, match="not ready within 0 s"), temporary_node(timeout=0):
        pass
    monkeypatch.setenv("PATH", str(scratch))
    with pytest.raises(odgm.Error, match="odgm-server"), temporary_node():
        pass
    assert list(scratch.iterdir()) == []
