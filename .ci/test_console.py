"""The console in headless Chromium, against real nodes. With SCREENSHOTS=DIR, every view is saved there."""

import contextlib
import http.server
import os
import re
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import odgm
import pytest
from nodes import DEADLINE, REPOSITORY, Node, free_port, prepare_cluster, running, until
from playwright.sync_api import Browser, Page, expect, sync_playwright

ROBOTS = {
    "name": "robots",
    "partitions": 8,
    "replicas": 3,
    "indexes": [{"name": "battery", "path": "/battery"}],
    "limits": {"objects": 1000, "bytes": "64MiB"},
}
MARKUP = "<img src=x onerror=alert(1)><script>document.title='ran'</script>"
VIEWS = {
    "overview": ("", "odgm-2"),
    "partitions": ("partitions", "Partition 7"),
    "collections": ("collections", "battery: /battery"),
    "objects": ("browse?collection=robots", "The first 50 keys"),
    "object": ("object?collection=robots&key=robot7", "put"),
    "events": ("tail?collection=robots", "live"),
}
expect.set_options(timeout=DEADLINE * 1000)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-proxy-server"])


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A page on which no script fails and no dialog opens."""
    with browser.new_context() as context:
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("dialog", lambda dialog: errors.append(dialog.message))
        page.on("console", lambda line: errors.extend(re.findall(".*(?:Security Policy|Trusted).*", line.text)))
        yield page
    assert not errors


def start_cluster(directory: Path) -> contextlib.AbstractContextManager[list[Node]]:
    nodes = prepare_cluster(directory, {"name": "default", "replicas": 3}, ROBOTS)
    for node in nodes:
        node.config["http"]["data"] = True
    return running(nodes)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    with start_cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def grid(nodes: list[Node]) -> Iterator[odgm.Grid]:
    with odgm.connect(nodes[1].endpoint, timeout=DEADLINE) as grid:
        for number in range(120):
            state = {"battery": number % 100, "status": "busy" if number % 2 else "idle", "pose": {"x": number / 4}}
            grid.collection("robots").put(f"robot{number}", state)
        yield grid


def test_objects_are_paged_and_filtered(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    page.goto(nodes[0].url)
    expect(page.get_by_role("heading", level=1)).to_have_text("The cluster is healthy")
    page.get_by_role("link", name="Collections").click()
    expect(page.locator(".card", has_text="robots")).to_contain_text("120 of 1,000")
    page.get_by_role("link", name="Objects of robots").click()
    rows = page.locator("tbody tr")
    for count in (50, 100):
        expect(rows).to_have_count(count)
        page.get_by_role("button", name="Show more").click()
    expect(page.get_by_text("120 keys")).to_be_visible()
    assert len(set(rows.locator("a").all_inner_texts())) == 120

    for pattern, condition, result in [
        ("", "/battery < 4 and /status = idle", "4 keys"),
        ("robot11$*", "", "11 keys"),
        ("robot7", "", "1 key"),
        ("", "/battery > 100", "No key matches."),
        ("", "battery", '"battery" is not a condition. Write one like /battery < 20.'),
    ]:
        page.get_by_label("Keys").fill(pattern)
        page.get_by_label("Filter").fill(condition)
        page.keyboard.press("Enter")
        expect(page.get_by_text(result, exact=True)).to_be_visible()


def test_a_series_is_drawn(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    series = grid.create_collection("levels", partitions=1, capture={"keys": "tank/*", "series": "1d"})
    now = int(time.time())
    series.put_many({f"t1/{(now - 600 * age) << 32:016x}": {"level": age, MARKUP: -age} for age in range(101)})
    page.goto(f"{nodes[0].url}/#/browse?collection=levels")
    page.get_by_role("link", name="tank/t1").click()
    expect(page.locator(".legend li")).to_have_text(["mean 50", "min 0", "max 100"])
    expect(page.get_by_role("img", name="/level over time")).to_be_visible()
    page.get_by_label("Number").select_option(index=1)
    page.get_by_label("Last").select_option("hour")
    expect(page.locator(".legend li")).to_have_text(["mean -2.5", "min -5", "max 0"])
    grid.delete_collection("levels")


def test_an_edit_keeps_the_rest_and_overwrites_nothing_unseen(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    things = grid.collection("default")
    things.put("edited", {"serial": 12345678901234567891}, ttl=3600, attachment=b"\x00\xff")
    page.goto(f"{nodes[0].url}/#/object?collection=default&key=edited")
    expect(page.get_by_label("Value")).to_have_text('{\n  "serial": 12345678901234567891\n}')

    def save(text: str) -> None:
        page.locator("textarea").fill(text)
        page.get_by_role("button", name="Save").click()

    page.get_by_role("button", name="Edit").click()
    save("{")
    expect(page.get_by_role("alert")).to_have_text("The value is not valid JSON.")
    save('{"name": "Zoë"}')
    expect(page.get_by_role("table", name="History").locator("tbody tr")).to_have_count(2)
    found = things.get("edited")
    assert found is not None
    assert (found.json(), found.attachment, found.encoding) == ({"name": "Zoë"}, b"\x00\xff", "application/json")
    expect(page.locator(".facts")).not_to_contain_text("never")

    page.get_by_role("button", name="Edit").click()
    things.put("edited", {"by": "another"})
    save("{}")
    expect(page.get_by_role("alert")).to_contain_text("has changed since you opened it")
    page.get_by_role("button", name="Cancel").click()
    expect(page.get_by_label("Value")).to_contain_text("another")
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("button", name="Yes, delete").click()
    page.get_by_role("link", name="New object").click()
    assert things.get("edited") is None
    page.get_by_label("Key", exact=True).fill("a b&c+ü/..")
    save("[1]")
    expect(page.get_by_role("button", name="Edit")).to_be_visible()
    assert [item.json() for item in things.list("a b&c+ü/..")] == [[1]]


def test_the_tail_shows_changes_as_text(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    page.goto(f"{nodes[2].url}/#/tail?collection=default")
    expect(page.get_by_text("live", exact=True)).to_be_visible()
    name = "<img src=x onerror=alert(1)>"
    grid.collection("default").put(name, MARKUP.encode(), encoding="text/html")
    expect(page.locator("tbody tr")).to_contain_text([MARKUP])
    grid.collection("default").put("second", "2")
    grid.collection("default").delete("second")
    expect(page.locator("tbody tr")).to_have_count(3)
    page.get_by_role("link", name=name).click()
    expect(page.get_by_label("Value")).to_have_text(MARKUP)
    assert page.locator("main img, main script").count() == 0


def test_stored_pages_and_other_websites_have_no_access(browser: Browser, nodes: list[Node], grid: odgm.Grid) -> None:
    grid.collection("default").put("page", f"<title>inert</title>{MARKUP}".encode(), encoding="text/html")
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(f"{nodes[0].url}/odgm/default/*/page")
        assert (page.title(), page.evaluate("origin")) == ("inert", "null")

        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), http.server.BaseHTTPRequestHandler) as other:
            threading.Thread(target=other.serve_forever, daemon=True).start()
            page.goto(f"http://127.0.0.1:{other.server_port}/")
            send = "url => fetch(url, {method: 'POST', mode: 'no-cors', body: 'x'}).catch(() => {})"
            page.evaluate(send, f"{nodes[0].url}/odgm/default/*/forged?op=put")
            read = "url => fetch(url).then(response => response.text(), () => 'blocked')"
            assert page.evaluate(read, f"{nodes[0].url}/odgm/default/*/page") == "blocked"
            other.shutdown()
    assert grid.collection("default").get("forged") is None


@pytest.mark.parametrize("width", [1280, 390])
def test_every_view_fits_the_screen_in_both_themes(page: Page, nodes: list[Node], grid: odgm.Grid, width: int) -> None:
    page.set_viewport_size({"width": width, "height": 800})
    backgrounds = set()
    for theme in ("light", "dark"):
        for name, (path, text) in VIEWS.items():
            page.goto(f"{nodes[0].url}/#/{path}")
            expect(page.locator("main")).to_contain_text(text)
            if name == "events":
                grid.collection("robots").merge("robot7", {"status": theme})
                expect(page.locator("tbody")).to_contain_text(theme)
            assert page.evaluate("document.documentElement.scrollWidth") <= width, name
            if directory := os.environ.get("SCREENSHOTS"):
                page.screenshot(path=f"{directory}/{name}-{width}-{theme}.png", full_page=True)
        backgrounds.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
        page.get_by_role("button", name="theme").click()
    assert len(backgrounds) == 2


def test_the_keyboard_reaches_an_object(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    page.goto(nodes[0].url)
    for target, text in [
        ("Collections", "battery: /battery"),
        ("Objects of robots", "first 50"),
        ("robot7", "History"),
    ]:
        for _ in range(80):
            page.keyboard.press("Tab")
            name = page.evaluate("document.activeElement.ariaLabel ?? document.activeElement.textContent")
            if name.startswith(target):
                break
        # The focus survives a refresh of the view.
        with page.expect_response("**/console/overview"):
            pass
        page.keyboard.press("Enter")
        expect(page.locator("main")).to_contain_text(text)


def test_killed_nodes_show_with_a_remedy(page: Page, tmp_path: Path) -> None:
    with start_cluster(tmp_path) as nodes:
        with odgm.connect(nodes[0].endpoint, timeout=DEADLINE) as grid:
            serving = grid.admin("shards/robots/0")["serving"]
        leader, second, own = sorted(nodes, key=lambda node: node.name != serving)
        page.goto(own.url)
        health = page.locator(".health")
        expect(health).to_contain_text("healthy")
        leader.kill()
        killed = time.monotonic()
        expect(health).to_contain_text(f"absent nodes: {leader.name}", timeout=3000)
        print(f"the killed leader showed after {time.monotonic() - killed:.1f} s")
        expect(health).to_contain_text("odgm node replace")
        page.get_by_role("link", name="Partitions").click()
        expect(page.locator(".map .cell.absent")).to_have_count(12)
        expect(page.locator(".map .cell.leader")).to_have_count(12)

        second.kill()
        page.get_by_role("link", name="Overview").click()
        expect(health).to_contain_text("the cluster has no majority")
        if directory := os.environ.get("SCREENSHOTS"):
            page.screenshot(path=f"{directory}/outage.png", full_page=True)
        own.kill()
        expect(page.get_by_role("alert")).to_contain_text("The node does not respond")


def test_a_user_gets_only_what_the_roles_allow(page: Page, tmp_path: Path) -> None:
    node = Node(tmp_path)
    users = {name: {"password": f"pässword of {name}", "roles": [name]} for name in ("admin", "reader")}
    node.config |= {"access": {"users": users}, "http": node.config["http"] | {"data": True}}

    def log_in(user: str, password: str) -> None:
        page.get_by_label("User").fill(user)
        page.get_by_label("Password").fill(password)
        page.keyboard.press("Enter")

    with running([node]):
        page.goto(f"{node.url}/#/object?collection=default")
        log_in("admin", "wrong")
        expect(page.get_by_role("alert")).to_have_text("Wrong user name or password")
        log_in("admin", "pässword of admin")
        page.get_by_label("Key", exact=True).fill("a")
        page.locator("textarea").fill("1")
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_role("button", name="Edit")).to_be_visible()
        page.get_by_role("button", name="Sign out admin").click()
        log_in("reader", "pässword of reader")
        expect(page.locator(".actions")).to_have_text("You may not change this key.")
        page.get_by_role("link", name="Overview").click()
        expect(page.locator("main")).to_contain_text("Only administrators")


def test_the_console_and_events_work_behind_nginx(page: Page, nodes: list[Node], tmp_path: Path) -> None:
    [location] = re.findall(r"```nginx\n(.*?)```", (REPOSITORY / "docs/http.md").read_text(), re.DOTALL)
    port, location = free_port(), location.replace("http://127.0.0.1:8090", nodes[0].url)
    buffers = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (tmp_path / "nginx.conf").write_text(
        "daemon off; master_process off; pid pid; events {} "
        f"http {{ access_log off; {buffers} server {{ listen 127.0.0.1:{port}; {location} }} }}"
    )

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(["nginx", "-p", tmp_path, "-e", "stderr", "-c", "nginx.conf"]) as nginx:
        try:
            until(listens)
            page.goto(f"http://127.0.0.1:{port}/grid/#/tail?collection=default")
            expect(page.get_by_text("live", exact=True)).to_be_visible()
            editor = page.context.new_page()
            editor.goto(f"http://127.0.0.1:{port}/grid/#/object?collection=default")
            editor.get_by_label("Key", exact=True).fill("site%2Fü b/..")
            editor.locator("textarea").fill("[7]")
            editor.get_by_role("button", name="Save").click()
            expect(page.locator("tbody tr")).to_contain_text(["site%2Fü b/.."])
        finally:
            nginx.kill()


def test_captured_keys_are_found_by_their_own_names(page: Page, tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.config["http"]["data"] = True
    with running([node]), odgm.connect(node.endpoint, timeout=DEADLINE) as grid:
        fleet = grid.create_collection("fleet", capture="fleet/**")
        page.goto(f"{node.url}/#/tail?collection=fleet&pattern=fleet/*/battery")
        expect(page.get_by_text("live", exact=True)).to_be_visible()
        for name in "fleet/r7/pose", "fleet/r7/battery":
            fleet.put(fleet.stored_key(name), "87")
        expect(page.locator("tbody a")).to_have_text(["fleet/r7/battery"])
        page.goto(f"{node.url}/#/browse?collection=fleet&pattern=fleet/r7/pose")
        page.get_by_role("link", name="fleet/r7/pose").click()
        expect(page.get_by_label("Value")).to_have_text("87")


def test_an_event_source_survives_the_limit(page: Page, tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.config["http"] |= {"data": True, "limits": {"event_streams": 1}}
    script = """async () => {
        const next = (source, name) => new Promise((resolve) => source.addEventListener(name, resolve));
        const open = () => new EventSource("odgm/@ev/default/**?from=1");
        await fetch("odgm/default/*/a", { method: "PUT", body: "seen" });
        const first = open();
        await next(first, "put");
        const second = open();
        await next(second, "busy");
        first.close();
        window.received = JSON.parse((await next(second, "put")).data).value;
    }"""
    with running([node]):
        page.goto(node.url)
        page.evaluate(f"({script})().then(() => {{ document.title = window.received; }}); null")
        expect(page).to_have_title("seen")


def test_the_examples_of_the_manual_succeed(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.config["http"]["data"] = True
    script = re.findall(r"```sh\n(.*?)```", (REPOSITORY / "docs/http.md").read_text(), re.DOTALL)[0]
    with running([node]), odgm.connect(node.endpoint, timeout=DEADLINE) as grid:
        script = script.replace("http://127.0.0.1:8090", node.url)
        printed = subprocess.check_output(["bash", "-ec", script], text=True, env=os.environ | {"no_proxy": "*"})
        assert [line for line in printed.splitlines() if "Oslo" in line and '"kind"' not in line]
        assert grid.admin("collections/robots")["partitions"] == 8
