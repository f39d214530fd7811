"""Runs the chart's pods as containers under a write load, and checks that no acknowledged write is lost."""

import contextlib
import itertools
import json
import threading
import time
import uuid
from collections.abc import Callable, Iterator

import pytest
import zenoh
from nodes import PROGRAM
from prerequisites import require
from stateful_set import NAME, StatefulSet, build_image, has_engine, run

WRITERS = 4
PAUSE_SECONDS = 0.05
# How long a client retries a write. Nodes remember its request id slightly longer.
WRITE_TIMEOUT = 45.0
pytestmark = pytest.mark.needs("helm", "openssl", "strip")


class Client:
    """Connects to one ready pod, as through the chart's service, and fails over if that pod does not reply."""

    def __init__(self, pods: StatefulSet) -> None:
        self.pods = pods
        self.sessions: dict[str, zenoh.Session] = {}
        self.open = contextlib.ExitStack()
        self.pod = 0
        self.address = pods.address(self.pod)

    def session(self) -> zenoh.Session | None:
        address = self.address
        if address and address not in self.sessions:
            config = zenoh.Config()
            config.insert_json5("mode", '"client"')
            config.insert_json5("connect/endpoints", json.dumps([f"tcp/{address}:7447"]))
            config.insert_json5("connect/timeout_ms", "1000")
            config.insert_json5("scouting/multicast/enabled", "false")
            try:
                self.sessions[address] = self.open.enter_context(zenoh.open(config))
            except zenoh.ZError:
                return None
        return self.sessions.get(address)

    def put(self, name: str) -> None:
        """Returns when the write is acknowledged."""
        selector, begun = f"odgm/@cmd/default/*/{name}?op=put;rid={uuid.uuid4().hex}", time.monotonic()
        while time.monotonic() - begun < WRITE_TIMEOUT:
            session = self.session()
            if session and any(reply.ok for reply in session.get(selector, payload="x", timeout=1.0)):
                return
            time.sleep(0.05)
            self.pod = next((pod for pod in [*range(self.pod + 1, 5), *range(5)] if self.pods.is_ready(pod)), 0)
            self.address = self.pods.address(self.pod)
        raise TimeoutError(f"{name} was not acknowledged in {WRITE_TIMEOUT:.0f} s")


class Writer(threading.Thread):
    """Puts objects sequentially and records which were acknowledged."""

    def __init__(self, pods: StatefulSet) -> None:
        super().__init__(daemon=True)
        self.pods = pods
        self.stop = threading.Event()
        self.acknowledged: list[str] = []
        self.longest = 0.0
        self.failed = "the writer ended"

    def run(self) -> None:
        client, own = Client(self.pods), uuid.uuid4().hex[:8]
        with client.open:
            for number in itertools.count():
                if self.stop.wait(PAUSE_SECONDS):
                    self.failed = ""
                    return
                begun = time.monotonic()
                try:
                    client.put(f"{own}-{number}")
                except (TimeoutError, zenoh.ZError) as error:
                    self.failed = str(error)
                    return
                self.acknowledged.append(f"default/{own}-{number}")
                self.longest = max(self.longest, time.monotonic() - begun)


class Grid:
    """The release `grid` and all writes made to it."""

    def __init__(self, pods: StatefulSet) -> None:
        self.pods = pods
        self.written: set[str] = set()

    def under_writes(self, title: str, step: Callable[[], object]) -> None:
        """Runs the step while clients write, then verifies every acknowledged write."""
        writers, begun = [Writer(self.pods) for _ in range(WRITERS)], time.monotonic()
        for writer in writers:
            writer.start()
        step()
        took = time.monotonic() - begun
        for writer in writers:
            writer.stop.set()
            writer.join()
            assert not writer.failed, f"{title}: {writer.failed}"
        written = [name for writer in writers for name in writer.acknowledged]
        self.written.update(written)
        self.check(title)
        longest = max(writer.longest for writer in writers)
        print(f"{title}: {took:.0f} s, {len(written)} writes, the longest took {longest:.1f} s", flush=True)

    def check(self, title: str) -> None:
        missing = self.written - set(self.pods.odgm(0, "list", "default").splitlines())
        assert not missing, f"{title}: {len(missing)} of {len(self.written)} acknowledged writes are missing"

    def refuse_a_wrong_value(self) -> None:
        self.pods.configure("config.raft.heartbeat=99h")
        refused = self.pods.run_job(self.pods.jobs["config-check"])
        assert refused.returncode != 0 and "raft.heartbeat" in refused.stderr, refused

    def change_a_value(self) -> None:
        self.pods.configure("config.raft.heartbeat=120ms")
        checked = self.pods.run_job(self.pods.jobs["config-check"])
        assert checked.returncode == 0, checked.stderr
        for pod in (2, 1, 0):
            self.pods.replace(pod)

    def grow(self, *new: int) -> None:
        for pod in new:
            self.pods.start(pod)
        self.pods.await_ready(*new)

    def shrink(self, before: int, after: int) -> None:
        """Prepares a scale-down as the chart does before an upgrade to fewer pods."""
        self.pods.configure(f"replicaCount={after}")
        removed = self.pods.run_job(self.pods.jobs["prepare"])
        assert removed.returncode == 0, removed.stderr
        self.pods.delete(*range(after, before), removed=True)

    def replicas(self, count: int) -> None:
        self.pods.odgm(0, "collection", "update", "default", "--file", "-", given=json.dumps({"replicas": count}))

    def lose_a_claim(self) -> None:
        self.pods.delete(1, kill=True)
        self.pods.drop_volume(1)
        self.pods.start(1)
        self.pods.odgm(0, "node", "replace", f"{NAME}-1", "--timeout", "5m")
        self.pods.await_ready(1)


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    require(has_engine(), "a Docker engine")
    tag = f"odgm-test-{uuid.uuid4().hex[:8]}"
    build_image(PROGRAM, tag)
    yield tag
    run("docker", "image", "rm", "--force", tag)


@pytest.fixture
def pods(image: str) -> Iterator[StatefulSet]:
    with contextlib.closing(StatefulSet(image)) as pods:
        yield pods


def test_no_change_or_failure_of_the_pods_loses_a_write(pods: StatefulSet) -> None:
    grid, all_pods = Grid(pods), (0, 1, 2)
    grid.grow(*all_pods)
    pods.odgm(1, "put", "default/greeting", "hello")
    assert pods.odgm(2, "get", "default/greeting").strip() == "hello"
    grid.under_writes("a wrong value is refused", grid.refuse_a_wrong_value)
    grid.under_writes("a changed value", grid.change_a_value)
    grid.under_writes("a pod killed", lambda: pods.replace(0, kill=True))
    grid.under_writes("a claim lost", grid.lose_a_claim)
    grid.under_writes("3 to 5 pods", lambda: grid.grow(3, 4))
    grid.under_writes("5 to 3 pods", lambda: grid.shrink(5, 3))
    grid.under_writes("one replica", lambda: grid.replicas(1))
    grid.under_writes("3 pods to 1", lambda: grid.shrink(3, 1))
    grid.under_writes("1 pod to 3, on the old claims", lambda: grid.grow(1, 2))
    grid.under_writes("three replicas", lambda: grid.replicas(3))
    grid.under_writes("all pods killed at once", lambda: pods.replace(*all_pods, kill=True))
    pods.delete(*all_pods)
    grid.grow(*all_pods)
    grid.check("installed again on the claims")


def test_only_the_pods_can_log_in(pods: StatefulSet) -> None:
    """The command line logs in with the settings from the chart."""
    pods.configure("access.enabled=true")
    Grid(pods).grow(0, 1, 2)
    for pod in (0, 1, 2):
        pods.odgm(pod, "put", f"default/from-{pod}", "hello")
        assert pods.odgm((pod + 1) % 3, "get", f"default/from-{pod}").strip() == "hello"
    stranger = run("docker", "exec", pods.container(0), "/usr/local/bin/odgm", "list", "default", "--user", "nobody")
    assert stranger.returncode != 0, stranger
