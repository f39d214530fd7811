"""The README, the examples, the reference of the protocol and the released interface, against real nodes."""

import subprocess
import sys
from pathlib import Path

import pytest
from nodes import DEADLINE, PROGRAM
from prerequisites import example

# These programs use the default ports, or ports that they do not reserve.
pytestmark = pytest.mark.own_network


def run_script(name: str) -> None:
    subprocess.run([sys.executable, Path(__file__).with_name("scripts") / name, PROGRAM], check=True)


def test_the_readme_and_the_examples_work_as_written() -> None:
    run_script("node.py")


def test_an_embedded_node_keeps_its_data(tmp_path: Path) -> None:
    printed = subprocess.check_output([example("embedded")], cwd=tmp_path, text=True, timeout=3 * DEADLINE)
    assert "after a restart, alice: hello again" in printed


def test_the_protocol_matches_its_reference() -> None:
    run_script("protocol.py")


def test_the_released_interface_is_kept() -> None:
    run_script("released.py")
