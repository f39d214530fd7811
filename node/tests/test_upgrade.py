"""Upgrades three nodes from a released commit under load, rolls them back, upgrades them again, and finalizes.
Also runs the released command line and Python package against a new node, and the new command line against an old one.

This file runs only by name. ODGM_RELEASE is the commit, which is built unless ODGM_RELEASE_PROGRAM names its program.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from commands import CommandLine
from fleet_torture.run import Fleet
from nodes import PROGRAM, REPOSITORY, TARGET, Node, prepare_cluster, running, until
from upgrade_load import COLLECTIONS, Load

RELEASE = os.environ.get("ODGM_RELEASE") or "562a5f1"
RELEASE_PROGRAM = os.environ.get("ODGM_RELEASE_PROGRAM")
# An unoptimized build takes the least time in total.
PROFILE = ["debug=false", "debug-assertions=false", "package.odgm-shard.opt-level=0", "package.odgm-storage.opt-level=0"]
# The tests of a released Python package that need no cluster, and do not compare it with the program's version.
PACKAGE_TESTS = ["access", "aio", "captured", "coordination", "lists", "many", "objects", "series", "watches"]


def check_out(commit: str, directory: str) -> None:
    archive = subprocess.check_output(["git", "-C", REPOSITORY, "archive", commit])
    subprocess.run(["tar", "-xm", "-C", directory], input=archive, check=True)


@pytest.fixture(scope="module")
def old() -> Path:
    """The released program, which the target directory keeps for later runs."""
    if RELEASE_PROGRAM:
        return Path(RELEASE_PROGRAM).resolve(strict=True)
    commit = subprocess.check_output(["git", "-C", REPOSITORY, "rev-parse", "--short", RELEASE], text=True).strip()
    program = TARGET / f"ci-releases/odgm-{commit}"
    if not program.exists():
        program.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory() as source, tempfile.TemporaryDirectory(dir=program.parent) as target:
            check_out(commit, source)
            command = ["cargo", "build", "--locked", "--bin=odgm", f"--target-dir={target}"]
            command += [f"--config=profile.dev.{setting}" for setting in PROFILE]
            subprocess.run(command, cwd=source, env=os.environ | {"CARGO_INCREMENTAL": "0"}, check=True)
            Path(target, "debug/odgm").rename(program)
    return program


@pytest.fixture(scope="module")
def released(old: Path, tmp_path_factory: pytest.TempPathFactory) -> int:
    """The cluster format of the released program."""
    return format_of(old, tmp_path_factory.mktemp("released"))


def format_of(program: Path, directory: Path) -> int:
    node = Node(directory, "probe")
    node.program = program
    with running([node]):
        return formats(node)


def run(program: Path, node: Node, *arguments: str | Path, code: int = 0) -> Any:
    """Returns the last line of a command's output as JSON, or its error message."""
    command: list[str | Path] = [program, "--connect", node.endpoint, *arguments, "--timeout=60s", "-o", "json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == code, f"{arguments} exited with {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr if code else json.loads(done.stdout.splitlines()[-1])


def formats(node: Node, field: str = "formats") -> int:
    return int((run(PROGRAM, node, "cluster", "status")["cluster"] or {}).get(field) or 1)


def start(node: Node, program: Path) -> None:
    node.program = program
    node.__enter__()


def replace(nodes: list[Node], program: Path, load: Load) -> None:
    for node in nodes:
        print(f"{node.name}: restart with {program}", flush=True)
        assert node.stop() == 0
        start(node, program)
        until(node.is_ready)
        load.check()


def roll_back_and_forth(nodes: list[Node], old: Path, newest: int, load: Load) -> None:
    before = formats(nodes[0])

    def finalize_early(refusal: str) -> None:
        """Without a newer format, the command succeeds and must leave the rollback possible."""
        if newest > before:
            assert refusal in run(PROGRAM, nodes[0], "cluster", "finalize", code=1)
        else:
            assert run(PROGRAM, nodes[0], "cluster", "finalize")["formats"] == before

    replace(nodes[:2], PROGRAM, load)
    finalize_early("older version")
    run(PROGRAM, nodes[0], "backup", nodes[0].directory / "mixed.backup")
    replace(nodes[2:], PROGRAM, load)
    if newest > before:
        until(lambda: formats(nodes[0], "formats_pending") == newest)
    else:
        assert not run(PROGRAM, nodes[0], "cluster", "status")["cluster"].get("formats_pending")
    if before >= 5:
        run(old, nodes[0], "backup", nodes[0].directory / "pending.backup")
    # The old version must also read the snapshots of the new one, and recover from its crash.
    for shard in "raft/0", "counters/0", "jobs/0", "locks/0":
        run(PROGRAM, nodes[0], "shard", "snapshot", shard)
    print("odgm-2: kill, and roll back", flush=True)
    nodes[2].kill()
    finalize_early("odgm-2")
    start(nodes[2], old)
    until(nodes[2].is_ready)
    load.check()
    if before >= 5:
        run(PROGRAM, nodes[0], "cluster", "check")
    replace(nodes[:2], old, load)
    replace(nodes, PROGRAM, load)
    assert formats(nodes[0]) == before


def finalize(nodes: list[Node], old: Path, newest: int, load: Load) -> None:
    first, last = nodes[0], nodes[2]
    run(PROGRAM, first, "collection", "create", "undone", "--partitions=1")
    run(PROGRAM, first, "put", "undone/a", "old")
    before = formats(first)
    if before < 7:
        assert "COMPACTED" in run(PROGRAM, first, "get", "undone/a", "--at", "1h", code=1)
    after = run(PROGRAM, first, "cluster", "finalize")["formats"]
    print(f"finalized: format {before} to {after}", flush=True)
    assert after == newest >= before
    load.check()
    assert last.stop() == 0
    start(last, old)
    if after > before:
        assert last.wait() != 0 and f"has format {after}" in (last.directory / "log").read_text()
    else:
        until(last.is_ready)
        load.check()
        assert last.stop() == 0
    load.check(without=last)
    assert formats(first) == after
    start(last, PROGRAM)
    until(last.is_ready)
    load.check()
    moment = datetime.now(UTC).isoformat()
    run(old, first, "delete", "undone/a")
    assert run(PROGRAM, first, "get", "undone/a", "--at", moment)["value"] == "old"
    run(PROGRAM, first, "cluster", "check")


def copy_before(source: Node, standby: Node, old: Path) -> None:
    """Leaves a backup and the position of a mirror, both written by the old version."""
    contexts = Path(os.environ["XDG_CONFIG_HOME"], "odgm/contexts.yaml")
    contexts.parent.mkdir()
    contexts.write_text(json.dumps({"contexts": {"standby": {"connect": [standby.endpoint]}}}))
    run(old, source, "backup", source.directory / "old.backup")
    run(old, source, "mirror", "raft", "--to=standby", "--once")


def copy_after(source: Node, standby: Node, old: Path) -> None:
    assert standby.stop() == 0
    start(standby, PROGRAM)
    until(standby.is_ready)
    mirrored = run(PROGRAM, source, "mirror", "raft", "--to=standby", "--once")
    assert mirrored["puts"] and not mirrored["compared"], f"the mirror did not continue: {mirrored}"
    assert run(PROGRAM, source, "list", "raft", "--count") == run(PROGRAM, standby, "list", "raft", "--count")
    assert run(PROGRAM, standby, "restore", source.directory / "old.backup", "--only=raft", "--as=old")["objects"]
    run(PROGRAM, standby, "cluster", "finalize")
    # The mirror is rolled back and upgraded again.
    for program in PROGRAM, old, PROGRAM:
        run(program, source, "increment", "raft/mirrored")
        assert run(program, source, "mirror", "raft", "--to=standby", "--once")["puts"]


def test_an_upgrade_and_its_rollback_lose_nothing(
    old: Path, released: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    newest = format_of(PROGRAM, tmp_path)
    # Both versions run with the same configuration and environment.
    monkeypatch.setenv("ODGM_UPGRADE", "manual")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    nodes, standby = prepare_cluster(tmp_path, *COLLECTIONS), Node(tmp_path, "standby")
    for node in nodes:
        node.config["zenoh"]["connect"] = [other.endpoint for other in nodes if other is not node]
        # Unoptimized programs on a busy machine miss the default timeouts.
        node.config["raft"] = {"heartbeat": "300ms", "election": "1500ms..2500ms"}
        node.program = old
    standby.program = old
    with running([*nodes, standby]):
        until(lambda: formats(nodes[0]) == formats(standby) == released)
        with Load(nodes, released) as load:
            load.check()
            if released >= 5:
                copy_before(nodes[0], standby, old)
            roll_back_and_forth(nodes, old, newest, load)
            finalize(nodes, old, newest, load)
        if released >= 5:
            copy_after(nodes[0], standby, old)
        mixed = nodes[0].directory / "mixed.backup"
        assert run(PROGRAM, nodes[0], "restore", mixed, "--only=mst", "--as=restored")["objects"]
    print(f"no lost write, stale read or missed event in these rounds: {dict(load.rounds)}")


def test_a_new_eventual_replica_hands_over_to_a_released_one(old: Path, tmp_path: Path) -> None:
    nodes = prepare_cluster(tmp_path, {"name": "notes", "replication": "eventual", "partitions": 3, "replicas": 2})
    first, leaving = nodes[0], nodes[2]
    nodes[0].program = nodes[1].program = old
    names = [f"note{number}" for number in range(20)]
    with running(nodes):
        for name in names:
            run(PROGRAM, first, "put", f"notes/{name}", name)
        run(PROGRAM, first, "node", "drain", leaving.name)
        until(lambda: "the remaining replica runs an earlier version" in (leaving.directory / "log").read_text())
        assert leaving.stop() == 0
        assert [run(PROGRAM, first, "get", f"notes/{name}")["value"] for name in names] == names


def run_commands(command_line: Path, node_program: Path, released: int, directory: Path) -> None:
    node = Node(directory)
    site = Node(directory, "site")
    node.program = site.program = node_program
    node.environment = site.environment = {"ODGM_UPGRADE": "manual"}
    with running([node, site]):
        CommandLine(command_line, directory, node.endpoint, site.endpoint).run_all(released)


def test_the_released_commands_work_with_a_new_node(old: Path, released: int, tmp_path: Path) -> None:
    run_commands(old, PROGRAM, released, tmp_path)


def test_the_new_commands_work_with_a_released_node(old: Path, released: int, tmp_path: Path) -> None:
    run_commands(PROGRAM, old, released, tmp_path)


def test_the_released_package_passes_its_tests_with_a_new_node(released: int, tmp_path: Path) -> None:
    if released < 5:
        pytest.skip("this release has no Python package")
    check_out(RELEASE, str(tmp_path))
    package = tmp_path / "node/python"
    tests = [test for name in PACKAGE_TESTS for test in package.glob(f"tests/test_{name}.py")]
    environment = os.environ | {"PYTHONPATH": str(package / "src")}
    subprocess.run([sys.executable, "-m", "pytest", "-q", *tests], cwd=package, env=environment, check=True)


@pytest.mark.needs("root")
@pytest.mark.parametrize("upgraded", ["site", "robots"])
def test_a_site_and_its_robots_are_upgraded_independently(old, released, tmp_path, upgraded):
    if released < 7:
        pytest.skip("this release has no fleet")
    with contextlib.ExitStack() as stack:
        fleet = Fleet(tmp_path, 1, stack, (PROGRAM, old) if upgraded == "site" else (old, PROGRAM))
        fleet.round(3, ["power cut"] * 3, fails_over=False)
        assert fleet.counts["confirmed wait"]
