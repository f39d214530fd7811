"""Real nodes, and a proxy that breaks connections. The variable ODGM names the program."""

import contextlib
import json
import math
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from typing import Self

REPOSITORY = Path(__file__).resolve().parents[3]
PACKAGE = REPOSITORY / "node/python"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")).resolve()
PROGRAM = Path(os.environ.get("ODGM", TARGET / "debug/odgm")).resolve()
DEADLINE = 60


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < deadline, "the condition did not hold in time"
        time.sleep(0.02)


_reserved: list[socket.socket] = []


def free_port() -> int:
    """Returns a port that stays reserved for listeners with SO_REUSEADDR, as those of a node are."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    _reserved.append(reservation)
    return int(reservation.getsockname()[1])


def release_ports() -> None:
    while _reserved:
        _reserved.pop().close()


@contextlib.contextmanager
def python(endpoint: str, *arguments: str | Path) -> Iterator["subprocess.Popen[str]"]:
    """Runs a Python program that finds the package and the node."""
    environment = os.environ | {
        "ODGM": str(PROGRAM),
        "ODGM_CONNECT": endpoint,
        "PYTHONPATH": str(PACKAGE / "src"),
    }
    with subprocess.Popen(
        [sys.executable, "-u", *arguments],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


class Node:
    """A node that runs inside a `with` block."""

    def __init__(self, directory: Path, name: str = "odgm-0") -> None:
        self.name, self.directory = name, directory / name
        self.program = PROGRAM
        self.launcher: list[str] = []
        """A command that executes the node, for example on another machine."""
        self.environment: dict[str, str] = {}
        self.port, self._http = free_port(), free_port()
        self.endpoint, self.peer = (
            f"tcp/127.0.0.1:{self.port}",
            f"tcp/127.0.0.1:{free_port()}",
        )
        self.url = f"http://127.0.0.1:{self._http}"
        self.config: dict[str, Any] = {
            "node": {"name": name, "data_dir": str(self.directory / "data")},
            "cluster": {"listen": [self.peer]},
            "zenoh": {"listen": [self.endpoint]},
            "http": {"listen": f"127.0.0.1:{self._http}"},
        }

    def __enter__(self) -> "Self":
        self.directory.mkdir(exist_ok=True)
        (self.directory / "odgm.yaml").write_text(json.dumps(self.config))
        with open(self.directory / "log", "wb") as log:
            command = [*self.launcher, str(self.program), "start", "--config", "odgm.yaml"]
            self._process = subprocess.Popen(
                command, cwd=self.directory, stdout=log, stderr=log, env=os.environ | self.environment
            )
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    @property
    def pid(self) -> int:
        return self._process.pid

    def stop(self) -> int:
        """Stops the node gracefully, and returns its exit code."""
        self._process.terminate()
        return self.wait()

    def wait(self) -> int:
        return self._process.wait(DEADLINE)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        self._process.send_signal(signal.SIGSTOP)
        try:
            # The other threads continue until the one that receives the signal is scheduled.
            until(lambda: os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT | os.WNOHANG))
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def command(self, *arguments: str) -> "subprocess.Popen[str]":
        """Starts the command line against this node, with the contexts in its directory."""
        return subprocess.Popen(
            [PROGRAM, "--connect", self.endpoint, "-o", "json", *arguments],
            env=os.environ | {"ODGM_CONTEXTS": str(self.directory / "contexts.yaml")},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def run(self, *arguments: str, code: int = 0) -> Any:
        """Returns the JSON output of a command, or all text of one that is expected to fail."""
        with self.command(*arguments) as process:
            try:
                output, errors = process.communicate(timeout=DEADLINE)
            finally:
                process.kill()
        assert process.returncode == code, errors
        return output + errors if code else json.loads(output)

    def set_site(self, endpoint: str, **login: str) -> None:
        contexts = {"contexts": {"site": {"connect": [endpoint], **login}}}
        (self.directory / "contexts.yaml").write_text(json.dumps(contexts))

    def http(self, path: str) -> str:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(self.url + path) as response:
            return str(response.read().decode())

    def count(self, metric: str, collection: str) -> int:
        """Returns the sum of the counters of a collection."""
        lines = (line for line in self.http("/metrics").splitlines() if line.startswith(metric + "{"))
        return sum(int(line.split()[-1]) for line in lines if f'collection="{collection}"' in line)

    def is_ready(self) -> bool:
        assert self._process.poll() is None, (self.directory / "log").read_text()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            opener.open(f"{self.url}/readyz", timeout=2).close()
        except OSError:
            return False
        return True


def prepare_cluster(directory: Path, *collections: dict[str, Any]) -> list[Node]:
    """Returns three nodes that form a cluster when they are started."""
    nodes = [Node(directory, f"odgm-{number}") for number in range(3)]
    for node in nodes:
        node.config["cluster"] |= {
            "peers": [other.peer for other in nodes if other is not node],
            "expected_nodes": 3,
            "bootstrap": "odgm-0",
        }
        node.config["collections"] = list(collections)
    return nodes


@contextlib.contextmanager
def running(nodes: list[Node]) -> Iterator[list[Node]]:
    """Starts the nodes, and waits until they are ready."""
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.enter_context(node)
        until(lambda: all(node.is_ready() for node in nodes))
        yield nodes


class Listener(Protocol):
    port: int


class Proxy:
    """Forwards TCP connections to a node."""

    def __init__(self, node: Listener) -> None:
        self._port = node.port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"tcp/127.0.0.1:{self._listener.getsockname()[1]}"
        self._sockets: list[socket.socket] = []
        self._clients: set[socket.socket] = set()
        self._lock = threading.Lock()
        self._is_cut = False
        self._flows = threading.Event()
        self._flows.set()
        self._replies_flow = threading.Event()
        self._replies_flow.set()
        self.next_nodes: list[Listener] = []
        """Where the next connections lead instead, as at a load balancer."""
        self.withholds_replies = False
        self.request_bytes = self.reply_bytes = 0
        self.request_bytes_per_second = self.reply_bytes_per_second = math.inf
        self.lose_reply_with: bytes | None = None
        """Closes the connection once, instead of forwarding data from the node that contains these bytes."""
        self.closes_after_handshake = False
        threading.Thread(target=self._accept, daemon=True).start()

    @contextlib.contextmanager
    def cut(self) -> Iterator[None]:
        self._is_cut = True
        self._disconnect()
        try:
            yield
        finally:
            self._is_cut = False

    @contextlib.contextmanager
    def stalled(self) -> Iterator[None]:
        self._flows.clear()
        try:
            yield
        finally:
            self._flows.set()

    @contextlib.contextmanager
    def stalled_replies(self) -> Iterator[None]:
        self._replies_flow.clear()
        try:
            yield
        finally:
            self._replies_flow.set()

    @property
    def connections(self) -> int:
        """The number of connections that their clients have not closed."""
        return len(self._clients)

    def lead_to(self, node: Listener) -> None:
        """Forwards to another node from now on, as when a name in DNS is moved."""
        self._port = node.port
        self._disconnect()

    def close(self) -> None:
        self._is_cut = True
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._disconnect()

    def _disconnect(self) -> None:
        with self._lock:
            while self._sockets:
                with self._sockets.pop() as connection, contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                with self._lock:
                    node = socket.socket()
                    port = self.next_nodes.pop(0).port if self.next_nodes else self._port
                    if self._is_cut or node.connect_ex(("127.0.0.1", port)):
                        client.close()
                        node.close()
                        continue
                    self._sockets += client, node
                    self._clients.add(client)
                for direction in (client, node, False), (node, client, True):
                    threading.Thread(
                        target=self._copy, args=direction, daemon=True
                    ).start()

    def _copy(self, source: socket.socket, sink: socket.socket, is_reply: bool) -> None:
        reads = 0
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                reads += 1
                self._flows.wait()
                if (
                    is_reply
                    and self.lose_reply_with is not None
                    and self.lose_reply_with in data
                ):
                    self.lose_reply_with = None
                    self._disconnect()
                    return
                if is_reply and self.withholds_replies:
                    continue
                if is_reply:
                    self._replies_flow.wait()
                    self.reply_bytes += len(data)
                    time.sleep(len(data) / self.reply_bytes_per_second)
                else:
                    self.request_bytes += len(data)
                    time.sleep(len(data) / self.request_bytes_per_second)
                sink.sendall(data)
                if is_reply and self.closes_after_handshake and reads >= 2:
                    break
            sink.shutdown(socket.SHUT_WR)
        self._clients.discard(source)
