"""docs/reference/protocol.md against a real node: its Python runs as one program, its JSON has the fields of the real answers, and
its tables have every refusal, every parameter and every operation.

protocol.py PROGRAM, run with a Python that has eclipse-zenoh.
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
import urllib.request
from collections.abc import Iterator
from typing import Any

import zenoh

ROOT = pathlib.Path(__file__).resolve().parents[3]
PROGRAM = pathlib.Path(sys.argv[1]).resolve()
PAGE = ROOT / "docs/reference/protocol.md"
ENDPOINT = "tcp/127.0.0.1:7447"  # the page's

# What is asked with a parameter or operation that does not exist: the refusal names those that do.
ASKED = [
    "odgm/default/*/a?frob=1",
    "odgm/@ev/default/*/a?frob=1",
    "odgm/@admin/collections?frob=1",
    *(f"odgm/@cmd/default/*/a?op={op};ttl=1s;frob=1" for op in ("put", "touch", "merge", "lock")),
    "odgm/@cmd/default/0?op=claim;ttl=1s;frob=1",
    *(f"odgm/@cmd/default/*/a?op={op};frob=1" for op in ("delete", "increment", "fail")),
    "odgm/@cmd/default/0?op=txn;frob=1",
    "odgm/@cmd/default/*/a?op=frob",
    *(f"odgm/@admin/{path}?op=frob" for path in ("collections", "collections/a", "nodes", "nodes/a", "shards/default/0")),
]


def is_ready(address: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://{address}/readyz", timeout=2) as reply:
            return bool(reply.status == 200)
    except OSError:
        return False


@contextlib.contextmanager
def one_node(directory: pathlib.Path) -> Iterator[str]:
    """A new node on free ports; where its clients connect."""
    with contextlib.ExitStack() as ports:
        sockets = [ports.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        clients, cluster, http = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    settings = [f"zenoh.listen=tcp/{clients}", f"cluster.listen=tcp/{cluster}", f"http.listen={http}"]
    log = directory / "node.log"
    with log.open("wb") as output:
        node = subprocess.Popen([PROGRAM, "start", *(f"--set={one}" for one in settings)], cwd=directory, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + 60
        while not is_ready(http):
            if node.poll() is not None or time.monotonic() > deadline:
                sys.exit("the node is not ready")
            time.sleep(0.1)
        yield f"tcp/{clients}"
    except BaseException:
        sys.stderr.write(log.read_text()[-8000:])
        raise
    finally:
        node.send_signal(signal.SIGTERM)
        node.wait(timeout=60)


def program(page: str, endpoint: str) -> str:
    """The page's Python, each line where it stands in the page, so that an error names that line."""
    lines, is_python = [], False
    for line in page.splitlines():
        is_python = line == "```python" or (is_python and line != "```")
        lines.append(line if is_python and line != "```python" else "")
    text = "\n".join(lines)
    assert text.count(ENDPOINT) == 1, f"the page's Python connects to {ENDPOINT}, once"
    return text.replace(ENDPOINT, endpoint)


def check_refusals(page: str) -> None:
    source = (ROOT / "shard/protocol/src/protocol/refusal.rs").read_text()
    codes = re.findall(r'^    \w+ "([A-Z_]+)" (No|Unknown) (true|false)$', source, re.MULTILINE)
    assert len(codes) >= 18, "the codes of refusal.rs are not found: has their form changed?"
    told = re.findall(r"^\| `([A-Z_]+)` \| .+? \| (\w+) \| (\w+) \| .+ \|$", page, re.MULTILINE)
    wanted = [(code, applied.lower(), retry) for code, applied, retry in codes]
    assert sorted(told) == sorted(wanted), f"the table of refusals differs: {sorted(set(told) ^ set(wanted))}"
    rows = " ".join(re.findall(r"^\| `[A-Z_]+` \| .+$", page, re.MULTILINE))
    folders = ("protocol/src/protocol", "server/src/shard")
    sources = [path.read_text() for folder in folders for path in (ROOT / "shard" / folder).glob("*.rs")]
    facts = {fact for source in sources for fact in re.findall(r'\.with\("(\w+)", ', source)}
    missing = [fact for fact in facts if f"`{fact}`" not in rows]
    assert facts and not missing, f"facts of refusals are missing in their table: {missing}"


def check_names(page: str, session: zenoh.Session) -> None:
    rows = " ".join(line for line in page.splitlines() if line.startswith("| "))
    for selector in ASKED:
        errors = [reply.err for reply in session.get(selector, timeout=10) if reply.err]
        message = json.loads(errors[0].payload.to_bytes())["message"]
        names = re.split(", | or ", re.split("expected (?:one of:? )?", message)[-1])
        missing = [name for name in names if not re.search(rf"`{name}\b", rows)]
        assert names != [message] and not missing, f"{selector}: {missing} missing in the page ({message})"


def differences(told: Any, real: Any, at: str) -> Iterator[str]:
    """Fields that only one of two answers has; of lists the first elements are compared."""
    if isinstance(told, dict) and isinstance(real, dict):
        yield from (f"{at}.{name}" for name in told.keys() ^ real.keys())
        for name in told.keys() & real.keys():
            yield from differences(told[name], real[name], f"{at}.{name}")
    elif isinstance(told, list) and isinstance(real, list):
        if told and real:
            yield from differences(told[0], real[0], f"{at}[0]")
    elif told is not None and real is not None and type(told) is not type(real):
        yield f"{at}: {told!r}, but {real!r}"


def check_answers(page: str, session: zenoh.Session) -> None:
    """A block of JSON says behind its language what it answers."""
    blocks = re.findall(r"^```json([^\n]*)\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
    assert blocks, "the page's JSON is not found"
    for selector, text in blocks:
        replies = list(session.get(selector.strip(), timeout=10, consolidation=zenoh.ConsolidationMode.NONE))
        answer = replies[-1].ok or replies[-1].err
        wrong = list(differences(json.loads(text), json.loads(answer.payload.to_bytes()), selector.strip()))
        assert not wrong, f"the page's JSON differs from the answer: {wrong}"


with tempfile.TemporaryDirectory() as temporary:
    directory = pathlib.Path(temporary)
    text = PAGE.read_text()
    check_refusals(text)
    with one_node(directory) as endpoint:
        script = directory / PAGE.name
        script.write_text(program(text, endpoint))
        done = subprocess.run([sys.executable, script], check=False, stderr=subprocess.PIPE, text=True, timeout=300)
        if done.returncode != 0:
            sys.exit(done.stderr)
        config = zenoh.Config()
        config.insert_json5("mode", '"client"')
        config.insert_json5("connect/endpoints", json.dumps([endpoint]))
        with zenoh.open(config) as session:
            check_names(text, session)
            check_answers(text, session)
print("docs/reference/protocol.md: its Python runs, its JSON is that of the answers, its tables are complete")
