"""What the console, the status and the metrics tell about applications. With SCREENSHOTS=DIR, the views are saved."""

import base64
import contextlib
import json
import os
import re
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import odgm
import pytest
import zenoh
from certificates import make_certificates
from nodes import DEADLINE, Node, free_port, prepare_cluster, running, until
from playwright.sync_api import Browser, Page, expect

MARKUP = "<img src=x onerror=alert(1)>"
LONG_ID = "a-long-name" * 12
COLLECTIONS: list[dict[str, Any]] = [
    {"name": "docks", "partitions": 3, "capture": [{"keys": "dock/**"}], "limits": {"objects": 3}},
    {"name": "fleet", "partitions": 1, "capture": [{"keys": "fleet/**"}]},
    {"name": "locks", "partitions": 3},
    {"name": "orders", "partitions": 1},
]
expect.set_options(timeout=DEADLINE * 1000)
# Chromium aborts its requests when an interface of its network changes, as when another test starts a container.
pytestmark = pytest.mark.own_network


def fetch(node: Node, path: str, body: str | None = None, user: str | None = None) -> tuple[int, str]:
    login = base64.b64encode(f"{user}:password of {user}".encode()).decode()
    headers = {"Authorization": f"Basic {login}"} if user else {}
    request = urllib.request.Request(node.url + path, None if body is None else body.encode(), headers)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=DEADLINE) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def report(node: Node, *path: str) -> Any:
    """Returns a part of the report, or an empty one while it is missing."""
    time.sleep(0.1)
    found = json.loads(node.http("/console/applications"))
    for name in path:
        found = found.get(name, {})
    return found


def total(nodes: list[Node], series: str) -> float:
    texts = "".join(node.http("/metrics") for node in nodes)
    return sum(map(float, re.findall(rf"^{re.escape(series)} (\S+)$", texts, re.MULTILINE)))


def lock(session: zenoh.Session, name: str, holder: str, ttl: str = "1h") -> None:
    """Takes a lock, or leaves the caller in its queue."""
    selector = f"odgm/@cmd/locks/*/{name}?op=lock;ttl={ttl};wait=1ms;rid={uuid.uuid4().hex}"

    def is_accepted(reply: zenoh.Reply) -> bool:
        return reply.err is None or "position" in reply.err.payload.to_string()

    until(lambda: any(map(is_accepted, session.get(selector, payload=holder))))


def take(queue: odgm.Collection, **retries: Any) -> odgm.Claim:
    claim = queue.claim(ttl=3600, wait=DEADLINE, renew=False, **retries)
    assert claim
    return claim


@contextlib.contextmanager
def new_page(browser: Browser) -> Iterator[Page]:
    errors: list[str] = []
    with browser.new_page() as page:
        page.set_default_timeout(DEADLINE * 1000)
        page.on("pageerror", lambda error: errors.append(str(error)))
        yield page
        assert not errors


def check_layout(page: Page, name: str) -> None:
    for width in 390, 1280:
        page.set_viewport_size({"width": width, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") <= width, name
        for theme in ("light", "dark") if (directory := os.environ.get("SCREENSHOTS")) else ():
            page.screenshot(path=f"{directory}/{name}-{width}-{theme}.png", full_page=True)
            page.get_by_role("button", name="theme").click()


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    """The last node does not serve its data over HTTP."""
    nodes = prepare_cluster(tmp_path_factory.mktemp("cluster"), *(it | {"replicas": 3} for it in COLLECTIONS))
    for node in nodes:
        node.config["http"]["data"] = node is not nodes[2]
        node.config["limits"] = {"slow_request": "1ms"}
    with running(nodes):
        # Changes enter the timeline only after its first comparison.
        until(lambda: any(event["kind"] == "leader" for event in report(nodes[0], "events")))
        yield nodes


@pytest.fixture(scope="module")
def grid(nodes: list[Node], session: zenoh.Session) -> Iterator[odgm.Grid]:
    """An application with locks, a queue, a mirror and a backup."""
    with odgm.connect(nodes[0].endpoint, timeout=DEADLINE) as grid:
        for holder, ttl in ("robot7", "1h"), ("departed", "1ms"), ("robot8", "1h"), (MARKUP, "1h"):
            lock(session, "gate", holder, ttl)
        lock(session, LONG_ID, "x" + "é" * 200)
        grid.collection("locks").put("no-lock", "x", ttl=3600, attachment=b"x")
        orders = grid.collection("orders")
        for number in range(7, 13):
            orders.put(f"order-{number}", "two pallets")
        take(orders, max_attempts=1).fail(f"no such shelf: {MARKUP}")
        take(orders, retry_delay=3600).fail("blocked")
        take(orders, worker=f"picker {MARKUP}")
        nodes[0].set_site(nodes[0].endpoint)
        nodes[0].run("mirror", "orders", "--to", "site", "--as", "archive", "--objects", "order-", "--once")
        assert nodes[0].run("backup", str(nodes[0].directory / "backup"), "orders")["recorded"]
        yield grid


@pytest.fixture(scope="module")
def session(nodes: list[Node]) -> Iterator[zenoh.Session]:
    config = {"mode": "client", "connect": {"endpoints": [nodes[0].endpoint]}}
    quiet = {"scouting": {"multicast": {"enabled": False}}}
    with zenoh.open(zenoh.Config.from_json5(json.dumps(config | quiet))) as session:
        yield session


@pytest.fixture
def jobs(grid: odgm.Grid) -> Iterator[odgm.Collection]:
    name = f"jobs-{uuid.uuid4().hex[:4]}"
    yield grid.create_collection(name, partitions=2, replicas=3)
    grid.delete_collection(name)


def set_aside(queue: odgm.Collection, *ids: str) -> None:
    queue.put_many(dict.fromkeys(ids, "work"))
    queue.put_many({f"{id}/claim.failed": {"attempts": 3, "reason": "jammed"} for id in ids})
    assert queue.claim(wait=0) is None


def overfill(session: zenoh.Session) -> None:
    for number in range(20):
        session.put(f"dock/{number}", "free")
        session.put(f"fleet/{number}/battery", "80")
        session.put(f"odgm/docks/*/plain{number}", "x")


def test_losses_are_problems_of_a_ready_cluster(nodes: list[Node], grid: odgm.Grid, session: zenoh.Session) -> None:
    def problems() -> list[str]:
        return sorted(problem["message"] for problem in nodes[2].run("cluster", "status")["problems"])

    def provoked_problems() -> list[str]:
        # Plain puts can be lost during a change of leader.
        overfill(session)
        return [problem for problem in problems() if "quota" in problem]

    def is_charted(name: str) -> bool:
        return any(point[f"{name}_per_second"] for point in json.loads(nodes[1].http("/console/overview"))["traffic"])

    until(lambda: problems() == [])
    losses = "dropped captured samples", "refused writes"
    expected = [f"collection docks {loss} in the last minute: a quota is reached" for loss in losses]
    until(lambda: provoked_problems() == expected)
    until(lambda: all(map(is_charted, ["captured", "dropped", "refused"])))
    assert report(nodes[0], "writes", "locks") == {}, "LOCKED concerns only its caller"
    for node in nodes:
        assert json.loads(node.http("/status"))["ready"]
    assert total(nodes[:1], 'odgm_quota_limit{collection="docks",resource="objects"}') == 3
    until(lambda: total(nodes, 'odgm_quota_used_ratio{collection="docks",resource="objects"}') >= 1)


def test_refused_commands_count_until_the_collection_is_deleted(nodes: list[Node], grid: odgm.Grid) -> None:
    grid.admin("collections/tight", "create", {"partitions": 1, "limits": {"writes_per_second": 1}})
    grid.collection("tight").put_many({"a": "1", "b": "2"})

    def is_refused(reason: str) -> bool:
        with contextlib.suppress(odgm.Error):
            impatient.collection("tight").put("a", "1")
        return bool(report(nodes[1], "writes", "tight", "refused", reason))

    with odgm.connect(nodes[0].endpoint, timeout=2) as impatient:
        until(lambda: is_refused("write_rate"))
        grid.admin("collections/tight", "demote")
        until(lambda: is_refused("standby"))
    until(lambda: "collection tight refused" in nodes[1].http("/console/overview"))
    grid.delete_collection("tight")
    until(lambda: "collection tight" not in nodes[1].http("/console/overview"))


def test_locks_queues_mirrors_and_backups_are_metrics(nodes: list[Node], grid: odgm.Grid) -> None:
    items = {"ready": 3, "claimed": 1, "delayed": 1, "failed": 1}
    expected = {f'odgm_queue_items{{collection="orders",state="{state}"}}': count for state, count in items.items()}
    expected |= {'odgm_locks_held{collection="locks"}': 2, 'odgm_lock_waiters{collection="locks"}': 2}
    until(lambda: {series: total(nodes, series) for series in expected} == expected)
    until(lambda: total(nodes, 'odgm_mirror_lag_seconds{collection="archive"}') > 0)
    started = total(nodes[:1], "process_start_time_seconds")
    assert time.time() - 86400 < started
    until(lambda: started < total(nodes[:1], 'odgm_backup_timestamp_seconds{collection="orders"}') < time.time())
    assert 0 < total(nodes, "process_open_fds") < total(nodes, "process_max_fds")


def test_a_mirror_has_no_lag_after_a_failover(nodes: list[Node], grid: odgm.Grid) -> None:
    def lagging() -> list[str]:
        texts = "".join(node.http("/metrics") for node in nodes)
        return sorted(re.findall(r'odgm_mirror_lag_seconds{collection="(\w+)"', texts))

    nodes[0].run("mirror", "orders", "--to", "site", "--as", "spare", "--objects", "order-12", "--once")
    try:
        until(lambda: lagging() == ["archive", "spare"])
        grid.admin("collections/spare", "promote")
        until(lambda: lagging() == ["archive"])
    finally:
        grid.delete_collection("spare")


def test_a_backup_of_other_data_is_not_recorded(nodes: list[Node], grid: odgm.Grid) -> None:
    origin = grid.admin("collections/locks", "status")["origin"]
    for given, objects, problem in ("other", 1, "origin"), (origin, -1, "objects"):
        with pytest.raises(odgm.Error, match=problem):
            grid.admin("collections/locks", "backed_up", {"objects": objects}, id=given)
    assert total(nodes, 'odgm_backup_timestamp_seconds{collection="locks"}') == 0


def test_a_node_without_http_data_shows_only_figures(nodes: list[Node], grid: odgm.Grid) -> None:
    names = "gate", "robot7", "robot8", "order-", "shelf", "picker", nodes[0].endpoint
    until(lambda: all(name in json.dumps(report(nodes[0])) for name in names))

    def is_complete() -> bool:
        shown = report(nodes[2])
        assert [name for name in names if name in json.dumps(shown) + nodes[2].http("/metrics")] == []
        return len(shown["nodes"]) == 3 and shown["collections"]["locks"]["locks"]["held"] == 2

    until(is_complete)


def test_the_console_shows_the_application(
    nodes: list[Node], grid: odgm.Grid, session: zenoh.Session, browser: Browser
) -> None:
    with new_page(browser) as page:
        page.goto(nodes[1].url)
        overfill(session)
        expect(page.locator(".health")).to_contain_text("collection docks dropped captured samples")
        expect(page.get_by_role("img", name="Samples per second")).to_be_visible()
        check_layout(page, "losses")
        overfill(session)
        page.get_by_role("link", name="Applications").click()
        for table, cells in {
            "Refused writes": ["docks", "quota: "],
            "Locks": ["locks/gate", "robot7", f"robot8, {MARKUP}", "2", "since", LONG_ID, "éé…"],
            "Work queues": ["orders", "order-10", "3", "1", "1", "1"],
            "Failed items": ["orders/order-7", MARKUP, "1"],
            "Claimed items": ["orders/order-9", f"picker {MARKUP}", "since", "min"],
            "Captures": ["docks", "dock/**", "quota: ", "fleet"],
            "Mirrors and syncs": ["archive/order-", "mirror", nodes[0].endpoint],
            "Last backups": ["orders", "6"],
        }.items():
            expect(page.get_by_role("table", name=table).locator("td")).to_contain_text(cells)
        check_layout(page, "applications")
        page.get_by_title("List all failed items").click()
        expect(page.locator("tbody tr")).to_have_text([re.compile("order-7/claim.failed")])
        # Only the newest slow requests are shown, and on a busy machine reads are slow too.
        grid.collection("fleet").put("recent", "1")
        page.get_by_role("link", name="Activity").click()
        expect(page.get_by_role("table", name="Slow requests")).to_contain_text("write")
        check_layout(page, "activity")
        page.goto(f"{nodes[2].url}/#/activity?all=events")
        expect(page.get_by_role("list", name="Timeline")).to_contain_text("collection orders was backed up")
        page.get_by_role("link", name="Applications").click()
        expect(page.get_by_role("table", name="Locks")).to_contain_text("2 locks in locks")
        check_layout(page, "hidden")


def test_ages_survive_renewals_and_changes_of_leader(
    nodes: list[Node], grid: odgm.Grid, jobs: odgm.Collection
) -> None:
    def held_since(worker: str) -> list[tuple[float, float]]:
        """Returns the earliest and the latest start that the report allows, for the lock and the claim."""
        found: list[tuple[float, float]] = []

        def has_both() -> bool:
            asked, census = time.monotonic(), report(nodes[1], "collections", jobs.name)
            holds = census and census["locks"]["named"] + census["queue"]["claims"]
            times = [it["times"] for it in holds if worker in (it.get("holder"), it.get("worker"))]
            assert all(it["is_exact"] for it in times)
            found[:] = [(asked - it["held_ms"] / 1000, time.monotonic() - it["held_ms"] / 1000) for it in times]
            return len(found) == 2

        until(has_both)
        return found

    jobs.put("job", "work")
    with jobs.lock("dock", ttl=3600, holder="first"):
        claim, granted = take(jobs, worker="first"), time.monotonic()
        until(lambda: time.monotonic() > granted + 2)
        claim.renew()
        jobs.touch("dock", ttl=3600)
        for partition in 0, 1:
            grid.admin(f"shards/{jobs.name}/{partition}", "transfer")
        assert all(earliest < granted + 1 for earliest, _ in held_since("first"))
        claim.release()
    released = time.monotonic()
    with jobs.lock("dock", ttl=3600, holder="second"), take(jobs, worker="second"):
        assert all(latest > released - 1 for _, latest in held_since("second"))


def test_a_command_puts_failed_items_back(nodes: list[Node], jobs: odgm.Collection) -> None:
    set_aside(jobs, "a", "b", "c", "d")
    for wrong in [], [jobs.name], [f"{jobs.name}/*"], [f"{jobs.name}/a", "--all", jobs.name]:
        nodes[0].run("put-back", *wrong, code=2)
    assert nodes[0].run("put-back", f"{jobs.name}/b") == {"put_back": 1}
    assert "not a failed item" in nodes[0].run("put-back", f"{jobs.name}/b", code=1)
    with take(jobs) as job:
        assert job.key == "b"
    assert [nodes[0].run("put-back", "--all", jobs.name)["put_back"] for _ in range(2)] == [3, 0]
    assert jobs.count() == 3


def test_buttons_put_failed_items_back(nodes: list[Node], jobs: odgm.Collection, browser: Browser) -> None:
    set_aside(jobs, "..", "50%2F é", MARKUP, *(f"job-{number}" for number in range(52)))
    with new_page(browser) as page:
        page.goto(f"{nodes[1].url}/#/applications")
        outcome, button = page.locator("#outcome"), page.get_by_role("button", name=f"Put back {jobs.name}/..")
        page.route("**/*if_present*", lambda route: route.abort(), times=1)
        button.click()
        expect(outcome).to_contain_text("Failed to put back. The node does not respond.")
        button.click()
        expect(outcome).to_contain_text(f"Put back {jobs.name}/..")
        expect(button).to_have_count(0)
        # The focus must not pass to the next item.
        page.keyboard.press("Enter")
        page.get_by_role("button", name=f"Put back all in {jobs.name}").click()
        expect(outcome).to_contain_text(f"Put back 54 items in {jobs.name}.")
        expect(page.get_by_role("table", name="Failed items").locator("tbody tr")).to_have_count(1)
        check_layout(page, "put-back")
    assert (list(jobs.failed()), jobs.count()) == ([], 55)


def test_the_console_shows_clients_but_no_nodes(nodes: list[Node], session: zenoh.Session, browser: Browser) -> None:
    config = {"mode": "peer", "connect": {"endpoints": [nodes[2].endpoint]}, "listen": {"endpoints": []}}
    quiet = {"scouting": {"multicast": {"enabled": False}, "gossip": {"enabled": False}}}
    with new_page(browser) as page:
        page.goto(nodes[1].url)
        page.get_by_role("link", name="Clients").click()
        expect(page.get_by_role("table", name="odgm-0")).to_contain_text(str(session.zid()))
        with zenoh.open(zenoh.Config.from_json5(json.dumps(config | quiet))) as peer:
            cells = ["tcp/127.0.0.1:", "no login", "peer", str(peer.zid()), "since"]
            expect(page.get_by_role("table", name="odgm-2: 1 client").locator("td")).to_contain_text(cells)
            check_layout(page, "clients")
        expect(page.get_by_role("heading", name="odgm-2: 0 clients")).to_be_visible()
        page.goto(f"{nodes[2].url}/#/clients")
        expect(page.get_by_text("The details are hidden")).to_be_visible()
        assert "tcp/" not in nodes[2].http("/console/clients")


def test_clients_behind_the_relay_have_addresses_and_users(tmp_path: Path) -> None:
    make_certificates(tmp_path)
    ca, cert, key = (tmp_path / file for file in ("ca.pem", "gate.pem", "gate.key"))
    node, secure, open_port = Node(tmp_path), f"tls/127.0.0.1:{free_port()}", f"tcp/127.0.0.1:{free_port()}"
    files = {"root_ca_certificate": "ca.pem", "listen_certificate": "node.pem", "listen_private_key": "node.key"}
    tls = {"enable_mtls": True, **{setting: str(tmp_path / file) for setting, file in files.items()}}
    node.config["zenoh"] = {"listen": [secure], "config": {"transport": {"link": {"tls": tls}}}}
    node.config["access"] = {
        "users": {"admin": {"password": "password of admin", "roles": ["admin"]}},
        "certificates": {"gate": ["reader"]},
        "listeners": {open_port: ["reader"]},
    }

    def listed() -> list[tuple[str, str | None, str | None]]:
        [found] = json.loads(fetch(node, "/console/clients", user="admin")[1])["nodes"]
        return [(str(it["address"]).split(":")[0], it["user"], it["certificate"]) for it in found["listed"]]

    with running([node]):
        with (
            odgm.connect(secure, cacert=ca, cert=cert, key=key, user="admin", password="password of admin"),
            odgm.connect(secure, cacert=ca, cert=cert, key=key),
            odgm.connect(open_port),
        ):
            encrypted = [("tls/127.0.0.1", user, "gate") for user in (None, "admin")]
            until(lambda: listed() == [("tcp/127.0.0.1", None, None), *encrypted])
        until(lambda: listed() == [])


def test_the_console_shows_the_fleet(nodes: list[Node], session: zenoh.Session, browser: Browser) -> None:
    sync = {"secret": "7" * 32, "name": MARKUP, "kind": "sync", "version": "9.9.9", "lag_ms": 7_200_000}
    payload = json.dumps(sync | {"conflicts": 5, "refused": 1, "refused_keys": [f"r9:{LONG_ID}"], "problem": "r9:map"})
    until(lambda: any(reply.ok for reply in session.get("odgm/@fleet/orders/r9:", payload=payload)))
    with new_page(browser) as page:
        row = page.get_by_role("table", name="Robots").get_by_role("row").filter(has_text=MARKUP)
        page.goto(f"{nodes[1].url}/#/applications")
        expect(page.get_by_role("heading", name="Applications")).to_be_visible()
        page.get_by_role("link", name="Fleet", exact=True).click()
        cells = [MARKUP, "orders/r9:", "9.9.9", LONG_ID, "ago", "2 h", "d behind", "1", "5"]
        expect(row.locator("td")).to_contain_text(cells)
        for width in 390, 1280:
            page.set_viewport_size({"width": width, "height": 800})
            assert page.evaluate("document.documentElement.scrollWidth") <= width
        page.goto(f"{nodes[2].url}/#/fleet")
        expect(row).to_contain_text("the problem is hidden")
        assert "r9:" not in nodes[2].http("/console/fleet") + "".join(node.http("/metrics") for node in nodes)


def test_syncs_show_on_the_robot(nodes: list[Node], tmp_path: Path) -> None:
    robot = Node(tmp_path)
    robot.config["http"]["data"] = True
    offline = {"collection": "fleet", "objects": "a:", "connect": [f"tcp/127.0.0.1:{free_port()}"], "timeout": "1s"}
    robot.config |= {"sync": [offline], "collections": [{"name": "fleet", "partitions": 1}]}

    def states() -> list[Any]:
        return [(it["objects"], it["state"], it["lag_ms"] is None) for it in report(robot, "mirrors")]

    with running([robot]):
        robot.set_site(nodes[0].endpoint)
        robot.run("sync", "fleet", "--with", "site", "--objects", "b:", "--once")
        robot.run("put", "odgm-sync/c:@fleet.status", "no record")
        until(lambda: states() == [("a:", "waiting", True), ("b:", "following", False)])
        assert total([robot], 'odgm_sync_command_lag_seconds{collection="fleet"}') > 0


def test_roles_decide_who_sees_ids(tmp_path: Path) -> None:
    node = Node(tmp_path)
    operator = [{"collections": ["*"], "allow": ["admin"]}]
    read = {"collections": ["default"], "allow": ["read"]}
    roles = {"operator": operator, "owner": [*operator, read], "tenant": [*operator, read | {"objects": ["x"]}]}
    users = {name: {"password": f"password of {name}", "roles": [name]} for name in ("admin", "reader", *roles)}
    node.config |= {"access": {"users": users, "roles": roles}, "http": node.config["http"] | {"data": True}}
    with running([node]):
        assert fetch(node, "/odgm/@cmd/default/*/secret?op=lock&ttl=1h", "secret", "admin")[0] == 200
        until(lambda: "secret" in fetch(node, "/console/applications", user="owner")[1])
        for user, expected in (None, 401), ("reader", 403), ("operator", 200), ("tenant", 200):
            status, text = fetch(node, "/console/applications", user=user)
            assert (status, "secret" in text, '"held":1' in text) == (expected, False, expected == 200), user
            assert fetch(node, "/console/fleet", user=user)[0] == expected, user
            assert fetch(node, "/console/clients", user=user)[0] == expected, user
        assert fetch(node, "/odgm/@cmd/default/*/job/claim.failed?op=put", "{}", "admin")[0] < 300
        for user, allowed, code in ("owner", [], 1), ("admin", ["default"], 0):
            assert json.loads(fetch(node, "/console/applications", user=user)[1])["may_put_back"] == allowed
            (password := tmp_path / user).write_text(f"password of {user}")
            result = node.run("put-back", "default/job", "--user", user, "--password-file", str(password), code=code)
            assert ("FORBIDDEN" if code else "put_back") in result
