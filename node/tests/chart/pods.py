#!/usr/bin/env python3
"""Tests the chart on Kubernetes under a write load: no acknowledged write may be lost, and no partition left unserved.

pods.py [plain] [access]: the releases to test; both by default. Each gets its own namespace, deleted afterwards.

ODGM_TEST_CONTEXT          a kubectl context; without it, the test is skipped
ODGM_TEST_IMAGE            an image that the cluster can pull; odgm:0.5.0 by default
ODGM_TEST_PREVIOUS_CHART   the directory of the previous chart, and
ODGM_TEST_PREVIOUS_IMAGE   its image: if both are set, an upgrade from them is also tested
ODGM_TEST_STEPS            which of helm, growth, manifests, disaster and previous to run; all by default

Needs `helm` and `kubectl` on the path, and `odgm` to test `kubectl port-forward`.
"""

import base64
import itertools
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any

CHART = str(pathlib.Path(__file__).resolve().parents[3] / "helm")
CONTEXT = os.environ.get("ODGM_TEST_CONTEXT", "")
IMAGE = os.environ.get("ODGM_TEST_IMAGE", "odgm:0.5.0")
PREVIOUS_CHART = os.environ.get("ODGM_TEST_PREVIOUS_CHART", "")
PREVIOUS_IMAGE = os.environ.get("ODGM_TEST_PREVIOUS_IMAGE", "")
STEPS = os.environ.get("ODGM_TEST_STEPS", "helm growth manifests disaster previous").split()
NODES = "app.kubernetes.io/name=odgm,statefulset.kubernetes.io/pod-name"
# Seconds after which a retried write counts as failed.
WRITE_TIMEOUT = 60.0


def run(*command: str, given: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=given, capture_output=True, text=True, timeout=600, check=False)


def done(*command: str, given: str = "") -> str:
    result = run(*command, given=given)
    assert result.returncode == 0, f"{' '.join(command)}: {result.stdout}{result.stderr}"
    return result.stdout


def wait_for(what: str, holds: Callable[[], object], seconds: float = 300.0) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"after {seconds:.0f} s still not: {what}"
        time.sleep(1)


def settings(*values: str) -> list[str]:
    return [argument for value in values for argument in ("--set", value)]


def image(name: str) -> str:
    repository, _, tag = name.rpartition(":")
    return f"image.repository={repository},image.tag={tag}"


class Release:
    """The release `grid` in its own namespace, and all writes made to it."""

    def __init__(self, access: bool) -> None:
        self.access = access
        self.namespace = f"odgm-test-{uuid.uuid4().hex[:8]}"
        self.values = [f"access.enabled={str(access).lower()}", "resources.requests.cpu=50m"]
        self.written: set[str] = set()
        done("kubectl", "--context", CONTEXT, "create", "namespace", self.namespace)

    def kubectl(self, *arguments: str) -> tuple[str, ...]:
        return ("kubectl", "--context", CONTEXT, "--namespace", self.namespace, *arguments)

    def helm(self, *arguments: str) -> tuple[str, ...]:
        return ("helm", "--kube-context", CONTEXT, "--namespace", self.namespace, *arguments)

    def odgm(self, *arguments: str) -> Any:
        return json.loads(done(*self.kubectl("exec", "grid-odgm-0", "--", "odgm", "-o", "json", *arguments)))

    def install(self, chart: str = CHART, name: str = IMAGE) -> None:
        done(*self.helm("install", "grid", chart, "--wait", *settings(image(name), *self.values)))

    def upgrade(self, *values: str) -> tuple[str, ...]:
        return self.helm("upgrade", "grid", CHART, "--wait", *settings(image(IMAGE), *self.values, *values))

    def apply(self, *values: str) -> None:
        command = ["helm", "template", "grid", CHART, "--namespace", self.namespace, "--skip-tests"]
        rendered = done(*command, *settings(image(IMAGE), *self.values, *values))
        done(*self.kubectl("apply", "-f", "-"), given=rendered)

    def pods(self) -> dict[str, bool]:
        """Maps the uid of each pod of the StatefulSet to whether the pod is ready and not terminating."""
        listed = json.loads(done(*self.kubectl("get", "pods", "-l", NODES, "-o", "json")))["items"]
        return {
            pod["metadata"]["uid"]: "deletionTimestamp" not in pod["metadata"]
            and any(one["type"] == "Ready" and one["status"] == "True" for one in pod["status"].get("conditions", []))
            for pod in listed
        }

    def await_pods(self, count: int) -> None:
        wait_for(f"{count} pods are ready", lambda: list(self.pods().values()) == [True] * count)

    def secret(self, name: str, key: str) -> bytes:
        found = json.loads(done(*self.kubectl("get", "secret", f"grid-odgm-{name}", "-o", "json")))
        return base64.b64decode(found["data"][key])

    def start_client(self, protocol: str) -> None:
        """A long-running pod for `kubectl exec`: a node without peers, since the image has no other program."""
        container: dict[str, Any] = {"name": "client", "image": IMAGE, "args": ["start"], "workingDir": "/tmp"}
        volumes: list[dict[str, Any]] = [{"name": "tmp", "emptyDir": {}}]
        environment = {"ODGM_CONNECT": f"{protocol}/grid-odgm:7447"}
        if self.access:
            volumes += [{"name": name, "secret": {"secretName": f"grid-odgm-{name}"}} for name in ("access", "tls")]
            environment |= {"ODGM_USER": "admin", "ODGM_PASSWORD_FILE": "/access/admin", "ODGM_CACERT": "/tls/ca.crt"}
        container["env"] = [{"name": name, "value": value} for name, value in environment.items()]
        container["volumeMounts"] = [{"name": one["name"], "mountPath": f"/{one['name']}"} for one in volumes]
        spec = {"containers": [container], "volumes": volumes, "enableServiceLinks": False}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": spec}
        done(*self.kubectl("apply", "-f", "-"), given=json.dumps(pod))
        done(*self.kubectl("wait", "--for=condition=Ready", "pod/client", "--timeout=2m"))

    def check(self, title: str, count: int) -> None:
        """Checks that the members match the pods, each partition is served by three replicas, no write is lost."""
        self.await_pods(count)

        def is_settled() -> bool:
            status = self.odgm("cluster", "status")
            nodes = {node["name"]: node["state"] for node in status["nodes"]}
            shards = [shard for collection in status["collections"] for shard in collection["shards"]]
            is_served = all(shard["serving"] and len(shard["replicas"]) == 3 for shard in shards)
            return is_served and nodes == {f"grid-odgm-{pod}": "present" for pod in range(count)}

        wait_for(f"{title}: the cluster has {count} nodes, and serves every partition", is_settled, 120)
        missing = self.written - set(done(*self.kubectl("exec", "client", "--", "odgm", "list", "default")).split())
        assert not missing, f"{title}: {len(missing)} of {len(self.written)} acknowledged writes are missing"

    def under_writes(self, title: str, count: int, step: Callable[[], object]) -> None:
        """Runs a step that ends with `count` pods, while a client writes through the Service."""
        writer, begun = Writer(self), time.monotonic()
        writer.start()
        step()
        self.await_pods(count)
        took = time.monotonic() - begun
        writer.stop.set()
        writer.join()
        assert not writer.failed, f"{title}: {writer.failed}"
        self.written.update(writer.acknowledged)
        self.check(title, count)
        writes = f"{len(writer.acknowledged)} writes, the longest took {writer.longest:.1f} s"
        print(f"{'access' if self.access else 'plain'}, {title}: {took:.0f} s, {writes}", flush=True)


class Writer(threading.Thread):
    """Puts objects sequentially, each over a new connection, and records which were acknowledged."""

    def __init__(self, release: Release) -> None:
        super().__init__(daemon=True)
        self.put = release.kubectl("exec", "client", "--", "odgm", "--timeout", "1s", "put")
        self.stop = threading.Event()
        self.acknowledged: list[str] = []
        self.longest = 0.0
        self.failed = ""

    def run(self) -> None:
        own = uuid.uuid4().hex[:8]
        for number in itertools.count():
            key, begun = f"default/{own}-{number}", time.monotonic()
            while (result := run(*self.put, key, "x")).returncode != 0:
                if time.monotonic() - begun > WRITE_TIMEOUT:
                    self.failed = f"{key} was not acknowledged in {WRITE_TIMEOUT:.0f} s: {result.stderr}"
                    return
            self.acknowledged.append(key)
            self.longest = max(self.longest, time.monotonic() - begun)
            if self.stop.wait(0.2):
                return


def refuse(release: Release, command: tuple[str, ...], job: str, reason: str) -> None:
    before = release.pods()
    assert run(*command).returncode != 0, f"not refused: {' '.join(command)}"
    assert reason in (log := done(*release.kubectl("logs", f"job/grid-odgm-{job}"))), log
    assert release.pods() == before, f"a refused change reached a pod: {' '.join(command)}"


def refuse_unsafe_changes(release: Release) -> None:
    refuse(release, release.upgrade("replicaCount=1"), "prepare", "cannot scale down")
    refuse(release, release.upgrade(f"access.enabled={str(not release.access).lower()}"), "prepare", "access.enabled")
    refuse(release, release.upgrade("config.raft.heartbeat=99h"), "config-check", "raft.heartbeat")
    done(*release.upgrade())
    refuse(release, release.helm("rollback", "grid", "--wait"), "config-check", "raft.heartbeat")
    # Helm leaves a refused rollback pending, and refuses upgrades until another rollback succeeds.
    done(*release.helm("rollback", "grid", "1", "--wait"))


def scale_below_the_replicas_and_back(release: Release) -> None:
    done(*release.kubectl("scale", "statefulset", "grid-odgm", "--replicas=1"))
    wait_for("the pod says why it stays", lambda: "keeps serving" in done(*release.kubectl("logs", "grid-odgm-2")))
    done(*release.kubectl("scale", "statefulset", "grid-odgm", "--replicas=3"))


def back_up_through_a_forwarded_port(release: Release) -> None:
    if not shutil.which("odgm"):
        print("odgm is not on the path: kubectl port-forward was not tried")
        return
    command = release.kubectl("port-forward", "service/grid-odgm", ":7447")
    with tempfile.TemporaryDirectory() as files, subprocess.Popen(command, stdout=subprocess.PIPE) as forwarder:
        try:
            assert forwarder.stdout
            port = re.findall(r":(\d+) ->", forwarder.stdout.readline().decode())[0]
            login = [f"--connect={'tls' if release.access else 'tcp'}/localhost:{port}"]
            if release.access:
                pathlib.Path(files, "password").write_bytes(release.secret("access", "admin"))
                pathlib.Path(files, "ca.crt").write_bytes(release.secret("tls", "ca.crt"))
                login += ["--user=admin", f"--password-file={files}/password", f"--cacert={files}/ca.crt"]
            done("odgm", *login, "backup", f"{files}/backup")
        finally:
            forwarder.terminate()


def add_a_name(release: Release) -> None:
    authority, certificate = release.secret("tls", "ca.crt"), release.secret("tls", "tls.crt")
    done(*release.upgrade("access.tls.names={grid.example}"))
    assert release.secret("tls", "ca.crt") == authority and release.secret("tls", "tls.crt") != certificate


def test_helm(release: Release) -> None:
    release.install()
    done(*release.helm("test", "grid"))
    release.start_client("tls" if release.access else "tcp")
    release.under_writes("a backup", 3, lambda: back_up_through_a_forwarded_port(release))
    release.under_writes("refused changes", 3, lambda: refuse_unsafe_changes(release))
    release.under_writes("kubectl scale to 1 and back", 3, lambda: scale_below_the_replicas_and_back(release))
    release.under_writes("upgrade to 5", 5, lambda: done(*release.upgrade("replicaCount=5")))
    release.under_writes("upgrade to 3", 3, lambda: done(*release.upgrade("replicaCount=3")))
    release.under_writes("rollback to 5", 5, lambda: done(*release.helm("rollback", "grid", "--wait")))
    release.under_writes("rollback to 3", 3, lambda: done(*release.helm("rollback", "grid", "--wait")))
    if release.access:
        release.under_writes("a name added", 3, lambda: add_a_name(release))
    release.under_writes("all pods deleted", 3, lambda: done(*release.kubectl("delete", "pods", "-l", NODES)))
    done(*release.helm("uninstall", "grid", "--wait"))
    release.await_pods(0)
    release.install()
    release.under_writes("installed again on the claims", 3, lambda: None)


def edit_the_collection(release: Release) -> None:
    fields = "name=default", "partitions=4", "indexes[0].name=level", "indexes[0].path=/level", "limits.objects=99999"
    done(*release.upgrade(*(f"config.collections[0].{field}" for field in fields)))

    def is_applied() -> bool:
        description = release.odgm("collection", "describe", "default")
        return bool(description.get("indexes")) and description.get("limits", {}).get("objects") == 99999

    wait_for("the index and the quota are applied", is_applied)


def serve_without_the_first_pod(release: Release) -> None:
    """Without its StatefulSet, the pod does not return."""
    done(*release.kubectl("delete", "statefulset", "grid-odgm", "--cascade=orphan"))
    done(*release.kubectl("delete", "pod", "grid-odgm-0", "--now"))
    client = release.kubectl("exec", "client", "--", "odgm", "--timeout=30s")
    assert release.written <= set(done(*client, "list", "default").split())
    for number in range(20):
        done(*client, "put", f"default/later-{number}", "x")
    print(f"without the first pod: all {len(release.written)} writes were read", flush=True)


def test_growth(release: Release) -> None:
    done(*release.upgrade("replicaCount=1"), "--install")
    release.start_client("tls" if release.access else "tcp")
    release.under_writes("upgrade from 1 to 3", 3, lambda: done(*release.upgrade()))
    release.under_writes("an index and a quota", 3, lambda: edit_the_collection(release))
    serve_without_the_first_pod(release)


def test_manifests(release: Release) -> None:
    release.apply()
    release.await_pods(3)
    release.start_client("tls" if release.access else "tcp")
    release.under_writes("manifests with 5", 5, lambda: release.apply("replicaCount=5"))
    release.under_writes("manifests with 3", 3, lambda: release.apply("replicaCount=3"))


def follow_the_page(release: Release, section: str, containing: str = "") -> None:
    """Runs the shell blocks of a section of the chart's page that contain a text, in the release's namespace."""
    page = pathlib.Path(CHART, "README.md").read_text().replace("registry.example/odgm:0.5.0", IMAGE)
    text = page.split(f"\n## {section}\n")[1].split("\n## ")[0]
    functions = f"""kubectl() {{ command {" ".join(release.kubectl())} "$@"; }}
                    helm() {{ command {" ".join(release.helm())} "$@"; }}"""
    blocks = [block for block in re.findall(r"^```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL) if containing in block]
    assert blocks, f"{section} has no commands with {containing!r}"
    with tempfile.TemporaryDirectory() as directory:
        pathlib.Path(directory, "helm").symlink_to(CHART)
        for name, manifest in re.findall(r"^```yaml\n# (\S+)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
            pathlib.Path(directory, name).write_text(manifest)
        for block in blocks:
            done("bash", "-euo", "pipefail", "-c", f"cd {directory}\n{functions}\n{block}")


def test_disaster(release: Release) -> None:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": spec}
    done(*release.kubectl("apply", "-f", "-"), given=json.dumps(claim))
    release.values += ["backup.enabled=true", "backup.claim=backups", "backup.suspend=true"]
    release.install()
    release.start_client("tls" if release.access else "tcp")
    release.under_writes("writes before the backup", 3, lambda: time.sleep(5))
    done(*release.kubectl("create", "job", "first-backup", "--from=cronjob/grid-odgm-backup"))
    done(*release.kubectl("wait", "job/first-backup", "--for=condition=complete", "--timeout=3m"))

    follow_the_page(release, "Most volumes are lost")
    release.check("recovered from one volume", 3)

    done(*release.helm("uninstall", "grid", "--wait"))
    release.await_pods(0)
    done(*release.kubectl("delete", "pod/client", *(f"pvc/data-grid-odgm-{pod}" for pod in range(3))))
    release.install()
    release.start_client("tls" if release.access else "tcp")
    follow_the_page(release, "Backups", containing="cronjob/grid-odgm-restore")
    release.under_writes("restored into a new release", 3, lambda: None)


def test_previous(release: Release) -> None:
    release.install(PREVIOUS_CHART, PREVIOUS_IMAGE)
    release.start_client("quic" if release.access else "tcp")
    release.under_writes("upgrade from the previous chart", 3, lambda: done(*release.upgrade()))
    done(*release.helm("test", "grid"))


def main() -> None:
    if not CONTEXT:
        print("ODGM_TEST_CONTEXT is not set: the chart was not tried on a cluster")
        return
    tests = {"helm": test_helm, "growth": test_growth, "manifests": test_manifests, "disaster": test_disaster}
    if PREVIOUS_CHART and PREVIOUS_IMAGE:
        tests["previous"] = test_previous
    for kind, step in itertools.product(sys.argv[1:] or ["plain", "access"], [one for one in STEPS if one in tests]):
        release = Release(kind == "access")
        try:
            tests[step](release)
        except AssertionError:
            print(run(*release.kubectl("get", "pods,jobs,services")).stdout)
            print(run(*release.kubectl("logs", "-l", "app.kubernetes.io/instance=grid", "--prefix", "--tail=15")).stdout)
            raise
        finally:
            run("kubectl", "--context", CONTEXT, "delete", "namespace", release.namespace, "--wait=false")


main()
