"""A real node for the tests of an application.

with odgm.testing.temporary_node() as node, odgm.connect(node.endpoint) as grid:
    grid.collection("default").put("greeting", "hello")
"""

import contextlib
import dataclasses
import json
import os
import selectors
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterator, Mapping

from ._errors import Error

__all__ = ["TemporaryNode", "temporary_node"]

# Seconds for a node to stop before it is killed.
_STOP_TIMEOUT = 30.0


@dataclasses.dataclass(frozen=True)
class TemporaryNode:
    """The addresses of a running node."""

    endpoint: str
    """For `odgm.connect`, `--connect` and zenoh, such as `tcp/127.0.0.1:40001`."""
    http: str
    """The console, the metrics and the HTTP interface, such as `http://127.0.0.1:40002`."""


@contextlib.contextmanager
def temporary_node(
    settings: Mapping[str, object] | None = None,
    *,
    config: str | os.PathLike[str] | None = None,
    program: str | os.PathLike[str] | None = None,
    timeout: float = 60.0,
) -> Iterator[TemporaryNode]:
    """Runs `odgm start --temporary` during a `with` block, which begins when the node is ready.

    The node has free ports, and deletes its data when it stops. It also stops if this process is killed.

    Args:
        settings: Configuration keys and their values, such as `{"collections": [{"name": "robots"}]}`.
        config: A configuration file. Its addresses, data directory, peers, replica counts and syncs are not used.
        program: The path of `odgm`. By default, the one of the package `odgm-server`, or else the one on `PATH`.
        timeout: Seconds for the node to become ready.

    Raises:
        odgm.Error: The program is missing, or the node did not become ready. The message has its log.
    """
    command = [program or _installed(), "start", "--temporary", "--until-eof", "--output=json"]
    if config is not None:
        command.append(f"--config={os.fspath(config)}")
    for key, value in (settings or {}).items():
        text = os.fspath(value) if isinstance(value, str | os.PathLike) else json.dumps(value, default=os.fspath)
        command.append(f"--set={key}={text}")
    with tempfile.TemporaryFile() as log:
        try:
            node = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        except OSError as error:
            raise Error(f"failed to run {command[0]}: {error}") from error
        try:
            line = _first_line(node, timeout)
            if line:
                addresses = json.loads(line)
                yield TemporaryNode(addresses["endpoint"], addresses["http"])
                return
        finally:
            _stop(node)
        log.seek(0)
        problem = f"was not ready within {timeout} s" if line is None else f"exited with {node.returncode}"
        lines = map(_unwrapped, log.read().decode(errors="replace").splitlines())
        raise Error("\n".join([f"the temporary node {problem}:", *lines]))


def _unwrapped(line: str) -> str:
    """The program reports its failure as JSON, among the lines of its log."""
    try:
        return str(json.loads(line)["message"])
    except (ValueError, KeyError, TypeError):
        return line


def _installed() -> str:
    # The scripts of a virtual environment are on PATH only while it is activated.
    found = shutil.which("odgm", path=sysconfig.get_path("scripts")) or shutil.which("odgm")
    if found is None:
        raise Error("the program odgm is not on PATH: install it, for example from the wheel odgm-server, or pass `program`")
    return found


def _first_line(node: "subprocess.Popen[bytes]", timeout: float) -> bytes | None:
    """Returns None after the timeout, and an empty line if the node has exited."""
    assert node.stdout is not None
    with selectors.DefaultSelector() as selector:
        selector.register(node.stdout, selectors.EVENT_READ)
        return node.stdout.readline() if selector.select(timeout) else None


def _stop(node: "subprocess.Popen[bytes]") -> None:
    with node:
        # A forked process may keep the input open.
        node.terminate()
        try:
            node.wait(_STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            node.kill()
