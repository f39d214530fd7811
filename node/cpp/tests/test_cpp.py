"""The C++ client against real nodes, with each sanitizer. Run it with `.ci/run build cpp`."""

import contextlib
import json
import re
import socket
import threading
import time
import tomllib
import uuid
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import later_node
import odgm
import pytest
from drivers import SANITIZERS, Driver, create, own_session
from nodes import DEADLINE, REPOSITORY, Listener, Node, Proxy, free_port, prepare_cluster, running, until
from shared_scenarios import inject, reconnect

SHARED = REPOSITORY / "shard/client/tests"
SCENARIOS = json.loads((SHARED / "scenarios.json").read_text())
Runs = dict[tuple[str, str], Future[None]]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with running([Node(tmp_path_factory.mktemp("node"))]) as [node]:
        yield node


@pytest.fixture(scope="module")
def grid(node: Node) -> Iterator[odgm.Grid]:
    with odgm.connect(node.endpoint, timeout=DEADLINE) as grid:
        yield grid


@pytest.fixture(params=SANITIZERS)
def cpp(request: pytest.FixtureRequest) -> Iterator[Driver]:
    with Driver(request.param) as driver:
        yield driver


@pytest.fixture
def both() -> Iterator[list[Driver]]:
    """For the tests whose setup is slow."""
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(Driver(sanitizer)) for sanitizer in SANITIZERS]


@pytest.fixture
def proxy(node: Node) -> Iterator[Proxy]:
    with contextlib.closing(Proxy(node)) as proxy:
        yield proxy


@pytest.fixture
def things(grid: odgm.Grid, node: Node, cpp: Driver) -> odgm.Collection:
    things = create(grid, partitions=2)
    cpp.connect(node.endpoint, things.name)
    return things


@pytest.fixture(scope="module", autouse=True)
def scenarios(grid: odgm.Grid, node: Node) -> Iterator[Runs]:
    """The scenarios mostly wait, so they run beside the other tests."""
    pool = ThreadPoolExecutor(4)
    yield {
        (scenario["name"], sanitizer): pool.submit(run_scenario, grid, node, scenario, sanitizer)
        for scenario in SCENARIOS
        for sanitizer in SANITIZERS
    }
    pool.shutdown(cancel_futures=True)


def run_scenario(grid: odgm.Grid, node: Listener, scenario: dict[str, Any], sanitizer: str) -> None:
    with contextlib.closing(Proxy(node)) as proxy, Driver(sanitizer) as cpp:
        cpp.connect(proxy.endpoint, name := create(grid, **scenario["collection"]).name, 5000)
        for step in scenario["steps"]:
            match step["do"]:
                case "cut" | "lose_replies":
                    inject(step, proxy)
                case "connect":
                    cpp(endpoints=proxy.endpoint, collection=name, timeout=5000, **step)
                case "is_own":
                    assert cpp("get", key=step["key"]) == f"{socket.gethostname()}:{cpp.pid}"
                case "shut_down":
                    deadline = time.monotonic() + DEADLINE
                    cpp(**step)
                    assert time.monotonic() < deadline
                case "cancel_lock":
                    assert cpp.fails("lock", key=step["key"], wait=60_000, cancel_after=step["ms"]) == "CANCELLED"
                case _:
                    result = cpp.result(**step)
                    assert result.get("fails") == step.get("fails"), (step, result)
                    assert "gives" not in step or result["gives"] == step["gives"], (step, result)


def refusal(code: str, **fields: str) -> dict[str, object]:
    """Returns a refusal as the manual describes it."""
    manual = (REPOSITORY / "docs/reference/protocol.md").read_text()
    [(applied, retry)] = re.findall(rf"\n\| `{code}` .*\| (no|unknown) \| (true|false) \|", manual)
    return {"code": code, "message": code, "applied": applied, "retry": retry == "true", **fields}


def test_the_package_has_the_version_of_the_program() -> None:
    version = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert f"project(odgm VERSION {version} " in (REPOSITORY / "node/cpp/CMakeLists.txt").read_text()


def test_the_shared_cases_of_the_retry_rule(cpp: Driver) -> None:
    for case in json.loads((SHARED / "retries.json").read_text()):
        special = {"none": None, "LATER": case.get("later")}
        replies = [special[code] if code in special else refusal(code) for code in case["replies"]]
        rid = "" if case["request"] == "read" else "rid"
        assert cpp("retries", rid=rid, replies=replies[:-1]) == "retry", case
        result = cpp.result("retries", rid=rid, replies=replies, times_out=case.get("times_out", False))
        then = "INTERNAL" if result.get("message") == "INTERNAL: INTERNAL" else result.get("fails", "retry")
        assert then == case["then"], case


def test_a_later_node_may_add_codes(cpp: Driver, grid: odgm.Grid, node: Node) -> None:
    with contextlib.closing(later_node.LaterNode(node)) as later:
        cpp.connect(later.endpoint, create(grid, partitions=1).name)
        later.next_refusals = [later_node.REFUSAL, later_node.REFUSAL | {"retry": True}]
        assert cpp.fails("increment", key="n") == "LATER"
        assert cpp("increment", key="n") == 1 and not later.next_refusals


@pytest.mark.parametrize("scenario", later_node.SCENARIOS, ids=lambda scenario: scenario["name"])
def test_scenario_with_a_later_node(grid: odgm.Grid, node: Node, scenario: dict[str, Any]) -> None:
    with contextlib.closing(later_node.LaterNode(node)) as later:
        run_scenario(grid, later, scenario, "address")


def test_the_refusal_of_another_request_is_dropped(cpp: Driver) -> None:
    other = refusal("CONFLICT", id=uuid.uuid5(uuid.NAMESPACE_OID, "other").hex)
    for rid in ("r" * length for length in (1, 39, 40, 48, 64)):  # around the padding of SHA-1
        own = refusal("BUSY", id=uuid.uuid5(uuid.NAMESPACE_OID, rid).hex)
        assert cpp("decisive", rid=rid, replies=[other, own]) == "BUSY"
    assert cpp("decisive", replies=[other, [], {"code": 7}]) is None
    assert cpp("decisive", replies=[refusal("BUSY"), refusal("EXISTS"), refusal("TIMEOUT")]) == "EXISTS"


def test_the_manual_prints_what_it_says(cpp: Driver, node: Node, grid: odgm.Grid) -> None:
    for name in "orders", "locks":
        grid.create_collection(name, partitions=1, exist_ok=True)
    cpp("connect", zenoh=own_session(node.endpoint), collection="default")
    expected = re.findall(r"std::cout.*// (.*)", (REPOSITORY / "docs/build/cpp.md").read_text())
    assert expected and cpp("manual", endpoint=node.endpoint.removeprefix("tcp/")).splitlines() == expected


def test_values_and_conditions(cpp: Driver, things: odgm.Collection) -> None:
    key, value, attachment = "ü ;=%/e", bytes(range(256)), "a" * 200
    first = cpp("put", key=key, value=list(value), encoding="image/png", attachment=attachment, ttl=600_000)
    item = things.get(key)
    assert item and item.time and item.expires and (item.value, item.revision) == (value, first)
    seconds = int(item.time.timestamp())
    assert cpp("describe", key=key) == [value.hex(), "image/png", attachment, item.partition, 1, seconds]
    assert cpp("touch", key=key, if_created=first) == 0
    assert cpp.result("put", key=key, if_revision=first)["details"]["revision"] == first + 1
    assert cpp.fails("put", key=key, if_revision=0) == cpp.fails("erase", key=key, if_created=0) == "CONFLICT"
    assert cpp.fails("put", key=key, if_absent=True) == "EXISTS"
    assert cpp.fails("put", key=key, incarnation="1" * 32) == "COMPACTED"
    cpp("erase", key=key, if_revision=first + 1)
    assert cpp.fails("merge", key=key, patch={"a": 1}, if_present=True) == "NOT_FOUND"
    assert [cpp("increment", key="n", by=-2, rid="A;op=ü%") for _ in range(2)] == [-2, -2]
    cpp("put", key="empty")
    assert cpp("get", key="empty") == ""


def test_filters_have_the_operators_of_python(cpp: Driver, things: odgm.Collection) -> None:
    things.put_many({f"r{number}": {"n": number} for number in range(3)})
    for operator in "==", "=", "!=", "<", "<=", ">", ">=", "lt":
        expected = sorted(item.key for item in things.list(where=[("/n", operator, 1)]))
        assert expected and sorted(cpp("list", where=["/n", operator, 1])) == expected
    assert cpp.fails("list", where=["/n", "=<", 1]) == "INVALID_PARAMETER"


def test_a_filter_reads_the_newest_sample_of_each_key(grid: odgm.Grid, node: Node) -> None:
    prefix = uuid.uuid4().hex
    levels = create(grid, capture=f"{prefix}/*", series="1d")
    for key, level in ("a", 90), ("b", 5), ("a", 10), ("b", 80):
        levels.put(f"{prefix}/{key}", f'{{"n": {level}}}', encoding="application/json")
    with Driver("address") as cpp:
        cpp.connect(node.endpoint, levels.name)
        assert cpp("captured", key="**", where=["/n", "<", 20]) == {f"{prefix}/a": '{"n": 10}'}


@pytest.mark.parametrize("shape", [{}, {"object_chunks": 1}, {"object_chunks": 2, "strip_prefix": True}])
def test_captured_keys_have_their_own_names(grid: odgm.Grid, node: Node, shape: dict[str, int]) -> None:
    prefix = uuid.uuid4().hex
    fleet = create(grid, partitions=2, capture={"keys": f"{prefix}/**", **shape})
    names = {prefix + path for path in ("/a", "/a/b", "/a/b/c/d", "/a%2Fb/ü@1\x85\t", "/ab/b")}

    def are_stored() -> bool:
        for key in names:
            grid.session.put(key, key)
        return fleet.count("**") == len(names)

    until(are_stored)
    with Driver("address") as cpp:
        cpp.connect(node.endpoint, fleet.name)
        assert cpp("captured", key="**") == {key: key for key in names}
        assert sorted(cpp("captured", key=f"{prefix}/*/b")) == [f"{prefix}/a/b", f"{prefix}/ab/b"]
        for key in names:
            assert cpp("get", key=key) == cpp("captured_key", key=cpp("stored_key", key=key)) == key
            cpp("erase", key=key)
        assert fleet.count("**") == 0 and cpp.fails("stored_key", key="other/a") == "INVALID_KEY"


def test_bad_input_is_refused_and_changes_nothing(cpp: Driver, things: odgm.Collection, node: Node) -> None:
    for key in "", "a/", "a/b/c", "*", "a?op=delete", "@a", "a\0b", "a\x85", "x" * 256, [255]:
        assert cpp.fails("put", key=key) == cpp.fails("get", key=key) == cpp.fails("lock", key=key) == "INVALID_KEY"
    for pattern in "", "a*", "*/*/*", "a?b", "@$*", [255]:
        assert cpp.fails("list", pattern=pattern) == cpp.fails("watch", pattern=pattern) == "INVALID_KEY"
    invalid: list[dict[str, Any]] = [
        {"do": "put", "ttl": -1},
        {"do": "put", "rid": "r" * 65},
        {"do": "put", "encoding": "e" * 256},
        {"do": "put", "if_absent": True, "if_present": True},
        {"do": "erase", "encoding": "text/plain"},
        {"do": "lock", "ttl": 2**63 - 1},
        {"do": "lock", "ttl": 0},
        {"do": "claim", "max_attempts": 0},
        {"do": "list", "page_size": 0},
        *({"do": "watch", "after": after} for after in ("", "2", "2,0:1", f"2,0:1:{'0' * 32}")),
        {"do": "connect", "endpoints": ""},
        {"do": "connect", "endpoints": node.endpoint, "timeout": 0},
    ]
    for step in invalid:
        assert cpp.fails(key="a", **step) == "INVALID_PARAMETER", step
    assert cpp("list", pattern="**") == []
    assert "too short" in cpp.result("lock", key="a", ttl=1, wait=60_000)["message"]
    assert cpp.fails("connect", endpoints=f"127.0.0.1:{free_port()}", wait=0) == "CONNECT"
    cpp.connect(node.endpoint, "missing")
    assert {cpp.fails(do, key="a", wait=60_000) for do in ("put", "list", "watch", "lock", "claim")} == {"NO_COLLECTION"}


def test_a_mistaken_value_destroys_no_data(cpp: Driver, things: odgm.Collection) -> None:
    cpp("merge", key="r", patch={"a": 1.5})
    for kind in "nan", "infinity", "braces", "unparsed", "null":
        assert cpp.fails("mistake", key="r", kind=kind) == "INVALID_PARAMETER", kind
    assert cpp("get", key="r") == '{"a":1.5}'


def test_whitespace_around_an_endpoint_is_ignored(cpp: Driver, node: Node) -> None:
    cpp.connect(f"\t{node.endpoint} \n", "default")


def test_a_forked_child_is_refused_and_can_exit(cpp: Driver, things: odgm.Collection, node: Node) -> None:
    cpp("put", key="job")
    cpp("claim", id="w")
    cpp("lock", id="a", key="dock")
    cpp("watch", initial=False)
    refused = [
        *({"do": do, "key": "k"} for do in ("put", "list", "next", "lock", "claim")),
        *({"do": "release", "id": holder} for holder in "aw"),
        {"do": "connect", "endpoints": node.endpoint},
    ]
    lost = [{"do": "held", "id": holder, "gives": False} for holder in "aw"]
    assert cpp("fork", steps=[*lost, *(step | {"fails": "FORKED"} for step in refused)]) == 0
    assert cpp("release", id="a") and cpp("renew", id="w")


@pytest.mark.parametrize("sanitizer", SANITIZERS)
def test_the_destructor_of_a_global_can_connect_and_write(sanitizer: str, grid: odgm.Grid, node: Node) -> None:
    things = create(grid, partitions=1)
    connect: dict[str, Any] = {"do": "connect", "endpoints": node.endpoint, "collection": things.name}
    with Driver(sanitizer) as cpp:
        cpp(**connect)
        cpp("lock", id="a", key="dock")
        cpp("at_exit", steps=[connect, {"do": "put", "key": "stopped"}])
    assert things.get("stopped") is not None and things.get("dock") is None


def test_threads_share_a_collection_and_a_lock_excludes_them(cpp: Driver, things: odgm.Collection) -> None:
    cpp("contend")
    assert cpp("get", key="n") == "15" and things.get("n.lock") is None


def test_a_cancelled_watch_resumes_at_its_position(cpp: Driver, things: odgm.Collection, grid: odgm.Grid) -> None:
    things.put("a", "before")
    cpp("watch", initial=False)
    start = cpp("position")
    grid.session.put(f"odgm/@ev/{things.name}/0/a", "not an event")
    things.put("a", "1")
    assert cpp("next") == ["a", "1"]
    assert cpp.fails("next", cancel_after=20) == "CANCELLED"
    things.delete("a")
    cpp("watch", after=cpp("position"))
    assert cpp("next") == ["a", None] and cpp("next", wait=0) is None
    with things.watch(after=start) as watch:
        assert next(watch).text == "1"


def test_a_watch_repeats_no_change_that_a_later_page_has(cpp: Driver, grid: odgm.Grid, node: Node) -> None:
    things, keys = create(grid, partitions=1), [f"k{number:03}" for number in range(260)]
    things.put_many(dict.fromkeys(keys, "old"))
    cpp.connect(node.endpoint, things.name)
    cpp("watch")
    assert cpp("next") == ["k000", "old"] and not cpp("position")
    things.put("k259", "new")
    things.put("k000", "new")
    assert [cpp("next") for _ in keys] == [*([key, "old"] for key in keys[1:-1]), ["k259", "new"], ["k000", "new"]]


def test_a_watch_reports_or_repairs_lost_history(both: list[Driver], grid: odgm.Grid, proxy: Proxy) -> None:
    things = create(grid, partitions=1, events={"retain": {"count": 1}})
    things.put_many(dict.fromkeys("abc", "old"))
    for cpp in both:
        cpp.connect(proxy.endpoint, things.name)
        cpp("watch", id="plain", initial=False)
        cpp("watch")
        assert [cpp("next")[0] for _ in "abc"] == list("abc")
    with proxy.cut():
        things.delete("a")
        for value in "123":
            things.put("c", value)
    for cpp in both:
        assert [cpp("next"), cpp("next")] == [["c", "3"], ["a", None]]
        assert cpp.fails("next", id="plain") == "COMPACTED"
    grid.delete_collection(things.name)
    assert [cpp.fails("next") for cpp in both] == ["NO_COLLECTION"] * 2


def test_a_worker_that_leaves_keeps_no_object(cpp: Driver, things: odgm.Collection) -> None:
    assert cpp.fails("claim", wait=60_000, cancel_after=100) == "CANCELLED"
    things.put("a", "x")
    assert cpp("claim", id="w", retry_delay=0) == ["a", 1]
    cpp("drop", id="w")
    assert cpp("claim", id="w", wait=30_000) == ["a", 2] and cpp("renew", id="w")
    things.put("a", "changed")
    assert cpp.fails("renew", id="w") == "CONFLICT" and not cpp("held", id="w")


def test_claims_that_expire_in_transit_end_the_call(cpp: Driver, grid: odgm.Grid, proxy: Proxy) -> None:
    things = create(grid, partitions=1)
    things.put_many(dict.fromkeys("abcd", "x"))
    cpp.connect(proxy.endpoint, things.name)
    cpp("get", key="a")
    proxy.reply_bytes_per_second = 600
    until(lambda: "too short" in cpp.result("claim", id="w", ttl=1, retry_delay=0, renew=False).get("message", ""))


def test_an_outage_ends_locks_and_claims_and_a_write_can_be_repeated(
    both: list[Driver], grid: odgm.Grid, node: Node, proxy: Proxy
) -> None:
    names = [create(grid, partitions=1).name for _ in both]
    for cpp, name in zip(both, names, strict=True):
        cpp.connect(proxy.endpoint, name, 3000)
        cpp("put", key="job")
        cpp("claim", id="w", ttl=3000)
        cpp("lock", id="a", key="dock", ttl=3000)
    proxy.withholds_replies = True
    with ThreadPoolExecutor() as pool:
        unknown = list(pool.map(lambda cpp: cpp.result("increment", key="n"), both))
    for cpp in both:
        assert cpp("wait_lost", id="a") and not cpp("held", id="w")
    reconnect(proxy)
    for cpp, name, write in zip(both, names, unknown, strict=True):
        assert not cpp("release", id="a") and cpp("drop", id="w")
        cpp.connect(node.endpoint, name)
        assert cpp("get", key="n") == "1" and cpp("increment", key="n", rid=write["rid"]) == 1


def test_the_end_of_a_claim_outlasts_the_timeout(cpp: Driver, grid: odgm.Grid, proxy: Proxy) -> None:
    things = create(grid, partitions=1)
    things.put("job", "x")
    cpp.connect(proxy.endpoint, things.name, 2000)
    cpp("claim", id="w")
    with ThreadPoolExecutor() as pool:
        with proxy.stalled():
            finishing = pool.submit(cpp, "finish", id="w")
            assert not wait([finishing], 3).done
        finishing.result()
    assert things.get("job") is None


def test_a_cancelled_worker_releases_its_claim(cpp: Driver, grid: odgm.Grid, node: Node) -> None:
    things = create(grid, partitions=1)
    things.put("job", "x")
    cpp.connect(node.endpoint, things.name)
    cpp("claim", id="w", max_attempts=1)
    assert cpp.fails("claim", id="next", wait=60_000, cancel_after=10) == "CANCELLED"
    cpp("drop", id="w")
    again = things.claim()
    assert again and again.attempt == 1


def test_requests_follow_a_repartition_by_prefix(both: list[Driver], grid: odgm.Grid, node: Node) -> None:
    things, keys = create(grid, partitions=3, partition_by=":"), [f"s{n // 2}:r{n % 2}" for n in range(20)]
    things.put_many(dict.fromkeys(keys, "x"))

    def repartition(partitions: int) -> None:
        grid.admin(f"collections/{things.name}", "repartition", to=partitions)
        until(lambda: "repartition" not in grid.admin(f"collections/{things.name}"))

    for number, cpp in enumerate(both):
        cpp.connect(node.endpoint, things.name)
        cpp("lock", id="a", key=f"dock:{number}")
        cpp("claim", id="w")
        cpp("watch", id="plain", pattern="s$*", initial=False)
        cpp("watch", pattern="s$*")
        assert sorted(cpp("next")[0] for _ in keys) == keys
        cpp("list", pattern="s$*", page_size=2, pause_at=9)
    repartition(4)
    assert [sorted(cpp("continue")) for cpp in both] == [keys, keys]
    repartition(2)
    for cpp in both:
        assert [cpp("get", key=key) for key in keys] == ["x"] * 20
        assert cpp("list", pattern="s3:r1/**")[0] == "s3:r1" and len(cpp("list", limit=13, page_size=3)) == 13
        assert cpp("list", start="s3", stop="s4") == ["s3:r0", "s3:r1"]
        assert cpp("release", id="a") and cpp("renew", id="w")
        assert cpp.fails("next", id="plain") == "COMPACTED"
    things.delete("s7:r1")
    for cpp in both:
        assert {key: value for key, value in (cpp("next") for _ in keys)} == dict.fromkeys(keys, "x") | {"s7:r1": None}


def test_the_programs_own_session_has_its_roles_and_may_close(both: list[Driver], tmp_path: Path) -> None:
    (password := tmp_path / "password").write_text("correct horse")
    node = Node(tmp_path)
    node.config["cluster"]["root"] = "site/grid"
    node.config["access"] = {
        "users": {"arm": {"password_file": str(password), "roles": ["arms"]}},
        "roles": {"arms": [{"collections": ["default"], "objects": ["arm-"], "allow": ["read", "write", "events"]}]},
    }
    session = own_session(node.endpoint, transport={"auth": {"usrpwd": {"user": "arm", "password": "correct horse"}}})
    with running([node]):
        for number, cpp in enumerate(both):
            cpp("connect", zenoh=session, root="site/grid", collection="default", timeout=30_000)
            cpp("watch", pattern="arm-$*", initial=False)
            cpp("lock", id="a", key=f"arm-{number}")
            assert cpp("next") == [f"arm-{number}", "a"]
            assert {cpp.fails(do, key="leg") for do in ("put", "get", "list", "watch", "lock", "claim")} == {"FORBIDDEN"}
            assert cpp("close")
            assert cpp.fails("get", key="arm-1") == cpp.fails("next") == "CLOSED"


@pytest.mark.parametrize("sanitizer", SANITIZERS)
@pytest.mark.parametrize("name", [scenario["name"] for scenario in SCENARIOS])
def test_scenario(scenarios: Runs, name: str, sanitizer: str) -> None:
    scenarios[name, sanitizer].result()


def test_writes_watches_locks_and_claims_survive_a_killed_leader(both: list[Driver], tmp_path: Path) -> None:
    halfway = threading.Barrier(len(both) + 1, timeout=DEADLINE)

    def work(cpp: Driver, name: str) -> None:
        cpp.connect(",".join(node.endpoint for node in nodes), "things", 45_000)
        cpp("put", key=f"job-{name}")
        assert cpp("claim", id="w", ttl=12_000)
        cpp("lock", id="a", key=f"dock-{name}", ttl=12_000)
        cpp("watch", pattern=f"counters/{name}", initial=False)
        for count in range(1, 41):
            if count == 20:
                halfway.wait()
            assert cpp("increment", key=f"counters/{name}") == count
        assert [cpp("next")[1] for _ in range(40)] == [str(count) for count in range(1, 41)]
        cpp("watch", pattern=f"dock-{name}", initial=False)
        assert cpp("next") == [f"dock-{name}", "a"]  # a renewal
        assert cpp("release", id="a")
        cpp("finish", id="w")

    description = {"name": "things", "partitions": 1, "replicas": 3}
    with running(prepare_cluster(tmp_path, description)) as nodes, ThreadPoolExecutor() as pool:
        with odgm.connect(nodes[0].endpoint, timeout=DEADLINE) as grid:
            until(lambda: len(grid.admin("shards/things/0")["voters"]) == 3)
            serving = grid.admin("shards/things/0")["serving"]
        # The clients lose their connections together with the leader.
        nodes.sort(key=lambda node: node.name != serving)
        results = pool.map(work, both, SANITIZERS)
        halfway.wait()
        nodes[0].kill()
        list(results)
