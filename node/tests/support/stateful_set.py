"""Runs the chart's pods as Docker containers, each with its own name, address and volume.

The user, limits, environment, files and arguments come from `helm template`. The image is the last stage of the
Dockerfile. No registry is needed: the program's libraries stand in for the base image.
"""

import pathlib
import re
import shutil
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
import uuid
from typing import Any

import yaml

ROOT = pathlib.Path(__file__).resolve().parents[3]
NAME = "grid-odgm"
# How long a pod may take to become ready.
READY_TIMEOUT = 120.0


def run(*command: str, given: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=given, capture_output=True, text=True, timeout=600, check=False)


def done(*command: str, given: str = "") -> str:
    result = run(*command, given=given)
    assert result.returncode == 0, f"{' '.join(command)}: {result.stdout}{result.stderr}"
    return result.stdout


def has_engine() -> bool:
    return shutil.which("docker") is not None and run("docker", "version").returncode == 0


def build_image(program: pathlib.Path, tag: str) -> None:
    stages = re.split(r"^FROM .*\n", (ROOT / "Dockerfile").read_text(), flags=re.MULTILINE)
    with tempfile.TemporaryDirectory() as directory:
        context = pathlib.Path(directory)
        built = context / "build/odgm/target/dist/odgm"
        built.parent.mkdir(parents=True)
        (context / "build/data").mkdir()
        done("strip", "--strip-debug", "-o", str(built), str(program))
        for library in re.findall(r"(/\S+) \(0x", done("ldd", str(program))):
            copy = context / "base" / library.lstrip("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, copy)
        stage = f"FROM scratch AS build\nCOPY build /\nFROM scratch\nCOPY base /\n{stages[-1]}"
        (context / "Dockerfile").write_text(stage)
        done("docker", "build", "--tag", tag, directory)


def render(*values: str) -> dict[str, list[dict[str, Any]]]:
    """Returns the chart's objects by kind."""
    settings = [argument for value in values for argument in ("--set", value)]
    rendered = done("helm", "template", "grid", str(ROOT / "helm"), "--namespace", "grid", *settings)
    objects: dict[str, list[dict[str, Any]]] = {}
    for one in filter(None, yaml.safe_load_all(rendered)):
        objects.setdefault(one["kind"], []).append(one)
    return objects


class StatefulSet:
    """Starts, stops and replaces pods on request, as Kubernetes does."""

    def __init__(self, image: str, *values: str) -> None:
        self.image = image
        self.id = f"odgm-test-{uuid.uuid4().hex[:8]}"
        self.files = pathlib.Path(tempfile.mkdtemp())
        self.files.chmod(0o755)
        self.configure(*values)
        done("docker", "network", "create", self.id)

    def configure(self, *values: str) -> None:
        """Renders the chart for the pods that start from now on."""
        objects = render(*values)
        self.template = objects["StatefulSet"][0]["spec"]["template"]
        self.facts = objects["ConfigMap"][0]["data"]
        self.jobs = {job["spec"]["template"]["spec"]["containers"][0]["name"]: job for job in objects["Job"]}

    def start(self, ordinal: int) -> None:
        pod = f"{NAME}-{ordinal}"
        volume = f"{self.container(ordinal)}:/var/lib/odgm"
        about = {"metadata.name": pod, "metadata.uid": str(uuid.uuid4())}
        names = [f"{pod}.{NAME}-nodes.grid.svc.cluster.local", NAME]
        options = [option for name in names for option in ("--network-alias", name)]
        options += ["--volume", volume, "--hostname", pod]
        options += ["--detach", "--restart", "always", "--name", self.container(ordinal)]
        started = self.run_pod(self.template, about, *options)
        assert started.returncode == 0, started.stderr

    def run_job(self, job: dict[str, Any]) -> subprocess.CompletedProcess[str]:
        """Runs the containers of a Job sequentially, stopping at the first failure."""
        spec = job["spec"]["template"]["spec"]
        for container in [*spec.get("initContainers", []), *spec["containers"]]:
            alone = {**job["spec"]["template"], "spec": {**spec, "containers": [container]}}
            result = self.run_pod(alone, {}, "--rm")
            if result.returncode != 0:
                break
        return result

    def run_pod(self, pod: dict[str, Any], about: dict[str, str], *options: str) -> subprocess.CompletedProcess[str]:
        """Runs the single container of a pod. `about` holds its downward API fields."""
        [container] = pod["spec"]["containers"]
        user, limits = pod["spec"]["securityContext"], container["securityContext"]
        assert limits["readOnlyRootFilesystem"] and not limits["allowPrivilegeEscalation"]
        command = ["docker", "run", "--network", self.id, "--read-only", "--tmpfs", "/tmp", "--cap-drop", "ALL"]
        command += ["--security-opt", "no-new-privileges", "--user", f"{user['runAsUser']}:{user['runAsGroup']}"]
        command += ["--memory", container["resources"]["limits"]["memory"].removesuffix("i")]
        if config := pod["metadata"].get("annotations", {}).get("odgm-config"):
            files = self.files / uuid.uuid4().hex
            files.mkdir()
            (files / "odgm.yaml").write_text(config)
            command += ["--volume", f"{files}:/etc/odgm:ro"]
        secrets = {
            one["name"]: one["secret"]["secretName"] for one in pod["spec"].get("volumes", []) if "secret" in one
        }
        for mount in container.get("volumeMounts", []):
            if secret := secrets.get(mount["name"]):
                command += ["--volume", f"{self.secret_files(secret)}:{mount['mountPath']}:ro"]
        known: dict[str, str] = {}
        for entry in container.get("env", []):
            value = self.value(entry, about)
            known[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda name: known[name[1]], value)
            command += ["--env", f"{entry['name']}={known[entry['name']]}"]
        return run(*command, *options, self.image, *map(str, container["args"]))

    def secret_files(self, name: str) -> pathlib.Path:
        """Stands in for the Job that creates the Secrets, which needs the Kubernetes API."""
        files = self.files / name
        if files.exists():
            return files
        files.mkdir()
        if name == f"{NAME}-access":
            for key in ("admin", "cluster-secret"):
                (files / key).write_text(uuid.uuid4().hex)
            return files
        arguments = self.jobs["secrets"]["spec"]["template"]["spec"]["containers"][0]["args"]
        names = ",".join(argument.replace("--tls-name=", "DNS:") for argument in arguments if "=" in argument)
        request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={NAME}"]
        request += ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"]
        done(*request, "-keyout", str(files / "tls.key"), "-out", str(files / "tls.crt"))
        shutil.copy(files / "tls.crt", files / "ca.crt")
        (files / "tls.key").chmod(0o644)
        return files

    def value(self, entry: dict[str, Any], about: dict[str, str]) -> str:
        match entry:
            case {"value": value}:
                return str(value)
            case {"valueFrom": {"configMapKeyRef": {"key": key}}}:
                return str(self.facts[key])
            case _:
                return about.get(entry["valueFrom"]["fieldRef"]["fieldPath"], "")

    def container(self, ordinal: int) -> str:
        return f"{self.id}-{ordinal}"

    def delete(self, *ordinals: int, kill: bool = False, removed: bool = False) -> None:
        """Stops these pods concurrently and keeps their volumes. A removed node may have exited with status 1."""
        containers = [self.container(ordinal) for ordinal in ordinals]
        done("docker", *(["kill"] if kill else ["stop", "--time", "60"]), *containers)
        codes = done("docker", "inspect", "--format", "{{.State.ExitCode}}", *containers).split()
        allowed = {"137"} if kill else {"0", "1"} if removed else {"0"}
        assert set(codes) <= allowed, f"exit codes {codes}"
        done("docker", "rm", *containers)

    def drop_volume(self, ordinal: int) -> None:
        done("docker", "volume", "rm", self.container(ordinal))

    def replace(self, *ordinals: int, kill: bool = False) -> None:
        """Deletes pods, and waits until new ones are ready in their place."""
        self.delete(*ordinals, kill=kill)
        for ordinal in ordinals:
            self.start(ordinal)
        self.await_ready(*ordinals)

    def address(self, ordinal: int) -> str:
        address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        return run("docker", "inspect", "--format", address, self.container(ordinal)).stdout.strip()

    def is_ready(self, ordinal: int) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self.address(ordinal)}:8090/readyz", timeout=2) as reply:
                return bool(reply.status == 200)
        except (urllib.error.URLError, OSError, ValueError):
            return False

    def await_ready(self, *ordinals: int) -> None:
        end = time.monotonic() + READY_TIMEOUT
        for ordinal in ordinals:
            while not self.is_ready(ordinal):
                if time.monotonic() > end:
                    log = run("docker", "logs", "--tail", "50", self.container(ordinal))
                    raise AssertionError(f"{NAME}-{ordinal} is not ready after {READY_TIMEOUT:.0f} s\n{log.stderr}")
                time.sleep(0.1)

    def odgm(self, ordinal: int, *arguments: str, given: str = "") -> str:
        """Runs the program in a pod, as `kubectl exec -i` does, and returns its output."""
        command = ["docker", "exec", "--interactive", self.container(ordinal), "/usr/local/bin/odgm"]
        return done(*command, *arguments, given=given)

    def close(self) -> None:
        """Removes all resources of these pods."""
        for thing, listed in (("container", ["ls", "--all"]), ("volume", ["ls"])):
            names = done("docker", thing, *listed, "--quiet", "--filter", f"name={self.id}").split()
            if names:
                run("docker", thing, "rm", "--force", *names)
        run("docker", "network", "rm", self.id)
        shutil.rmtree(self.files)
