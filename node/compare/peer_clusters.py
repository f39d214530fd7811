"""The configurations of three nodes of odgm, etcd and NATS, open or secured, for `peers.py`."""
import dataclasses
import json
import pathlib
import secrets
import subprocess
from collections.abc import Iterator, Sequence
from typing import Any

# The client and the number of partitions.
ODGM = {"rust": ("odgm", 4), "zenoh": ("zenoh:4", 4), "rust-1": ("odgm", 1),
        "rust-64": ("odgm", 64), "zenoh-64": ("zenoh:64", 64)}
# The sync interval.
NATS = {"nats-synced": "always", "nats": "2m"}
USER = "app"


class Secrets:
    """An authority, a certificate that all nodes share and a password, as files in the directory of the nodes."""

    def __init__(self, directory: pathlib.Path, addresses: Sequence[str]) -> None:
        self.password = secrets.token_hex(12)
        self.environment = {"PEERS_AUTHORITY": str(directory / "ca.pem"), "PEERS_PASSWORD": self.password}
        for name, text in ("password", self.password), ("secret", secrets.token_hex(32)):
            (directory / name).touch(0o600)
            (directory / name).write_text(text)
        new = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        names = ",".join(f"IP:{address}" for address in sorted(set(addresses)))
        signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE",
                  "-addext", f"subjectAltName={names}"]
        for name, options in ("ca", []), ("node", signed):
            files = ["-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
            subprocess.run([*new, *files, *options], cwd=directory, check=True, capture_output=True)


@dataclasses.dataclass
class Cluster:
    system: str
    program: str
    endpoints: list[list[str]]
    """For each node, HOST:PORT for clients, for peers and for HTTP."""
    directory: pathlib.Path
    secrets: Secrets | None

    @property
    def client(self) -> str:
        """The name of the client in the load program."""
        return ODGM[self.system][0] if self.system in ODGM else "nats" if self.system in NATS else "etcd"

    @property
    def health_path(self) -> str:
        return {"nats": "healthz", "etcd": "health"}.get(self.client, "readyz")

    def commands(self) -> Iterator[list[str]]:
        """Returns the command of each node, which must run in the directory."""
        command = {"nats": self._nats, "etcd": self._etcd}.get(self.client, self._odgm)
        return map(command, range(len(self.endpoints)))

    def require_logins(self) -> None:
        """Adds the users of a running etcd. The other systems have theirs in the configuration."""
        if not self.secrets or self.client != "etcd":
            return
        etcdctl = ["etcdctl", "--cacert", "ca.pem", "--endpoints", f"https://{self.endpoints[0][0]}"]
        for step in (
            f"user add root:{self.secrets.password}",
            f"user add {USER}:{self.secrets.password}",
            f"role add {USER}",
            f"role grant-permission {USER} readwrite a z",
            f"user grant-role {USER} {USER}",
            "auth enable",
        ):
            subprocess.run([*etcdctl, *step.split()], cwd=self.directory, check=True, capture_output=True)

    def _odgm(self, node: int) -> list[str]:
        client, peer, http = self.endpoints[node]
        config: dict[str, Any] = {
            "node": {"name": f"odgm-{node}", "data_dir": f"disk-{node}/data"},
            "cluster": {"listen": [f"tcp/{peer}"], "peers": [f"tcp/{it[1]}" for it in self.endpoints],
                        "expected_nodes": 3, "bootstrap": "odgm-0"},
            "zenoh": {"listen": [f"tcp/{client}"]},
            "http": {"listen": http},
            "collections": [{"name": "default", "partitions": ODGM[self.system][1], "replicas": 3}],
        }
        if self.secrets:
            tls = {"root_ca_certificate": "ca.pem", "listen_certificate": "node.pem", "listen_private_key": "node.key"}
            config["zenoh"] = {"listen": [f"tls/{client}"], "config": {"transport": {"link": {"tls": tls}}}}
            # The secret also encrypts the connections between the nodes.
            config["cluster"]["secret_file"] = "secret"
            config["access"] = {"users": {USER: {"password_file": "password", "roles": ["writer"]}}}
        (self.directory / f"{node}.yaml").write_text(json.dumps(config))
        return [self.program, "start", "--config", f"{node}.yaml"]

    def _etcd(self, node: int) -> list[str]:
        scheme = "https" if self.secrets else "http"
        client, peer, _ = (f"{scheme}://{it}" for it in self.endpoints[node])
        members = ",".join(f"etcd-{number}={scheme}://{it[1]}" for number, it in enumerate(self.endpoints))
        tls = ["--cert-file", "node.pem", "--key-file", "node.key", "--peer-cert-file", "node.pem",
               "--peer-key-file", "node.key", "--peer-trusted-ca-file", "ca.pem", "--bcrypt-cost", "4"]
        # With a separate listener for HTTP, etcd serves gRPC over TLS with its quicker server.
        return ["etcd", "--name", f"etcd-{node}", "--initial-cluster", members, "--listen-client-urls", client,
                "--advertise-client-urls", client, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                "--listen-client-http-urls", f"unix://http-{node}:0", "--data-dir", f"disk-{node}/data",
                "--listen-metrics-urls", f"http://{self.endpoints[node][2]}", *(tls if self.secrets else [])]

    def _nats(self, node: int) -> list[str]:
        client, peer, http = self.endpoints[node]
        config: dict[str, Any] = {
            "server_name": f"nats-{node}",
            "listen": client,
            "http": http,
            "jetstream": {"store_dir": f"disk-{node}/data", "sync_interval": NATS[self.system]},
            "cluster": {"name": "bench", "listen": peer, "routes": [f"nats://{it[1]}" for it in self.endpoints]},
        }
        if self.secrets:
            config["tls"] = {"cert_file": "node.pem", "key_file": "node.key", "ca_file": "ca.pem"}
            config["cluster"]["tls"] = config["tls"]
            user = {"user": USER, "password": self.secrets.password}
            config["authorization"] = {"users": [user | {"permissions": {"publish": ["$KV.bench.>", "$JS.>"]}}]}
        (self.directory / f"{node}.conf").write_text(json.dumps(config))
        return ["nats-server", "--config", f"{node}.conf"]
