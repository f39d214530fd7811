import json
import signal
import socket
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import odgm
import pytest
import zenoh
from nodes import DEADLINE, Node, Proxy, free_port, python


def test_a_dead_endpoint_is_skipped_or_named(node: Node) -> None:
    dead = f"127.0.0.1:{free_port()}"
    with odgm.connect(f"{dead}, 127.0.0.1:{node.port}") as grid:
        assert grid.admin("cluster")["root"] == "odgm"
    with pytest.raises(odgm.Closed):
        grid.admin("cluster")
    with pytest.raises(odgm.ConnectError, match=f"{dead}.*refused"):
        odgm.connect(dead)


def test_a_wrong_root_is_named_as_a_possible_cause(node: Node) -> None:
    with (
        odgm.connect(node.endpoint, root="other", timeout=0.2) as grid,
        pytest.raises(odgm.Error, match="root"),
    ):
        grid.collection("default").get("a")


def test_a_write_whose_reply_is_lost_runs_once(
    things: odgm.Collection, remote: odgm.Grid, proxy: Proxy
) -> None:
    proxy.lose_reply_with = b"1234567"
    assert remote.collection(things.name).increment("a", 1234567) == 1234567
    assert proxy.lose_reply_with is None and len(things.history("a")) == 1


def test_an_unknown_outcome_has_the_id_for_a_safe_repeat(
    things: odgm.Collection, proxy: Proxy
) -> None:
    with odgm.connect(proxy.endpoint, timeout=1) as grid:
        grid.collection(things.name).partition("a")
        with proxy.cut(), pytest.raises(odgm.OutcomeUnknown) as unknown:
            grid.collection(things.name).increment("a")
    assert [things.increment("a", rid=unknown.value.rid) for _ in range(2)] == [1, 1]


def test_refusals_of_other_requests_are_ignored_and_unknown_codes_are_classified(
    grid: odgm.Grid,
) -> None:
    def own(code: str, applied: str, retry: bool) -> dict[str, object]:
        return {
            "code": code,
            "applied": applied,
            "retry": retry,
            "id": uuid.uuid5(uuid.NAMESPACE_OID, "mine").hex,
        }

    script = [
        own("CONFLICT", "no", False)
        | {"id": uuid.uuid5(uuid.NAMESPACE_OID, "other").hex},
        own("LATER", "no", True),
        own("NEVER", "no", False),
        own("INTERNAL", "unknown", False) | {"id": uuid.uuid4().hex},
    ]
    mock = grid.session.declare_queryable("mock/@admin/thing")

    def serve() -> None:
        for refusal in script:
            with mock.recv() as query:
                query.reply_err(
                    json.dumps(refusal), encoding=zenoh.Encoding.APPLICATION_JSON
                )

    threading.Thread(target=serve, daemon=True).start()
    with odgm.connect(grid.session, root="mock") as mocked:
        with pytest.raises(odgm.Refused) as refused:
            mocked.admin("thing", "change", rid="mine")
        assert (type(refused.value), refused.value.code) == (odgm.Refused, "NEVER")
        with pytest.raises(odgm.Internal):
            mocked.admin("thing", "change", rid="mine")


def test_closing_a_grid_ends_the_calls_of_other_threads(
    grid: odgm.Grid, name: str
) -> None:
    grid.create_collection(name, partitions=1)
    with ThreadPoolExecutor() as pool, odgm.connect(grid.session) as borrowed:
        things = borrowed.collection(name)
        claim, events = (
            pool.submit(things.claim, wait=None),
            pool.submit(list, things.watch()),
        )
        things.count()
        borrowed.close()
        assert events.result(DEADLINE) == [] and isinstance(
            claim.exception(DEADLINE), odgm.Closed
        )


def test_a_program_that_closes_nothing_exits_and_releases_its_lock(
    node: Node, things: odgm.Collection
) -> None:
    program = f"""
import odgm, threading
things = odgm.connect().collection("{things.name}")
kept = things.cache(), things.watch(), things.lock("dock", ttl=600).acquire()
for work in things.lock("dock", ttl=600).acquire, lambda: list(things.watch()), lambda: any(iter(things.count, -1)):
    threading.Thread(target=work, daemon=True).start()
things.count()
"""
    with python(node.endpoint, "-c", program) as process:
        assert (process.communicate(timeout=DEADLINE), process.returncode) == (
            ("", ""),
            0,
        )
    assert things.get("dock") is None


def test_a_request_that_is_sent_during_the_exit_leaves_no_lock(node: Node, things: odgm.Collection) -> None:
    program = f"""
import odgm, threading, time
things = odgm.connect().collection("{things.name}")
asking, queued, request = threading.Event(), threading.Event(), odgm._lock._Contender._request
async def late(self, wait, timeout):
    if wait:
        asking.set()
        queued.wait()
        return await request(self, wait, timeout)
    try:
        return await request(self, wait, timeout)
    finally:
        queued.set()
        time.sleep(0.1)
odgm._lock._Contender._request = late
threading.Thread(target=things.lock("dock", ttl=600).acquire, daemon=True).start()
asking.wait()
"""
    with things.lock("dock"), python(node.endpoint, "-c", program) as process:
        assert (process.communicate(timeout=DEADLINE), process.returncode) == (("", ""), 0)
    assert things.get("dock") is None


def test_waiting_threads_end_silently_while_the_exit_is_slow(node: Node, things: odgm.Collection) -> None:
    # The program ends the wait as the exit does, and holds the grid open until the thread has noticed.
    program = f"""
import odgm, threading, time
things = odgm.connect().collection("{things.name}")
waiter = threading.Thread(target=things.lock("dock", ttl=1).acquire, daemon=True)
waiter.start()
(channel,) = odgm._channel._open
while not channel.cleanups:
    time.sleep(0.01)
leave = channel.cleanups.pop()
async def slowly():
    await leave()
    waiter.join()
channel.cleanups.add(slowly)
"""
    with things.lock("dock"), python(node.endpoint, "-c", program) as process:
        assert (process.communicate(timeout=DEADLINE), process.returncode) == (("", ""), 0)


@pytest.mark.parametrize(
    "wait",
    [
        "list(things.watch())",
        "things.claim(wait=None)",
        "lock.wait_lost()",
        "connect()",
    ],
)
def test_ctrl_c_ends_a_wait(node: Node, wait: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        program = f"""
import odgm, os, signal, threading
things = odgm.connect().create_collection("interrupted", partitions=1, exist_ok=True)
lock = odgm.connect().lock("default/interrupted", ttl=600).acquire()
connect = lambda: odgm.connect("127.0.0.1:{silent.getsockname()[1]}", attempt_timeout=600)
threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGINT)).start()
{wait}
"""
        with python(node.endpoint, "-c", program) as process:
            _, errors = process.communicate(timeout=DEADLINE)
    assert (process.returncode, errors.splitlines()[-1]) == (
        -signal.SIGINT,
        "KeyboardInterrupt",
    )


def test_the_exit_waits_until_a_thread_has_released_its_objects(node: Node) -> None:
    program = """
import odgm, time
class Subscriber:
    def __del__(self):
        time.sleep(0.5)
        print("released", flush=True)
channel = odgm.connect()._client.channel
channel.spawn_thread("events", lambda held=Subscriber(): odgm._waiting.run(channel._closed.wait()))
"""
    with python(node.endpoint, "-c", program) as process:
        assert process.communicate(timeout=DEADLINE) == ("released\n", "")
