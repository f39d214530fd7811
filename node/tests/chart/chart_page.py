#!/usr/bin/env python3
"""Runs the commands of helm/README.md and of the `helm install` notes as a reader would, but without Kubernetes.

`helm` renders the chart, and the output is validated. `kubectl`, `docker` and `odgm` are stubs: they do what the
next commands need, and reject invalid manifests and names that the chart does not define. Needs `helm` and
`kubernetes-validate` on the path.
"""

import base64
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

import yaml

ROOT = pathlib.Path(__file__).resolve().parents[3]
SECRETS = "applied-secrets"
RELEASE = ("grid", "./helm")


def validate(manifests: str) -> None:
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        file.write(manifests)
        file.flush()
        subprocess.run(["kubernetes-validate", "--strict", "--quiet", "--no-warn", file.name], check=True)


def render(*arguments: str) -> str:
    command = [os.environ["REAL_HELM"], "template", *arguments]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def helm(verb: str, *arguments: str) -> None:
    if verb == "test":
        assert arguments == RELEASE[:1] and "helm.sh/hook: test" in render(*RELEASE), arguments
        return
    assert verb in ("install", "upgrade") and arguments[:2] == RELEASE, (verb, arguments)
    validate(render(*(argument for argument in arguments if argument != "--reset-then-reuse-values")))


def known_names() -> set[str]:
    """The existing objects of the release: the chart's objects, the pods of its StatefulSet and their claims."""
    objects = [one for one in yaml.safe_load_all(render(*RELEASE, "--set=backup.enabled=true,backup.claim=a")) if one]
    # Under `helm template` the names of Jobs end in a hash.
    names = {re.sub(r"-[0-9a-f]{8}$", "", one["metadata"]["name"]) for one in objects}
    names |= {"grid-secret", "grid-passwords", "grid-odgm-access", "grid-odgm-tls"}
    for one in (one for one in objects if one["kind"] == "StatefulSet"):
        pods = {f"{one['metadata']['name']}-{number}" for number in range(one["spec"]["replicas"])}
        names |= pods | {
            f"{claim['metadata']['name']}-{pod}" for claim in one["spec"]["volumeClaimTemplates"] for pod in pods
        }
    return names


def apply(manifests: str) -> None:
    validate(manifests)
    for one in yaml.safe_load_all(manifests):
        if one["kind"] == "Secret" and "secret" in one["data"]:
            with open(SECRETS, "a") as file:
                print(one["data"]["secret"], file=file)


def kubectl(verb: str, *arguments: str) -> None:
    unknown = set(re.findall(r"\b(?:data-)?grid-[\w-]*\w", " ".join(arguments))) - known_names()
    assert not unknown, f"kubectl {verb} {' '.join(arguments)}: the chart has no {unknown}"
    if verb == "create" and arguments[0] != "job":
        assert arguments[:2] == ("secret", "generic"), arguments
        data = {}
        for one in (one for one in arguments if one.startswith("--from-")):
            source, key, *value = one.split("=", 2)
            text = value[0] if value else key  # kubectl names the key after the file
            content = text.encode() if source == "--from-literal" else pathlib.Path(text).read_bytes()
            data[key] = base64.b64encode(content).decode()
        secret = yaml.safe_dump(
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": arguments[2]}, "data": data}
        )
        print(secret) if "--dry-run=client" in arguments else apply(secret)
    elif verb == "apply":
        name = arguments[arguments.index("-f") + 1]
        apply(sys.stdin.read() if name == "-" else pathlib.Path(name).read_text())
    elif verb == "get" and arguments[0] == "secret":
        print(pathlib.Path(SECRETS).read_text().split()[-1], end="")
    elif verb == "patch":
        json.loads(arguments[arguments.index("-p") + 1])


def docker(verb: str, *arguments: str) -> None:
    image = yaml.safe_load((ROOT / "helm/Chart.yaml").read_text())["appVersion"]
    assert (verb, *arguments) == ("build", "-t", f"odgm:{image}", "."), arguments


def notes() -> str:
    """Returns the `helm install` notes. `helm template` omits them, so a chart copy wraps them in an object."""
    with tempfile.TemporaryDirectory() as copied:
        chart = shutil.copytree(ROOT / "helm", pathlib.Path(copied) / "helm")
        shutil.move(chart / "templates/NOTES.txt", chart / "notes")
        (chart / "templates/notes.yaml").write_text('notes: {{ tpl (.Files.Get "notes") . | quote }}\n')
        shown = render("grid", str(chart), "--namespace", "grid", "--show-only", "templates/notes.yaml")
        return str(yaml.safe_load(shown)["notes"])


def check_values(page: str) -> None:
    """Checks that the values mentioned on the page exist in the chart."""
    values = yaml.safe_load((ROOT / "helm/values.yaml").read_text())
    named = [
        name for row in re.findall(r"^\| (`.+?) \|", page, re.MULTILINE) for name in re.findall(r"`([\w.]+)`", row)
    ]
    assert len(named) > 5, named
    for name in named:
        found = values
        for part in name.split("."):
            assert part in found, f"{name} is no value of the chart"
            found = found[part]


def check_secrets(directory: pathlib.Path) -> None:
    """Checks the secrets on the page: one at installation, then both, both in reverse order, and the new one."""
    first, *files = [base64.b64decode(line) for line in (directory / SECRETS).read_text().split()]
    old, new = (b"base64:%s\n" % base64.b64encode(secret) for secret in (first, files[-1]))
    assert files[:-1] == [old + new, new + old] and first != files[-1], files


def main() -> None:
    page = (ROOT / "helm/README.md").read_text()
    check_values(page)
    with tempfile.TemporaryDirectory() as temporary:
        directory = pathlib.Path(temporary)
        (directory / "helm").symlink_to(ROOT / "helm")
        tools = directory / "tools"
        tools.mkdir()
        for tool in ("helm", "kubectl", "docker", "odgm"):
            (tools / tool).write_text(f'#!/bin/sh\nexec "{sys.executable}" "{__file__}" {tool} "$@"\n')
            (tools / tool).chmod(0o755)
        os.environ["REAL_HELM"] = shutil.which("helm") or sys.exit("helm is not on the path")
        os.environ["PATH"] = f"{tools}:{os.environ['PATH']}"
        for name, manifest in re.findall(r"^```yaml\n# (\S+)\n(.*?)^```$", page, re.MULTILINE | re.DOTALL):
            (directory / name).write_text(manifest)
        blocks = re.findall(r"^```sh\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
        told = "\n".join(re.findall(r"^  ((?:kubectl|helm) .+)$", notes(), re.MULTILINE))
        assert len(blocks) > 5 and told.count("\n") > 0, (blocks, told)
        for block in [*blocks, told.replace(" -n grid ", " ")]:
            subprocess.run(
                ["bash", "-euo", "pipefail", "-c", block], cwd=directory, check=True, stdout=subprocess.DEVNULL
            )
        check_secrets(directory)
    print(
        "helm/README.md: its commands run, its manifests are valid, its values are the chart's; and so are those of the notes"
    )


if len(sys.argv) == 1:
    main()
elif sys.argv[1] != "odgm":  # the CLI tests parse the page's odgm commands
    {"helm": helm, "kubectl": kubectl, "docker": docker}[sys.argv[1]](*sys.argv[2:])
