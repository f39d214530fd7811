"""Every command that talks to a node, for tests in which the command line and the node have different versions."""

import json
import os
import subprocess
from pathlib import Path

from nodes import DEADLINE

# For a new node: the cluster format of the first version that has a command, its arguments, its exit code, and a part
# of its output.
COMMANDS = [
    (1, "collection create things --file things.json", 0, "things"),
    (1, 'put things/a {"n":1}', 0, ""),
    (1, "put things/a 1 --if-absent", 1, "EXISTS"),
    (1, "get things/a", 0, '{"n":1}'),
    (1, "increment things/count --by 41", 0, "41"),
    (1, "touch things/a --ttl 1h", 0, ""),
    (1, "txn things --file txn.json", 0, "then"),
    (1, "delete things/count", 0, ""),
    (1, "list things --index n --ge 1", 0, "things/a"),
    (1, "watch things/a --from 1 --count 1", 0, "things/a"),
    (1, "meta things", 0, "odgm-0"),
    (1, "collection list", 0, "things"),
    (1, "cluster status", 0, "odgm-0"),
    (1, "node list", 0, "present"),
    (1, "node drain odgm-9", 1, "NOT_FOUND"),
    (1, "node undrain odgm-0", 0, "odgm-0"),
    (1, "node remove odgm-9", 1, "NOT_FOUND"),
    (1, "node replace odgm-9", 1, "NOT_FOUND"),
    (1, "shard status things/0", 0, "serving"),
    (1, "shard transfer things/0 --to odgm-0", 0, "odgm-0"),
    (1, "shard compact things/0", 0, "serving"),
    (1, "shard snapshot things/0", 0, "serving"),
    (1, "snapshot list things/0", 0, ""),
    (1, "snapshot export things/0 things.snapshot", 0, ""),
    (6, "snapshot import things.snapshot default", 0, ""),
    (5, 'merge things/a {"n":7}', 0, ""),
    (5, "list things --sum /n", 0, "7"),
    (5, "history things/a", 0, '{"n":7}'),
    (5, "lock things/dock -- echo held", 0, "held"),
    (5, "export things", 0, '"a"'),
    (5, "import default previous.out", 0, ""),
    (5, "collection describe things", 0, "incarnation"),
    (5, "collection update things --file previous.out", 0, "things"),
    (8, "collection apply things --file things.json", 0, "unchanged"),
    (5, "collection repartition things 2", 0, ""),
    (5, "collection create fleet --partitions 1 --capture fleet/**", 0, "fleet/**"),
    (5, "backup all.backup", 0, ""),
    (6, "backup things.backup things -o json", 0, '"recorded":true'),
    (5, "restore all.backup --only things --as restored", 0, ""),
    (5, "get restored/a", 0, '{"n":7}'),
    (5, "mirror things --to site --once", 0, "2 puts"),
    (5, "status", 0, "healthy"),
    (5, "cluster check things", 0, "2 of 2 shards consistent"),
    (5, "node slow", 0, ""),
    (5, "access whoami", 0, ""),
    (6, "collection create levels --partitions 1 --capture tanks/* --series 36500d", 0, "tanks/*"),
    (6, "put levels/t7/6553f29000000000 full", 0, ""),
    (6, "history tanks/t7 --since 36500d", 0, "full"),
    (6, "mirror things --to site --check", 0, "2 keys equal"),
    (6, "mirror levels --to site --once --keep-deleted", 0, "1 put"),
    (6, "sync restored --with site --objects a --once", 0, "1 put"),
    (6, "sync --conflicts", 0, "no conflicts"),
    (6, "collection demote restored", 0, "standby"),
    (6, "collection promote restored", 0, "promoted"),
    (6, "cluster finalize", 0, "finalized"),
    (7, "cluster losses", 0, ""),
    (7, "undo things/* --to 1ms", 0, "nothing to undo"),
    (7, "put-back things/a", 1, "not a failed item"),
    (7, "put-back --all things", 0, "put back 0"),
    (7, "file put things/file txn.json", 0, "sent"),
    (7, "file get things/file copy.json", 0, "received"),
    (7, "fleet list", 0, "no robots"),
    (7, "fleet wait things/a", 1, "no robot syncs"),
    (7, "fleet remove robot9", 1, "NOT_FOUND"),
    (1, "collection delete things", 0, "things"),
]


class CommandLine:
    """Runs a program in a directory, against a node and with the context `site`."""

    def __init__(self, program: Path, directory: Path, endpoint: str, site: str) -> None:
        self._command = [str(program), "--connect", endpoint, "--timeout", "30s"]
        self._directory = directory
        for name, content in {
            "contexts.yaml": {"contexts": {"site": {"connect": [site]}}},
            "things.json": {"partitions": 1, "indexes": [{"name": "n", "path": "/n"}]},
            "txn.json": {"then": [{"put": {"object": "b", "value": "text"}}]},
        }.items():
            (directory / name).write_text(json.dumps(content))

    def run(self, arguments: str, code: int = 0) -> str:
        """Returns all output. If the command succeeds, its stdout is also left in the file `previous.out`."""
        done = subprocess.run(
            self._command + arguments.split(),
            cwd=self._directory,
            env=os.environ | {"ODGM_CONTEXTS": "contexts.yaml"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE,
            check=False,
        )
        assert done.returncode == code, f"{arguments} exited with {done.returncode}: {done.stdout}{done.stderr}"
        if code == 0:
            (self._directory / "previous.out").write_text(done.stdout)
        return done.stdout + done.stderr

    def run_all(self, formats: float) -> None:
        """Runs the commands that the version with this cluster format has."""
        for since, arguments, code, expected in COMMANDS:
            if since <= formats:
                output = self.run(arguments, code)
                assert expected in output, f"{arguments} printed {output}"
