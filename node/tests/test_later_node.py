"""The command line, with the Rust client in it, and this package against a node of a later version."""

import contextlib
import json
import math
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import odgm
import pytest
from commands import COMMANDS, CommandLine
from later_node import FIELD, REFUSAL, SCENARIOS, LaterNode
from nodes import PROGRAM, REPOSITORY, Node, Proxy, running
from shared_scenarios import play

WITHOUT_A_NODE = [
    "start", "demo", "recover", "config", "doctor", "completions", "man", "version", "access test", "snapshot verify",
]
# These start their own nodes, or need Kubernetes.
WITH_OWN_NODES = ["bench", "kubernetes"]


@pytest.fixture
def later(node: Node) -> Iterator[LaterNode]:
    with contextlib.closing(LaterNode(node)) as later:
        yield later


@pytest.fixture
def cli(later: LaterNode, tmp_path: Path) -> CommandLine:
    return CommandLine(PROGRAM, tmp_path, later.endpoint, later.endpoint)


def test_no_command_is_left_out() -> None:
    names = re.findall(r"^#+ odgm (.+)", (REPOSITORY / "docs/reference/commands.md").read_text(), re.MULTILINE)
    untested = [name for name in names if not any(arguments.startswith(name) for _, arguments, *_ in COMMANDS)]
    assert names and [name for name in untested if not name.startswith((*WITHOUT_A_NODE, *WITH_OWN_NODES))] == []


def test_every_command_ignores_new_fields_and_reports_a_new_code(tmp_path: Path) -> None:
    with (
        running([Node(tmp_path), Node(tmp_path, "site")]) as [node, site],
        contextlib.closing(LaterNode(node)) as later,
        contextlib.closing(LaterNode(site)) as later_site,
    ):
        cli = CommandLine(PROGRAM, tmp_path, later.endpoint, later_site.endpoint)
        cli.run_all(math.inf)
        later.refusal = REFUSAL
        (tmp_path / "previous.out").write_text("{}")
        for _, arguments, *_ in COMMANDS:
            if arguments != "access whoami":  # Without a login, it needs no reply.
                assert "a later cause" in cli.run(re.sub("^backup ", "backup new-", arguments), 1), arguments


def test_unknown_settings_survive_a_backup_and_an_update(cli: CommandLine, later: LaterNode, name: str) -> None:
    cli.run(f"collection create {name} --partitions 1")
    cli.run(f"collection describe {name}")
    cli.run(f"collection update {name} --file previous.out")
    cli.run(f"backup one.backup {name}")
    cli.run(f"collection delete {name}")
    cli.run("restore one.backup")
    for op in "update", "restore", "restored":
        assert later.bodies[op][FIELD] == later.bodies[op]["events"]["retain"][FIELD] == [1]


def test_commands_accept_new_values(cli: CommandLine, later: LaterNode, things: odgm.Collection) -> None:
    things.put("a", 1)
    cli.run(f"collection demote {things.name}")
    later.values |= dict.fromkeys(["replication", "role", "state", "result"], "novel")
    assert "odgm-0" in cli.run("status")
    [listed] = [it for it in json.loads(cli.run("collection list -o json")) if it["name"] == things.name]
    assert listed["objects"] == 1, "the overview, which has the sizes, was discarded"
    assert "not fully compared" in cli.run(f"cluster check {things.name}", 3)
    cli.run(f"backup one.backup {things.name}")
    assert "novel" in cli.run("restore one.backup --check")


def test_a_new_code_is_handled_by_its_fields(cli: CommandLine, later: LaterNode, things: odgm.Collection) -> None:
    refusals = [REFUSAL, REFUSAL | {"applied": "unknown"}, REFUSAL | {"retry": True}]
    later.next_refusals = refusals.copy()
    assert json.loads(cli.run(f"increment {things.name}/n -o json", 1)) == REFUSAL
    assert "LATER" in cli.run(f"increment {things.name}/n", 3)
    cli.run(f"increment {things.name}/n")
    later.next_refusals += refusals
    with odgm.connect(later.endpoint, timeout=30) as grid:
        for kind in odgm.Refused, odgm.OutcomeUnknown:
            with pytest.raises(kind) as raised:
                grid.collection(things.name).increment("n")
            assert isinstance(raised.value, odgm.Error) and raised.value.code == "LATER"
        assert grid.collection(things.name).increment("n") == 2
    assert not later.next_refusals


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario["name"])
def test_the_package_ignores_new_fields(later: LaterNode, name: str, scenario: dict[str, Any]) -> None:
    with odgm.connect(later.endpoint, timeout=30) as grid, contextlib.closing(Proxy(later)) as proxy:
        play(grid, name, proxy, scenario)
