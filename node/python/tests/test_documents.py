"""Runs the manual, the example and the installation as their readers would."""

import re
import shutil
import subprocess
import sys
import sysconfig
import textwrap
from pathlib import Path

import odgm
import pytest
from nodes import DEADLINE, PACKAGE, PROGRAM, REPOSITORY, Node, python
from odgm.testing import TemporaryNode, temporary_node


def output(node: Node | TemporaryNode, *arguments: str | Path) -> str:
    with python(node.endpoint, *arguments) as process:
        printed, errors = process.communicate(timeout=DEADLINE)
    assert process.returncode == 0 and not errors, errors
    return printed


@pytest.mark.parametrize(
    "page",
    ["python.md", "asyncio.md", "locks.md", "queues.md", "queries.md", "paging.md", "transactions.md", "files.md", "testing.md"],
)
def test_the_manual_runs_and_prints_what_its_comments_say(page: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(PROGRAM.parent))
    manual = (REPOSITORY / "docs/build" / page).read_text()
    blocks = re.findall(r"^```python\n(.*?)^```$", manual, re.MULTILINE | re.DOTALL)
    assert max(len(block.splitlines()) for block in blocks) <= 10
    if page == "asyncio.md":
        body = textwrap.indent("\n".join(blocks[1:]), " " * 8)
        blocks = [blocks[0].replace("\nasyncio.run(", body + "\nasyncio.run(")]
    program = "\n".join(blocks)
    expected = [
        line
        for comment in re.findall(r"print\(.*\)  # (.*)", program)
        for line in comment.split(", then ")
    ]
    with temporary_node() as node:
        assert output(node, "-c", program).splitlines() == expected


def test_the_fleet_delivers_every_order(node: Node) -> None:
    assert output(node, REPOSITORY / "examples/fleet/fleet.py").splitlines()[-6:] == [
        "orders left: 0",
        "pallets delivered by idle robots: 21",
        "robots in the cache: r1, r2, r3",
        "captured: depot/r1/battery, depot/r2/battery, depot/r3/battery",
        "r3 is back, and its zone is north",
        "the site sees that r3 is charging",
    ]


def test_pip_installs_the_package_from_a_repository(tmp_path: Path) -> None:
    def run(*command: str | Path, directory: Path = tmp_path) -> str:
        return subprocess.run(
            command, cwd=directory, check=True, stdout=subprocess.PIPE, text=True
        ).stdout

    clone, venv = tmp_path / "repository", tmp_path / "venv"
    shutil.copytree(
        PACKAGE,
        clone / "node/python",
        ignore=shutil.ignore_patterns(".*", "__pycache__"),
    )
    identity = "-c", "user.name=test", "-c", "user.email=test@example.org"
    for command in (
        ("init", "--quiet"),
        ("add", "."),
        (*identity, "commit", "--quiet", "--message", "package"),
    ):
        run("git", *command, directory=clone)
    run(sys.executable, "-m", "venv", "--without-pip", venv)
    [packages] = venv.glob("lib/*/site-packages")
    for installed in Path(sysconfig.get_path("platlib")).glob("*zenoh*"):
        (packages / installed.name).symlink_to(installed)
    url = f"git+{clone.as_uri()}#subdirectory=node/python"
    run(
        sys.executable,
        "-m",
        "pip",
        "--python",
        venv / "bin/python",
        "install",
        "--disable-pip-version-check",
        url,
    )
    location = Path(
        run(
            venv / "bin/python", "-I", "-c", "import odgm; print(odgm.__file__)"
        ).strip()
    )
    assert location.is_relative_to(packages) and location.with_name("py.typed").exists()


def test_the_package_has_the_version_of_the_nodes() -> None:
    package = (REPOSITORY / "Cargo.toml").read_text().partition("[workspace.package]")[2]
    assert odgm.__version__ == re.findall(r'^version = "(.*)"', package, re.MULTILINE)[0]


def test_the_guide_shows_the_tested_worker() -> None:
    program = (REPOSITORY / "examples/workers/worker.py").read_text().partition("\n\n")[2]
    assert f"```python\n{program}```" in (REPOSITORY / "docs/build/workers.md").read_text()
