"""The sites and the robots."""

import contextlib
import shutil
import subprocess
from pathlib import Path
from typing import Any

import odgm
from nodes import DEADLINE, Node, Proxy, prepare_cluster, running, until

PASSWORD = "the password of all users in this test"
ROBOTS = "r1", "r2", "r3"
COLLECTIONS: list[dict[str, Any]] = [
    {"name": "twins", "partitions": 2},
    {"name": "settings", "partitions": 1},
    {"name": "levels", "partitions": 1, "capture": [{"keys": "levels/*", "series": "30d"}]},
    {"name": "bags", "partitions": 1},
]
NAMES: list[str] = [it["name"] for it in COLLECTIONS]


def grants(robot: str) -> list[dict[str, Any]]:
    own = ["twins", "levels", "bags", "odgm-mirrors"]
    return [
        {"collections": own, "objects": [robot], "allow": ["read", "write", "events"]},
        {"collections": ["settings"], "allow": ["read", "events"]},
    ]


class Site:
    """Three nodes with logins."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack, program: Path) -> None:
        directory.mkdir()
        self.password = directory / "password"
        self.password.write_text(PASSWORD)
        (secret := directory / "secret").write_text(f"the secret of the cluster in {directory}")
        self.nodes = prepare_cluster(directory, *COLLECTIONS, {"name": "odgm-mirrors", "partitions": 1})
        users = {name: {"password": PASSWORD, "roles": [name]} for name in ("admin", *ROBOTS)}
        for node in self.nodes:
            node.program = program
            node.config["cluster"]["secret_file"] = str(secret)
            node.config["access"] = {"users": users, "roles": {name: grants(name) for name in ROBOTS}}
        stack.enter_context(running(self.nodes))
        endpoints = [node.endpoint for node in self.nodes]
        self.grid = stack.enter_context(odgm.connect(endpoints, user="admin", password=PASSWORD, timeout=DEADLINE))
        self.login = "--user=admin", f"--password-file={self.password}"

    def run(self, *arguments: str) -> Any:
        return self.nodes[0].run(*arguments, *self.login, "--timeout=50s")

    def confirms(self, key: str, seconds: int) -> bool:
        with self.nodes[0].command("fleet", "wait", key, f"--timeout={seconds}s", *self.login) as waiting:
            waiting.communicate()
        return waiting.returncode == 0

    def listed(self, robot: str) -> set[str]:
        """Returns the ids under which a robot syncs the settings."""
        named = [it for it in self.run("fleet") if it["name"] == robot]
        return {it["id"] for it in named if any(sync["collection"] == "settings" for sync in it["syncs"])}


class Robot:
    """A node on a small disk, with a link to each node of the site."""

    def __init__(self, directory: Path, name: str, site: Site, stack: contextlib.ExitStack, program: Path) -> None:
        self.name, self.node = name, Node(directory, name)
        self.node.program = program
        self.card = self.node.directory / "card"
        self.card.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "odgm", self.card], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", str(self.card)], check=True)
        self.links = [stack.enter_context(contextlib.closing(Proxy(node))) for node in site.nodes]
        remote = {"connect": [link.endpoint for link in self.links], "user": name, "password_file": str(site.password)}
        self.node.config["node"]["data_dir"] = str(self.card / "data")
        self.node.config |= {
            "storage": {"log": {"segment_bytes": "4MiB"}},
            "collections": COLLECTIONS,
            "sync": [
                remote | {"collection": "twins", "objects": name},
                remote | {"collection": "settings", "objects": "all:", "direction": "down"},
            ],
            "mirror": [remote | {"collection": it, "objects": name} for it in ("levels", "bags")],
        }
        self.written: dict[str, set[int]] = {"twins": set(), "levels": set()}
        """The numbers whose writes this card has acknowledged."""
        self.former_ids: set[str] = set()
        self._running = stack.enter_context(contextlib.ExitStack())
        self._start()

    def _start(self) -> None:
        self._running.enter_context(self.node)
        until(self.node.is_ready)
        self.grid = self._running.enter_context(odgm.connect(self.node.endpoint, timeout=DEADLINE))

    def reboot(self, *, new_card: bool = False) -> None:
        self._running.close()
        with open(self.node.directory / "earlier logs", "a") as logs:
            logs.write((self.node.directory / "log").read_text())
        if new_card:
            shutil.rmtree(self.card / "data")
            self.written = {name: set() for name in self.written}
        self._start()
