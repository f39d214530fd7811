"""What version 0.1.0 of the first release offered is still there: keys, parameters, commands, flags, routes, metrics, configuration.

released.py PROGRAM, run with a Python that has eclipse-zenoh. node/odgm/tests/released/interface holds the questions and
what that version answered. More than it answered is no difference; less, or something else, is. Where it was wrong,
the record has what is right: its lists and counts lacked the objects that have entries and no value. A default that
was raised stands there as it is now: limits.replicas_per_node was 256.
"""
import contextlib
import json
import pathlib
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[3]
RECORD = ROOT / "node/odgm/tests/released/interface"
PROGRAM = pathlib.Path(sys.argv[1]).resolve()
KINDS = {str: "text", int: "number", float: "number", bool: "bool", type(None): "null"}


def recorded(name: str) -> Any:
    return json.loads((RECORD / name).read_text())


def shape(value: Any) -> Any:
    """The kinds of a JSON value's fields; of a list, all that its elements have between them."""
    if isinstance(value, dict):
        return {name: shape(inner) for name, inner in value.items()}
    if isinstance(value, list):
        return [merged([shape(inner) for inner in value])] if value else []
    return KINDS[type(value)]


def merged(shapes: list[Any]) -> Any:
    told = [one for one in shapes if one not in ("null", [])] or shapes
    if not all(isinstance(one, dict) for one in told):
        return told[0]
    return {name: merged([one[name] for one in told if name in one]) for one in told for name in one}


def missing(then: Any, now: Any, at: str) -> Iterator[str]:
    """Where what was then is not there now. What was null or empty then may be filled now."""
    if isinstance(then, dict) and isinstance(now, dict):
        for name, inner in then.items():
            if name in now:
                yield from missing(inner, now[name], f"{at}.{name}")
            else:
                yield f"{at}.{name} is gone"
    elif isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        for number, pair in enumerate(zip(then, now)):
            yield from missing(*pair, f"{at}[{number}]")
    elif then != now and then not in ("null", []):
        yield f"{at}: {json.dumps(then)} became {json.dumps(now)}"


def odgm(*arguments: str | pathlib.Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([PROGRAM, *arguments], check=False, capture_output=True, text=True, timeout=60)


def fetch(url: str) -> tuple[int, str]:
    """Status and text; 0 while nobody listens."""
    try:
        with urllib.request.urlopen(url, timeout=5) as reply:
            return reply.status, reply.read().decode()
    except urllib.error.HTTPError as refused:
        return refused.code, refused.read().decode()
    except OSError:
        return 0, ""


@contextlib.contextmanager
def fresh_node(directory: pathlib.Path) -> Iterator[tuple[str, str]]:
    """Where its clients connect, and its HTTP address. Its data are in `directory`/data, also when it has ended."""
    with contextlib.ExitStack() as ports:
        sockets = [ports.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        clients, cluster, http = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    settings = [f"node.data_dir={directory}/data", f"zenoh.listen=tcp/{clients}", f"cluster.listen=tcp/{cluster}", f"http.listen={http}"]
    with open(directory / "log", "wb") as log:
        node = subprocess.Popen([PROGRAM, "start", *(f"--set={one}" for one in settings)], stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + 60
        while fetch(f"http://{http}/readyz")[0] != 200:
            if node.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"the node is not ready\n{(directory / 'log').read_text()}")
            time.sleep(0.1)
        yield f"tcp/{clients}", f"http://{http}"
    finally:
        node.send_signal(signal.SIGTERM)
        node.wait(timeout=60)


def client(endpoint: str) -> Iterator[str]:
    """Every key form, parameter and operation, by zenoh alone."""
    done = subprocess.run([sys.executable, RECORD / "client.py", endpoint], check=False, capture_output=True, text=True, timeout=300)
    answers = [json.loads(line) for line in done.stdout.splitlines()]
    if done.returncode != 0:
        yield f"client.py ended after {len(answers)} questions: {done.stderr}"
    for then, now in zip(recorded("client.json"), answers):
        if len(then["replies"]) != len(now["replies"]):
            yield f"{then['ask']}: {len(then['replies'])} replies became {json.dumps(now['replies'])}"
        else:
            yield from missing(then, now, then["ask"])


def http(address: str) -> Iterator[str]:
    then = recorded("http.json")
    then["metrics"]["odgm_storage_seconds_total"]["type"] = "counter"  # the release declared it as a gauge by mistake
    now: dict[str, Any] = {"routes": {route: fetch(address + route)[0] for route in then["routes"]}}
    now["status"] = shape(json.loads(fetch(f"{address}/status")[1]))
    checks = re.findall(r"^\[(.)\] (\w+)", fetch(f"{address}/readyz?verbose")[1], re.M)
    now["ready"] = {name: sign == "+" for sign, name in checks}
    text = fetch(f"{address}/metrics")[1]
    now["metrics"] = {name: {"type": kind, "labels": {}} for name, kind in re.findall(r"^# TYPE (\w+) (\w+)$", text, re.M)}
    for name, labels in re.findall(r"^(\w+)\{(.*)\} ", text, re.M):
        family = now["metrics"].get(name) or now["metrics"][re.sub(r"_(bucket|sum|count)$", "", name)]
        family["labels"] |= {label: True for label in re.findall(r'(\w+)="', labels)}
    return missing(then, now, "http")


def printed(code: int, out: str) -> dict[str, Any]:
    """The exit code, and the shape of the first JSON value on standard output."""
    told: dict[str, Any] = {"exit": code}
    with contextlib.suppress(ValueError):
        told["json"] = shape(json.JSONDecoder().raw_decode(out)[0])
    return told


def commands(endpoint: str, directory: pathlib.Path) -> Iterator[str]:
    """Every command as scripts call it: exit code, and the fields of the JSON that it prints."""
    subprocess.run([RECORD / "commands.sh", PROGRAM, endpoint, directory], check=True, timeout=300)
    for name, then in recorded("commands.json").items():
        if name == "doctor":  # of a node that has ended
            continue
        code, out = ((directory / f"{name}.{end}").read_text() for end in ("exit", "out"))
        yield from missing(then, printed(int(code), out), name)


def doctor(directory: pathlib.Path) -> Iterator[str]:
    done = odgm("doctor", "--data", directory / "data", "--json")
    return missing(recorded("commands.json")["doctor"], printed(done.returncode, done.stdout), "doctor")


def configuration() -> Iterator[str]:
    done = odgm("config", "show", "--config", RECORD / "config.yaml", "-o", "json")
    defaults = odgm("config", "show", "-o", "json")
    if done.returncode != 0:
        yield f"config.yaml: {done.stderr}"
    else:
        yield from missing(json.loads(done.stdout), json.loads(defaults.stdout), "defaults")
    for key, values in recorded("choices.json").items():
        for value in values:
            done = odgm("config", "check", "--set", f"{key}={value}")
            if done.returncode != 0:
                yield f"{key}={value}: {done.stderr}"


def usage(text: str) -> set[str]:
    """Subcommands, arguments, and flags with their values, defaults and choices, of a help text."""
    told = {f"command {name}" for name in re.findall(r"^  ([a-z]+)  ", text, re.M)}
    told |= {f"argument {name}" for name in re.findall(r"^  (<\w+>|\[\w+\])", text, re.M)}
    for short, name, value, rest in re.findall(r"^ +(?:-(\w), )?--([\w-]+)( <[^>]+>)?(.*)$", text, re.M):
        told |= {f"--{name}{' with a value' if value else ''}"} | ({f"-{short} for --{name}"} if short else set())
        told |= {f"--{name} {default}" for default in re.findall(r"\[default: [^\]]*\]", rest)}
        told |= {f"--{name} {one}" for choices in re.findall(r"\[possible values: ([^\]]*)\]", rest) for one in choices.split(", ")}
    return told


def helps() -> Iterator[str]:
    for text in (RECORD / "help.txt").read_text().split("$ odgm")[1:]:
        arguments, then = text.split("\n", 1)
        gone = usage(then) - usage(odgm(*arguments.split()).stdout)
        yield from (f"odgm{arguments}: no {one}" for one in sorted(gone))


def differences(directory: pathlib.Path) -> Iterator[str]:
    yield from helps()
    yield from configuration()
    for name in ("client", "commands"):
        (directory / name).mkdir()
    with fresh_node(directory / "client") as (endpoint, address):
        yield from client(endpoint)
        yield from http(address)
    with fresh_node(directory / "commands") as (endpoint, _):
        yield from commands(endpoint, directory / "commands")
    yield from doctor(directory / "commands")


with tempfile.TemporaryDirectory() as temporary:
    found = list(differences(pathlib.Path(temporary)))
print(*found, sep="\n")
sys.exit(f"{len(found)} differences from the released interface" if found else 0)
