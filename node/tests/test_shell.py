"""The habits of the shell and of etcdctl on the command line."""

import json
import os
import pty
import subprocess
import time

import pytest
from nodes import DEADLINE, PROGRAM


@pytest.fixture
def shell(node, things):
    """Runs a script in which $C is a collection, and returns its output, or its errors if it is expected to fail."""

    def run(script, code=0):
        variables = {"ODGM_CONNECT": f"tcp://127.0.0.1:{node.port}", "C": things.name}
        done = subprocess.run(
            ["bash", "-ec", f'odgm() {{ "{PROGRAM}" "$@"; }}; {script}'],
            env=os.environ | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=DEADLINE,
            check=False,
        )
        assert done.returncode == code, done.stderr
        return done.stderr.decode() if code else done.stdout.replace(things.name.encode(), b"C")

    return run


def test_a_put_reads_stdin_unless_that_is_empty_or_a_terminal(shell, node, things):
    shell("seq 20000 | odgm put $C/a --ttl 1h")
    stored = things.get("a")
    assert stored.text.split("\n") == [*map(str, range(1, 20001)), ""] and stored.expires
    for script in "odgm put $C/a", "false | odgm put $C/a":
        assert "a value is required" in shell(script, code=2)
    primary, secondary = pty.openpty()
    with open(primary, "rb"), open(secondary, "rb") as terminal:
        command = [PROGRAM, "put", f"{things.name}/a", "--connect", node.endpoint]
        assert subprocess.run(command, stdin=terminal, timeout=DEADLINE, check=False).returncode == 2
    assert "did you mean --file?" in shell("odgm put $C/a --fiel=x.json", code=2)
    assert things.get("a") == stored
    shell("odgm put $C/a -")
    assert things.get("a").value == b""


def test_binary_data_reaches_a_file_unchanged_and_text_ends_its_line(shell, things, tmp_path):
    for value, written in (b"\x89PNG\xff", b"\x89PNG\xff"), (bytes(9), bytes(9)), ("é\tb".encode(), "é\tb\n".encode()):
        things.put("a", value)
        shell(f"odgm get $C/a >{tmp_path}/file")
        assert (tmp_path / "file").read_bytes() == written


def test_a_binary_encoding_keeps_data_unchanged_that_looks_like_text(shell, things):
    things.put("a", b"\n\nrobot-1234", encoding="application/protobuf")
    assert shell("odgm get $C/a") == b"\n\nrobot-1234"


def test_a_ttl_may_have_several_units(shell, things):
    for command in "put $C/a {} --ttl 1h30m", "touch $C/a --ttl 1.5h", "merge $C/a {} --ttl '1h 30m'":
        things.put("a", {})
        shell(f"odgm {command}")
        assert abs(things.get("a").expires.timestamp() - time.time() - 5400) < 60


def test_a_variable_that_overrides_a_named_context_is_reported(shell, node, tmp_path):
    file = tmp_path / "contexts.yaml"
    contexts = {"lab": {"connect": [node.endpoint]}, "site": {"connect": ["site.invalid"]}, "login": {"user": "a"}}
    file.write_text(json.dumps({"contexts": contexts}))
    run = f"export ODGM_CONTEXTS={file}; odgm list $C 2>&1 --context"
    assert b"ODGM_CONNECT overrides the endpoints of the context site" in shell(f"{run} site")
    assert shell(f"{run} lab") == shell(f"{run} site --connect {node.endpoint}") == b""
    assert b"ODGM_USER overrides" in shell(f"export ODGM_USER=b; {run} login || true")


def test_a_list_of_a_series_says_what_it_selects(shell, grid):
    levels = grid.create_collection("levels", capture="silo/*/level", series="1d", indexes={"n": "/n"})
    for number in 2, 3:
        levels.put("silo/a/level", {"n": number})
    assert shell("odgm list levels --sum /n 2>&1") == b"3\n"
    assert shell("odgm list 'levels/*/*' --sum /n 2>&1") == b"5\n"
    assert b"lists every retained sample" in shell("odgm list 'silo/*/level' 2>&1")
    assert b"warning" not in shell("odgm list levels --values 2>&1")
    assert [it["value"] for it in json.loads(shell("odgm list levels --values -o json"))] == ['{"n":3}']
    for pattern in "levels/a%2Flevel", "levels/a --prefix":
        assert b"reads every retained sample" in shell(f"odgm list {pattern} --sum /n 2>&1")
    assert b"silo/a/level is a series" in shell("printf 'id,n\\na%%2Flevel,7\\n' | odgm import levels - --id id 2>&1")
    assert shell("odgm list levels --values").endswith(b'{"n":3}\n')
    assert b"--ttl is ignored" in shell("odgm put silo/a/level 1 --ttl 2s 2>&1")
    assert b"does not find the samples" in shell("odgm list levels --index n --eq 3 2>&1")


def test_prefixes_select_objects_with_their_entries(shell, things):
    things.put_many({"robot1": "1", "robot1/arm": "2", "robot2": "3", "rover": "4"})
    assert shell('odgm list "$C/robot*"').split() == [b"C/robot1", b"C/robot2"]
    assert shell("odgm list $C/robot --prefix").split() == [b"C/robot1", b"C/robot1/arm", b"C/robot2"]
    assert shell("odgm get $C/robot1/ --prefix") == b"C/robot1/arm\t2\n"
    assert shell("odgm list $C/ --prefix --count") == b"4\n"
    assert shell("odgm watch $C/rov --prefix --initial --count 1").split()[:2] == [b"put", b"C/rover"]
    assert "--yes" in shell("odgm rm $C/robot --prefix", code=2)
    shell("odgm rm $C/robot --prefix --yes")
    assert [item.key for item in things.list("**")] == ["rover"]


def test_prefixes_select_captured_keys_by_their_own_names(shell, grid):
    fleet = grid.create_collection("fleet", capture="fleet/**")
    fleet.put_many({f"fleet/{name}": "1" for name in ("r1/arm/angle", "r1/battery", "r10/battery", "s1/battery")})
    assert shell("odgm list fleet/r1/ --prefix").split() == [b"fleet/r1/arm/angle", b"fleet/r1/battery"]
    assert "ambiguous" in shell("odgm rm fleet/s1% --prefix --yes", code=2)
    shell("odgm rm fleet/r --prefix --yes")
    assert [name for name, _ in fleet.captured()] == ["fleet/s1/battery"]


def test_an_update_without_a_change_names_the_ways_to_give_one(shell):
    assert "--file <FILE>|--replicas <REPLICAS>|--ros-topic" in shell("odgm collection update $C", code=2)
    assert "cannot be used with" in shell("odgm collection update $C --replicas 1 --file -", code=2)


def test_version_is_a_command(shell):
    assert shell("odgm version") == shell("odgm --version")
    assert json.loads(shell("odgm version -o json")) == {"version": shell("odgm version").split()[1].decode()}
