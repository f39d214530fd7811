"""The console in headless Chromium, against real nodes. With SCREENSHOTS=DIR, every view is saved there."""

import contextlib
import http.server
import json
import os
import re
import socket
import struct
import subprocess
import threading
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import odgm
import pytest
from nodes import DEADLINE, REPOSITORY, Node, free_port, prepare_cluster, running, until
from playwright.sync_api import Browser, Page, Route, expect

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
    "objects": ("browse?collection=robots", "The first 50 keys of 120"),
    "image": ("object?collection=default&key=floor", "PNG, 640 × 240 pixels"),
    "binary": ("object?collection=default&key=floor/scan", "The first 1.0 KiB of"),
    "object": ("object?collection=robots&key=robot7", "put"),
    "events": ("tail?collection=robots", "live"),
}
SCAN = bytes(range(256)) * 1200
expect.set_options(timeout=DEADLINE * 1000)
# Chromium aborts its requests when an interface of its network changes, as when another test starts a container.
pytestmark = pytest.mark.own_network


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A page on which no script fails and no dialog opens."""
    with browser.new_context(has_touch=True) as context:
        page, errors = context.new_page(), []
        page.set_default_timeout(DEADLINE * 1000)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("dialog", lambda dialog: errors.append(dialog.message))
        page.on("console", lambda line: errors.extend(re.findall(".*(?:Security Policy|Trusted).*", line.text)))
        yield page
    assert not errors


def png(width: int, height: int) -> bytes:
    """Returns an image of black and white stripes."""
    header = struct.pack(">IIB4x", width, height, 1)
    pixels = zlib.compress((b"\0" + b"\xff\x0f" * (width // 16)) * height)
    chunks = b"IHDR" + header, b"IDAT" + pixels, b"IEND"
    return b"\x89PNG\r\n\x1a\n" + b"".join((len(it) - 4).to_bytes(4) + it + zlib.crc32(it).to_bytes(4) for it in chunks)


def save(page: Page, text: str) -> None:
    page.locator("textarea").fill(text)
    page.get_by_role("button", name="Save").click()


def stored(grid: odgm.Grid, key: str) -> odgm.Item:
    found = grid.collection("default").get(key)
    assert found is not None
    return found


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
        grid.collection("default").put_many({"floor": png(640, 240), "floor/name": "Hall 1", "floor/scan": SCAN})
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
    assert rows.locator("a").all_inner_texts() == sorted(f"robot{number}" for number in range(120))

    searches: list[tuple[str, str, str | re.Pattern[str]]] = [
        ("", "/battery < 4 and /status = idle", "4 keys"),
        ("robot11$*", "", "11 keys"),
        ("robot7", "", "1 key"),
        ("", "/battery > 100", "No key matches."),
        ("", "/battery < 3 AND /status = 'busy'", "2 keys"),
        ("", "/battery >= 0 && /status = idle", "The first 50 keys of 60"),
        ("", "battery", re.compile("condition 1: expected POINTER OPERATOR VALUE")),
        ("", "/battery < 4 or /status = idle", re.compile("'or' is not supported")),
        ("", "/battery < 4 and status = idle", re.compile("condition 2: expected a JSON pointer")),
    ]
    for pattern, condition, result in searches:
        page.get_by_label("Keys").fill(pattern)
        page.get_by_label("Filter").fill(condition)
        page.keyboard.press("Enter")
        expect(page.get_by_text(result, exact=True)).to_be_visible()


def test_a_series_is_drawn(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    series = grid.create_collection("levels", partitions=1, capture={"keys": "tank/*", "series": "1d"})
    now = int(time.time())
    series.put_many({f"t1/{(now - 600 * age) << 32:016x}": {"level": age, MARKUP: -age} for age in range(101)})
    page.goto(f"{nodes[0].url}/#/browse?collection=levels")
    expect(page.get_by_role("row", name="tank/t1")).to_contain_text(re.compile(r'"level": ?0,'))
    page.get_by_role("link", name="tank/t1").click()
    expect(page.locator(".legend li")).to_have_text(["mean 50", "min 0", "max 100"])
    expect(page.get_by_role("img", name="/level over time")).to_be_visible()
    page.get_by_label("Number").select_option(index=1)
    page.get_by_label("Last").select_option("hour")
    expect(page.locator(".legend li")).to_have_text(["mean -2.5", "min -5", "max 0"])
    for key, ages, fitting in ("young", [400, 0], "10 minutes"), ("older", [4000], "3 hours"):
        series.put_many({f"{key}/{(now - age) << 32:016x}": age for age in ages})
        page.goto(f"{nodes[0].url}/#/object?collection=levels&key={key}")
        expect(page.get_by_label("Last")).to_have_value(fitting)
    grid.delete_collection("levels")


@pytest.mark.parametrize("width", [1280, 390])
def test_a_chart_spans_its_range_and_shows_values(page: Page, nodes: list[Node], grid: odgm.Grid, width: int) -> None:
    def photograph(name: str) -> None:
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        if directory := os.environ.get("SCREENSHOTS"):
            page.screenshot(path=f"{directory}/{name}-{width}.png")

    series = grid.create_collection("past", partitions=1, capture={"keys": "amr/**", "series": "2d"})
    start = int(time.time()) - 18 * 3600
    series.put_many({f"7%2Fbattery/{(start + 1800 * step) << 32:016x}": {"level": 90 - step} for step in range(13)})
    page.set_viewport_size({"width": width, "height": 800})
    page.clock.set_system_time(time.time() - 5 * 3600)
    page.goto(f"{nodes[0].url}/#/object?collection=past&key=7%252Fbattery")
    extent = page.locator("path.reads").evaluate("(line) => [line.getBBox().x, line.getBBox().width]")
    assert extent == pytest.approx([25, 25], abs=1)
    expect(page.get_by_role("heading", level=1)).to_have_text("past / amr/7/battery")
    chart, readout = page.get_by_role("slider").first, page.locator(".readout")
    box = chart.evaluate("(chart) => chart.getBoundingClientRect().toJSON()")
    page.mouse.move(box["x"] + 0.375 * box["width"], box["y"] + 50)
    expect(readout.locator("li")).to_have_text(["mean 84", "min 84", "max 84"])
    photograph("series")
    page.mouse.move(0, 0)
    expect(readout).to_be_hidden()
    page.touchscreen.tap(box["x"] + 5, box["y"] + 50)
    expect(readout).to_contain_text("mean 90")
    for key, level in ("ArrowLeft", 90), ("ArrowRight", 89), ("End", 78):
        page.keyboard.press(key)
        expect(readout).to_contain_text(f"mean {level}")
    page.get_by_role("heading", level=1).tap(position={"x": 200, "y": 5})
    expect(readout).to_be_hidden()
    grid.delete_collection("past")

    page.get_by_role("link", name="Overview").click()
    page.get_by_role("slider", name="Requests per second").focus()
    # The cursor survives a refresh of the view, which removes this attribute.
    readout.evaluate("(shown) => { shown.id = 'old'; }")
    expect(page.locator(".readout:not(#old)")).to_contain_text("nowreads")
    photograph("traffic")


def test_the_console_names_stored_keys_as_the_node_does(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    captures: list[dict[str, object]] = [{"keys": "hall/**", "object_chunks": 2}, {"keys": "yard/r$*/pose"}, {"keys": "gate/open"}]
    site = grid.create_collection("site", partitions=1, capture=captures)
    names = ["hall", "hall/a", "hall/a/b", "hall/a/b/c/d", "hall/5%/ü@", "yard/r1/pose", "gate/open"]
    stored_names = {site.stored_key(name): name for name in names}
    stored_names |= {other: other for other in ("a%2fb", "a%ff", "yard%2F%2Fx%2Fpose", "yard%2F%2Fr1")}
    site.put_many(dict.fromkeys(stored_names, "1"))
    for key, name in stored_names.items():
        page.goto(f"{nodes[0].url}/#/object?collection=site&key={quote(key)}")
        expect(page.get_by_role("heading", level=1)).to_have_text("site / " + name.replace("b/c", "b / c"))
    page.goto(f"{nodes[0].url}/#/browse?collection=site&pattern=a%252Fb$*")
    expect(page.locator("tbody a")).to_have_text(["hall/a/b", "hall/a/b"])
    page.locator("tbody a").first.click()
    page.get_by_role("link", name="hall/a/b/c/d").click()
    page.get_by_role("button", name="Edit").click()
    expect(page.get_by_label("Key", exact=True)).to_have_value("hall/a/b/c/d")
    save(page, "2")
    expect(page.locator("pre")).to_have_text("2")
    grid.delete_collection("site")


def test_an_edit_keeps_the_rest_and_overwrites_nothing_unseen(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    things = grid.collection("default")
    things.put("edited", {"serial": 12345678901234567891}, ttl=3600, attachment=b"\x00\xff")
    page.goto(f"{nodes[0].url}/#/object?collection=default&key=edited")
    expect(page.get_by_label("Value")).to_have_text('{\n  "serial": 12345678901234567891\n}')

    page.get_by_role("button", name="Edit").click()
    save(page, "{")
    expect(page.get_by_role("alert")).to_have_text("The value is not valid JSON.")
    save(page, '{"name": "Zoë"}')
    expect(page.get_by_role("table", name="History").locator("tbody tr")).to_have_count(2)
    found = things.get("edited")
    assert found is not None
    assert (found.json(), found.attachment, found.encoding) == ({"name": "Zoë"}, b"\x00\xff", "application/json")
    expect(page.locator(".facts")).not_to_contain_text("never")

    page.get_by_role("button", name="Edit").click()
    things.put("edited", {"by": "another"})
    save(page, "{}")
    expect(page.get_by_role("alert")).to_contain_text("has changed since you opened it")
    page.get_by_role("button", name="Cancel").click()
    expect(page.get_by_label("Value")).to_contain_text("another")
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("button", name="Yes, delete").click()
    page.get_by_role("link", name="New object").click()
    assert things.get("edited") is None
    page.get_by_label("Key", exact=True).fill("a b&c+ü/..")
    save(page, "[1]")
    expect(page.get_by_role("button", name="Edit")).to_be_visible()
    assert [item.json() for item in things.list("a b&c+ü/..")] == [[1]]


def test_an_edit_keeps_the_deadline_whatever_the_browsers_clock(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    def deadline() -> int:
        return int(json.loads(nodes[0].http("/odgm/default/*/mission$*")).get("expires_unix_ms", 0))

    grid.collection("default").put("mission", "aisle 7", ttl=1800)
    before = deadline()
    page.clock.set_system_time(time.time() + 3600)
    page.goto(f"{nodes[0].url}/#/object?collection=default&key=mission")
    for ttl, expected in ("", before), ("none", 0):
        page.get_by_role("button", name="Edit").click()
        page.get_by_label("Time to live").fill(ttl)
        save(page, "aisle 8")
        expect(page.locator("pre")).to_have_text("aisle 8")
        assert deadline() == pytest.approx(expected, abs=DEADLINE * 1000)


@pytest.mark.parametrize(
    ("busy", "attachment", "conflict"),
    [("battery", b"", None), ("config", b"", "The key has changed"), ("battery", b"kept", "changes too often")],
)
def test_an_entry_is_edited_while_its_object_changes_before_every_write(
    page: Page, nodes: list[Node], grid: odgm.Grid, busy: str, attachment: bytes, conflict: str | None
) -> None:
    def interfere(route: Route) -> None:
        if route.request.method != "GET":
            grid.collection("default").put(f"busy/{busy}", "theirs")
        route.continue_()

    grid.collection("default").put("busy/config", "fast", attachment=attachment)
    before = stored(grid, "busy/config")
    page.goto(f"{nodes[0].url}/#/object?collection=default&key=busy/config")
    page.get_by_role("button", name="Edit").click()
    page.route("**/odgm/**", interfere)
    grid.collection("default").put("busy/battery", "80")
    save(page, "mine")
    if conflict:
        expect(page.get_by_role("alert")).to_contain_text(conflict)
        expect(page.get_by_label("Stored now")).to_have_text(["theirs"] if busy == "config" else [])
        assert stored(grid, "busy/config").value != b"mine"
        page.get_by_role("button", name="Overwrite").click()
    expect(page.locator("pre")).to_have_text("mine")
    after = stored(grid, "busy/config")
    assert (after.encoding, after.attachment) == (before.encoding, attachment)
    page.unroute_all(behavior="wait")


def test_relatives_of_json_are_edited_as_text(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    for key, encoding, text in ("json5", "text/json5", "{a: 1}"), ("lines", "application/x-ndjson", "1\n2"):
        grid.collection("default").put(key, b"0", encoding=encoding)
        page.goto(f"{nodes[0].url}/#/object?collection=default&key={key}")
        expect(page.locator("pre")).to_have_text("0")
        page.get_by_role("button", name="Edit").click()
        save(page, text)
        expect(page.locator("pre")).to_have_text(text)
        assert stored(grid, key).encoding == encoding


def test_json_with_many_tokens_is_shown_as_it_is_stored(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    cells = json.dumps([0] * 15_000)
    grid.collection("default").put("cells", cells)
    page.goto(f"{nodes[0].url}/#/object?collection=default&key=cells")
    assert page.get_by_label("Value").evaluate("(shown, text) => shown.innerHTML === text", cells)


def test_an_unseen_entry_is_deleted_only_on_request(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    grid.collection("default").put("doomed", "1")
    page.goto(f"{nodes[0].url}/#/object?collection=default&key=doomed")
    page.get_by_role("button", name="Delete").click()
    grid.collection("default").put("doomed/new", "2")
    page.get_by_role("button", name="Yes, delete").click()
    expect(page.locator(".notice")).to_contain_text("The object has changed")
    assert stored(grid, "doomed/new").value == b"2"
    page.get_by_role("button", name="Delete anyway").click()
    until(lambda: grid.collection("default").get("doomed/new") is None)


def test_the_history_of_a_deleted_key_shows_what_was_replaced(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    brief = grid.create_collection("brief", partitions=1, events={"retain": {"count": 20}})
    brief.put("old", MARKUP)
    until(lambda: brief.put_many({f"filler/{number}": "" for number in range(20)}) and not brief.history("old"))
    brief.transaction(then=[odgm.Delete("old"), odgm.Delete("filler/0")])
    brief.put_many({"old": "again", "filler/0": "again"})
    brief.delete("old")
    page.goto(f"{nodes[0].url}/#/browse?collection=brief")
    page.get_by_role("button", name="Show deleted keys").click()
    page.get_by_role("table", name="Deleted").get_by_role("link").click()
    expect(page.locator("[data-label=Replaced] > :first-child")).to_have_text(["again", "no value", MARKUP])

    grid.create_collection("merged", partitions=1, replication="mst", replicas=1).put("a", "1")
    page.goto(f"{nodes[0].url}/#/object?collection=merged&key=a")
    expect(page.get_by_role("table", name="History").locator("th")).to_have_text(["Time", "Change", "Value", "Revision"])


def test_ids_are_ordered_by_their_bytes(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    ids = [f"id{start}{end}" for start in ("A", "a", "ü", "\uff21", "😀") for end in ("", "-", "0")]
    keys = [key for name in ids for key in (name, f"{name}/z")]
    grid.collection("default").put_many(dict.fromkeys(keys, "1"))
    page.goto(f"{nodes[0].url}/#/browse?collection=default&pattern=id$*/**")
    expect(page.locator("tbody a")).to_have_text(keys)


def test_only_the_partitions_of_a_page_are_read(page: Page, tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.config["http"]["data"] = True
    with running([node]), odgm.connect(node.endpoint, timeout=DEADLINE) as grid:
        wide = grid.create_collection("wide", partitions=151)
        wide.put_many({f"k{number:03}": {"n": number} for number in range(170)})
        requests: list[str] = []
        page.on("request", lambda request: requests.append(request.url))
        page.goto(f"{node.url}/#/browse?collection=wide")
        expect(page.get_by_text("The first 50 keys of 170")).to_be_visible()
        assert len({url.split("/")[5] for url in requests if "preview=" in url}) == 51
        wide.put_many({f"a{number}": "before the shown keys" for number in range(100)})
        for count in (100, 150, 170):
            page.get_by_role("button", name="Show more").click()
            expect(page.locator("tbody a")).to_have_text([f"k{number:03}" for number in range(count)])
        assert [json.loads(text)["n"] for text in page.locator("tbody code").all_inner_texts()] == [*range(170)]
        page.goto(f"{node.url}/#/browse?collection=wide&where=/n>167")
        expect(page.locator("tbody a")).to_have_text(["k168", "k169"])


def test_only_what_is_shown_is_transferred(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    grid.collection("default").put("large", b"\xff" * 1_000_000)
    for number in range(150):
        grid.collection("default").put("pose", f"{number}:" + "p" * 2000)
    page.goto(nodes[0].url)
    for view, text, limit in [
        ("browse?collection=default&pattern=large$*", "binary, 976.6 KiB", 5_000),
        ("object?collection=default&key=large", "The first 1.0 KiB", 300_000),
        ("object?collection=default&key=pose", "The last 100 changes", 95_000),
    ]:
        page.evaluate("performance.clearResourceTimings()")
        page.goto(f"{nodes[0].url}/#/{view}")
        expect(page.locator("main")).to_contain_text(text)
        expect(page.locator("main")).not_to_contain_text("Loading")
        sizes = page.evaluate("performance.getEntriesByType('resource').map((it) => [it.name, it.decodedBodySize])")
        assert 0 < sum(size for url, size in sizes if "/odgm/" in url) < limit, sizes
    values = page.locator("[data-label=Value] code").all_inner_texts()
    assert [int(text.split(":")[0]) for text in values] == [*range(149, 49, -1)]


def test_entries_are_listed_and_values_downloaded(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    page.goto(f"{nodes[0].url}/#/object?collection=default&key=floor")
    expect(page.get_by_role("table", name="Entries").locator("a")).to_have_text(["floor/name", "floor/scan"])
    for link, text, name, content in [
        ("floor/scan", "00 01 02", "floor_scan.bin", SCAN),
        ("floor", "PNG, 640", "floor.png", png(640, 240)),
    ]:
        page.get_by_role("link", name=link, exact=True).click()
        expect(page.locator("main")).to_contain_text(text)
        with page.expect_download() as download:
            page.get_by_role("button", name="Download").click()
        assert (download.value.suggested_filename, download.value.path().read_bytes()) == (name, content)


def test_a_file_is_downloaded_and_its_chunks_are_not_listed(
    page: Page, nodes: list[Node], grid: odgm.Grid, tmp_path: Path
) -> None:
    (source := tmp_path / "map").write_bytes(os.urandom(1 << 20))
    maps = grid.create_collection("maps", partitions=1, limits={"value_bytes": "16KiB"})
    sha256 = maps.put_file("hall", source).sha256
    maps.put("hall/zone", "north")
    page.goto(f"{nodes[0].url}/#/browse?collection=maps")
    expect(page.get_by_role("table", name="Objects").locator("a")).to_have_text(["hall", "hall/zone"])
    page.get_by_role("link", name="hall", exact=True).click()
    for _ in "as a link", "with a login":
        expect(page.locator("pre.value")).to_have_text(f"SHA-256 {sha256}")
        with page.expect_download() as download:
            page.get_by_text("Download", exact=True).click()
        assert download.value.suggested_filename == "hall.bin"
        assert download.value.path().read_bytes() == source.read_bytes()
        page.evaluate("sessionStorage.setItem('odgm.authorization', 'Bearer any')")
        page.reload()
    grid.delete_collection("maps")


def test_only_raster_images_of_a_sane_size_are_drawn(page: Page, nodes: list[Node], grid: odgm.Grid) -> None:
    drawing = '<svg xmlns="http://www.w3.org/2000/svg" onload="alert(1)"/>'
    for key, value, encoding, text, images in [
        ("vector", drawing.encode(), "image/svg+xml", "Download", 0),
        ("damaged", png(16, 16)[:8] + MARKUP.encode(), "image/png", "The image is damaged", 0),
        ("vast", png(8000, 8000), "image/png", "too large to show: 8000 × 8000", 0),
        ("disguised", png(16, 16) + MARKUP.encode() + SCAN, "text/html", "PNG, 16 × 16", 1),
    ]:
        grid.collection("default").put(key, value, encoding=encoding)
        page.goto(f"{nodes[0].url}/#/object?collection=default&key={key}")
        expect(page.locator("main")).to_contain_text(text)
        assert page.locator("main img, main svg").count() == images
    tab = page.context.new_page()
    tab.goto(str(page.locator("main img").get_attribute("src")))
    assert tab.evaluate("document.contentType") == "image/png"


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
        ("robot1", "History"),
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
        expect(page.locator(".actions > *")).to_have_text(["Download", "You may not change this key."])
        page.get_by_role("link", name="Overview").click()
        expect(page.locator("main")).to_contain_text("Only administrators")


@pytest.mark.needs("nginx")
def test_the_console_and_events_work_behind_nginx(page: Page, nodes: list[Node], tmp_path: Path) -> None:
    [location] = re.findall(r"```nginx\n(.*?)```", (REPOSITORY / "docs/build/http.md").read_text(), re.DOTALL)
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
        fleet.put_many({fleet.stored_key(f"fleet/r{n}/{name}"): "1" for n in range(60) for name in ("pose", "load")})
        page.goto(f"{node.url}/#/browse?collection=fleet&pattern=fleet/**/pose")
        expect(page.locator(".footer p")).to_have_text("The first 50 keys of 60")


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


@pytest.mark.needs("curl")
def test_the_examples_of_the_manual_succeed(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.config["http"]["data"] = True
    script = re.findall(r"```sh\n(.*?)```", (REPOSITORY / "docs/build/http.md").read_text(), re.DOTALL)[0]
    with running([node]), odgm.connect(node.endpoint, timeout=DEADLINE) as grid:
        script = script.replace("http://127.0.0.1:8090", node.url)
        printed = subprocess.check_output(["bash", "-ec", script], text=True, env=os.environ | {"no_proxy": "*"})
        assert [line for line in printed.splitlines() if "Oslo" in line and '"kind"' not in line]
        assert grid.admin("collections/robots")["partitions"] == 8
