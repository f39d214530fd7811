"""Web pages of other origins, the OpenAPI description, and what only HTTP offers, against real nodes.

With SCREENSHOTS=DIR, the dashboard is saved there. EXAMPLES is the number of generated requests for each operation.
"""

import base64
import functools
import http.client
import http.server
import importlib
import io
import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import jsonschema_rs
import odgm
import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis.configuration import set_hypothesis_home_dir
from hypothesis.strategies import SearchStrategy
from nodes import DEADLINE, PROGRAM, REPOSITORY, Node, prepare_cluster, running, until
from playwright.sync_api import Browser, Page, expect

MARKUP = "<img src=x onerror=alert(1)>"
expect.set_options(timeout=DEADLINE * 1000)
# Chromium aborts its requests when an interface of its network changes, as when another test starts a container.
pytestmark = pytest.mark.own_network


@pytest.fixture(scope="module")
def origin() -> Iterator[str]:
    """Serves the examples. Under 127.0.0.1, the same server is an origin that is not listed."""
    files = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(REPOSITORY / "examples"))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), files) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://localhost:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, origin: str) -> Iterator[Node]:
    node = Node(tmp_path_factory.mktemp("web"))
    node.config["http"] |= {"data": True, "origins": ["https://Dash.example", "http://[::1]", origin]}
    with running([node]):
        yield node


@pytest.fixture(scope="module")
def grid(node: Node) -> Iterator[odgm.Grid]:
    with odgm.connect(node.endpoint, timeout=DEADLINE) as grid:
        yield grid


@pytest.fixture
def page(browser: Browser, origin: str) -> Iterator[Page]:
    with browser.new_context() as context:
        page, errors = context.new_page(), []
        page.set_default_timeout(DEADLINE * 1000)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(f"{origin}/dashboard.html")
        yield page
    assert not errors


def call(node: Node, method: str, path: str, body: str | None = None, **headers: str) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection(node.url.removeprefix("http://"), timeout=DEADLINE)
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request(method, path, body, named | {"Connection": "close"})
    return connection.getresponse()


def lines(node: Node, path: str) -> list[Any]:
    """Returns the lines of a list or replay, which must match the OpenAPI description and the list as an array."""
    found = [json.loads(line) for line in node.http(f"/odgm/{path}").splitlines()]
    components = json.loads(node.http("/openapi.json"))["components"]
    jsonschema_rs.validate({"items": {"$ref": "#/components/schemas/Line"}, "components": components}, found)
    assert json.loads(node.http("/odgm/" + re.sub(r"\*+", r"\g<0>.json", path, count=1))) == found
    return found


def connect(page: Page, **fields: str) -> None:
    for name, value in fields.items():
        page.locator(f"[name={name}]").fill(value)
    page.get_by_role("button", name="Connect").click()


def from_manual(language: str, node: Node) -> str:
    [text] = re.findall(f"```{language}\n(.*?)```", (REPOSITORY / "docs/build/http.md").read_text(), re.DOTALL)
    return str(text).replace("http://127.0.0.1:8090", node.url)


def test_what_is_no_origin_is_refused() -> None:
    ends = "", "*.example", "a.example/", "a.example:443", "a.example:", "a.example:99999", "me@a.example"
    for wrong in "*", "null", "a.example", *(f"https://{end}" for end in ends):
        command = [str(PROGRAM), "config", "check", "--set", f"http.origins={json.dumps([wrong])}"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode and "must be origins" in done.stderr, wrong


def test_only_listed_origins_are_admitted(node: Node) -> None:
    path, listed = "/odgm/default/*/forged", "https://dash.example"
    for other in "null", "http://dash.example", f"{listed}:8443", f"{listed}.example", "https://a.dash.example":
        for method in "OPTIONS", "PUT", "GET":
            response = call(node, method, path, Origin=other, Access_Control_Request_Method="PUT")
            assert (response.status, response.headers["Access-Control-Allow-Origin"]) == (403, None)
    for host, status in ("rebound.example", 403), ("localhost", 404):
        response = call(node, "GET", path, Origin=listed, Host=host)
        assert (response.status, response.headers["Access-Control-Allow-Origin"]) == (status, listed)
        assert (response.headers["Vary"], response.headers["Access-Control-Allow-Credentials"]) == ("Origin", None)


def test_a_page_sends_conditions_and_reads_all_headers(page: Page, node: Node, grid: odgm.Grid) -> None:
    script = """async (url) => {
        const headers = { "Content-Type": "a/b", "If-None-Match": "*", "Idempotency-Key": "1", "Odgm-Attachment": "AA==" };
        await fetch(`${url}?ttl=1h`, { method: "PUT", headers, body: "1" });
        const read = await fetch(`${url}?preview=1`);
        const send = async (method, name) => (await fetch(url, { method, headers: { [name]: read.headers.get("ETag") } })).status;
        return [[...read.headers.keys()], await send("GET", "If-None-Match"), await send("PUT", "If-Match"), await send("DELETE", "If-Match")];
    }"""
    names, *statuses = page.evaluate(script, f"{node.url}/odgm/default/*/tagged")
    ros_type = {"name": "plant/msg/Level", "definition": "uint8 percent\n"}
    grid.admin("collections/levels", "create", {"partitions": 1, "capture": [{"keys": "0/level/*/*", "ros_type": ros_type}]})
    script = """async (url) => {
        await fetch(url, { method: "PUT", body: Uint8Array.of(0, 1, 0, 0, 87) });
        return [...(await fetch(url)).headers.keys()];
    }"""
    names += page.evaluate(script, f"{node.url}/level")
    described = json.loads(node.http("/openapi.json"))["components"]["responses"]["Value"]["headers"]
    assert statuses == [304, 200, 412] and {name.lower() for name in described} <= set(names)

    with page.expect_console_message(lambda line: line.text == '{"battery": 80}'):
        page.evaluate(f"async () => {{ {from_manual('js', node)} }}")


def test_the_dashboard_follows_and_commands_the_fleet(page: Page, node: Node, grid: odgm.Grid) -> None:
    fleet = grid.create_collection("fleet")
    fleet.put_many({f"r{number}": {"status": "idle", "battery": 15 * number} for number in range(1, 5)})
    connect(page, grid=f"{node.url}/odgm", collection="fleet")
    expect(page.get_by_role("status")).to_have_text("Live: 4 robots")
    fleet.merge("r2", {"status": "busy"})
    fleet.delete("r3")
    fleet.put(MARKUP, b"\xff")
    expect(page.locator("h2")).to_have_text([MARKUP, "r1", "r2", "r4"])
    page.get_by_label("r1").get_by_role("button").click()
    expect(page.locator("main span")).to_have_text(["no state", "idle · 15 % · to dock", "busy · 30 %", "idle · 60 %"])
    for width in 1280, 390:
        page.set_viewport_size({"width": width, "height": 700})
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        for is_dark in (False, True) if (directory := os.environ.get("SCREENSHOTS")) else ():
            page.emulate_media(color_scheme="dark" if is_dark else "light")
            page.screenshot(path=f"{directory}/dashboard-{width}-{'dark' if is_dark else 'light'}.png")

    page.goto(page.url.replace("localhost", "127.0.0.1"))
    connect(page, grid=f"{node.url}/odgm", collection="fleet")
    expect(page.get_by_role("status")).to_contain_text("is not in its http.origins")


def test_the_dashboard_obeys_roles_and_survives_a_restart(page: Page, origin: str, tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.config["http"] |= {"data": True, "origins": [origin]}
    node.config["cluster"]["root"] = "site/a"
    node.config["access"] = {"users": {it: {"password": "pässword 1", "roles": [it]} for it in ("admin", "reader")}}
    admin = "Basic " + base64.b64encode("admin:pässword 1".encode()).decode()
    with running([node]):
        assert "/site/a/@meta/{collection}" in json.loads(node.http("/openapi.json"))["paths"]
        assert call(node, "PUT", "/site/a/default/*/r1", "{}", Authorization=admin).status == 200
        connect(page, grid=f"{node.url}/site/a")
        expect(page.get_by_role("status")).to_have_text("Stopped: a user name and a password are required")
        connect(page, user="reader", password="pässword 1")
        page.get_by_role("button", name="Send to dock").click()
        expect(page.get_by_role("alert")).to_contain_text("reader may not")
    expect(page.get_by_role("status")).to_contain_text("Reconnecting")
    with running([node]):
        assert call(node, "PUT", "/site/a/default/*/r2", "{}", Authorization=admin).status == 200
        assert call(node, "DELETE", "/site/a/default/*/r1", Authorization=admin).status == 200
        expect(page.locator("h2")).to_have_text(["r2"])


def test_pages_report_an_outage_and_then_catch_up(page: Page, origin: str, tmp_path: Path) -> None:
    """One frozen node is every kind of outage at once: of the page's node, of one partition, and of all watched ones."""
    nodes = prepare_cluster(tmp_path, {"name": "default", "replicas": 3}, {"name": "fleet", "partitions": 3, "replicas": 1})
    for node in nodes:
        node.config["http"] |= {"data": True, "origins": [origin]}
    own, _, frozen = nodes

    def tab(url: str = page.url) -> Page:
        opened = page.context.new_page()
        opened.goto(url)
        return opened

    def record(name: str, key: str) -> None:
        script = """([name, url]) => {
            const [source, log] = [new EventSource(url), Object.assign(document.createElement("p"), { id: name })];
            document.body.append(log);
            for (const type of ["open", "put", "stale", "live", "busy", "compacted"]) {
                source.addEventListener(type, ({ data }) => log.append(`${JSON.parse(data ?? "{}").value ?? type};`));
            }
        }"""
        plain.evaluate(script, [name, f"{own.url}/odgm/@ev/fleet/*/{key}"])

    with running(nodes), odgm.connect(own.endpoint, timeout=DEADLINE) as grid:
        fleet = grid.collection("fleet")
        fleet.put_many({f"r{number}": {"status": "idle", "battery": 80} for number in range(8)})
        shards = json.loads(own.http("/odgm/@meta/fleet"))["shards"]
        hosts = {key["object"]: shards[key["partition"]]["replicas"] for key in lines(own, "fleet/**")}
        lost = sorted(name for name in hosts if hosts[name] == [frozen.name])
        kept = min(hosts.keys() - lost)
        stalled, plain = tab(), tab()
        connect(page, grid=f"{own.url}/odgm", collection="fleet")
        connect(stalled, grid=f"{frozen.url}/odgm")
        tail, stalled_tail = tab(f"{own.url}/#/tail?collection=fleet"), tab(f"{frozen.url}/#/tail?collection=default")
        states = [it.get_by_role("status").first for it in (page, tail, stalled, stalled_tail)]
        script = from_manual("js", frozen).replace("console.log", "document.querySelector('main').append")
        plain.evaluate(f"async () => {{ {script} }}")
        record("one", lost[0])
        expect(plain.locator("#one")).to_have_text("open;")
        expect(plain).to_have_title("Live")
        for state in states:
            expect(state).to_contain_text("live", ignore_case=True)

        with frozen.frozen():
            record("late", "*")
            for state in states[:2]:
                expect(state).to_contain_text("stale", ignore_case=True)
            expect(page.locator("article[inert] h2")).to_have_text(lost)
            fleet.merge(kept, {"status": "busy"})
            expect(page.get_by_label(kept)).to_contain_text("busy")
            expect(tail.locator("tbody a")).to_have_text([kept])
            for width in (1280, 390) if (directory := os.environ.get("SCREENSHOTS")) else ():
                for name, shown in ("dashboard", page), ("events", tail):
                    shown.set_viewport_size({"width": width, "height": 700})
                    shown.screenshot(path=f"{directory}/{name}-stale-{width}.png")
            connect(page)
            expect(page.locator("h2")).to_have_text(sorted(hosts.keys() - lost))
            expect(plain.locator("#late")).to_contain_text("stale;")
            expect(plain.locator("#one")).to_contain_text("busy;")
            expect(plain).to_have_title("Stale")
            for state in states[2:]:
                expect(state).to_contain_text("reconnecting", ignore_case=True)
            grid.collection("default").put("r1", "missed")

        fleet.put(lost[0], "back")
        expect(plain.locator("#one")).to_contain_text("back;")
        expect(plain.locator("#late")).to_contain_text("compacted;")
        expect(plain.locator("main")).to_have_text('{"battery": 80}missed')
        expect(stalled_tail.locator("tbody")).to_contain_text("missed")
        expect(states[0]).to_have_text("Live: 8 robots")
        for state in states:
            expect(state).to_contain_text("live", ignore_case=True)


def test_wrong_options_of_streams_and_arrays_are_refused(node: Node) -> None:
    def refusal(response: http.client.HTTPResponse) -> tuple[int, str, str]:
        error = json.load(response)
        return response.status, error["code"], error["message"]

    causes = {"heartbeat=5s": "heartbeat must be 1 or 0", "after=x": "after must be the id of an event"}
    for wrong, cause in causes.items():
        response = call(node, "GET", f"/odgm/@ev/default/**?{wrong}", Accept="text/event-stream")
        assert refusal(response) == (400, "INVALID_PARAMETER", cause)
    response = call(node, "PUT", "/odgm/default/*.json?key=a", "1")
    assert refusal(response) == (405, "UNSUPPORTED", "a list can only be read")


def test_http_and_the_command_line_read_filters_alike(node: Node, grid: odgm.Grid) -> None:
    texts = {"a": "idle", "b": "salt and pepper", "c": "x or /n = 1", "d": "OR", "e": "it's ü?a=b&c", "f": "1"}
    texts["g"] = "idle or busy"
    grid.create_collection("words", partitions=1).put_many({key: {"s": text, "n": 1} for key, text in texts.items()})
    for text, key in {
        "/n < 2 AND /s = 'idle'": "a",
        '/s==idle&&"/n">=1': "a",
        "/s = salt and pepper  and  /n = 1": "b",
        '/s = "x or /n = 1" and /n != 2': "c",
        "/s = OR": "d",
        "/s = idle or busy": "g",
        "/s = it's ü?a=b&c": "e",
        "/s = '1'": "f",
    }.items():
        assert [line["object"] for line in lines(node, f"words/**?where={quote(text)}")] == [key], text
        assert [line["object"] for line in node.run("list", "words", "--where", text)] == [key], text
    for text, problem in {
        "/n = 1 or 2": "'or' is not supported",
        "/n=1||/n=2": "'or' is not supported",
        "/s = idle and n = 1": "condition 2: expected a JSON pointer",
        "/n = 1 and idle": "condition 2: expected POINTER",
        "/s = idle and": "condition 2: expected POINTER",
        "/s = idle, /n = 1": "join conditions",
        "/s = 'idle' /n = 1": "join conditions",
        "/s = 'idle": "closing quote",
        " and ".join(["/n = 1"] * 17): "the limit is 16",
    }.items():
        response = call(node, "GET", f"/odgm/words/**?where={quote(text)}")
        assert response.status == 400 and problem in json.load(response)["message"], text
        assert problem in node.run("list", "words", "--where", text, code=2)


def test_a_preview_has_the_start_and_the_size(node: Node, grid: odgm.Grid) -> None:
    grid.create_collection("cut", partitions=1).put_many({"a": "€" * 9000, "b": b"abcd\xff", "c": "", "d/e": "1"})
    expected = [("€", None, 27000), (None, "YWJjZA==", 5), ("", None, 0)]
    for path, more in ("cut/*/*", [(None, None, None)]), ("@ev/cut/*/*", []):
        found = lines(node, f"{path}?preview=4")
        assert [(it.get("value"), it.get("base64"), it.get("size")) for it in found] == [*expected, *more]
    read = call(node, "GET", "/odgm/cut/*/a?preview=4")
    assert (read.read().decode(), read.headers["Odgm-Size"]) == ("€", "27000")
    with call(node, "GET", "/odgm/@ev/cut/*/a?preview=4&from=1", Accept="text/event-stream") as stream:
        event = next(json.loads(line[6:]) for line in stream if line.startswith(b"data: "))
    assert (event["value"], event["size"]) == ("€", 27000)
    for wrong in "preview=4097", "preview=1&keys=1", "last=1", "preview=1&last=0", "preview=1&last=1&from=1":
        assert call(node, "GET", f"/odgm/@ev/cut/**?{wrong}").status == 400, wrong


def test_last_returns_the_end_of_the_retained_history(node: Node, grid: odgm.Grid) -> None:
    log = grid.create_collection("log", partitions=1, events={"retain": {"count": 1500}})
    assert lines(node, "@ev/log/**?preview=9&last=5") == []
    for name, count in ("gone", 2000), ("burst", 1200), ("few", 3), ("new", 200):
        log.put_many({f"{name}/{number}": "1" for number in range(count)})
    until(lambda: call(node, "GET", "/odgm/@ev/log/**?from=1000&limit=1").status == 410)
    for name in "burst", "few", "new", "none":
        whole = lines(node, f"@ev/log/*/{name}/*?preview=9")
        for last in 1, 200:
            *changes, end = lines(node, f"@ev/log/*/{name}/*?preview=9&last={last}&end=1")
            assert (changes, end["count"], end["next"]) == (whole[-last:], len(changes), "3404")


def test_earlier_states_and_replaced_values_are_read(node: Node, grid: odgm.Grid) -> None:
    past = grid.create_collection("past", partitions=2, events={"retain": {"count": 20}})
    past.put_many(dict.fromkeys("abcd", "right"))
    past.put("a", b"\xff")
    past.delete("a")
    at = quote(str(past.history("a")[1].time))
    assert node.http(f"/odgm/past/*/a?at={at}") == "right"
    assert [it["value"] for it in lines(node, f"past/*/*?at={at}")] == ["right"] * 4
    none, text, binary = (it["previous"] for it in lines(node, "@ev/past/*/a?previous=1"))
    assert (none, text["value"], binary["base64"]) == (None, "right", "/w==")
    with call(node, "GET", "/odgm/@ev/past/*/a?previous=1&preview=2&from=1", Accept="text/event-stream") as stream:
        replaced = (json.loads(line[6:])["previous"] for line in stream if line.startswith(b"data: "))
        assert (next(replaced), next(replaced)) == (None, text | {"value": "ri", "size": 5})
    for wrong in "past/*/a?at=600", "past/*/*?at=2100-01-01T00:00:00Z", "@ev/past/**?previous=1":
        assert call(node, "GET", f"/odgm/{wrong}", Accept="text/event-stream").status == 400, wrong

    assert past.partition("a") == 1
    until(lambda: past.put_many({f"a/{number}": "" for number in range(20)}) and not past.history("a"))
    refused = call(node, "GET", f"/odgm/past/*/*?at={at}")
    assert refused.status == 410 and "earliest" in json.load(refused)


def test_an_invalid_request_id_is_refused(node: Node) -> None:
    for rid in "", "x" * 65:
        assert call(node, "PUT", "/odgm/default/*/a", Idempotency_Key=rid).status == 400
        assert call(node, "PUT", f"/odgm/default/*/a?rid={rid}").status == 400


def test_traffic_is_counted(node: Node, grid: odgm.Grid) -> None:
    def counts() -> dict[str, int]:
        return {name: int(count) for name, count in re.findall(r"(?m)^odgm_http_(\S+) (\d+)$", node.http("/metrics"))}

    grid.collection("default").put("counted", "1")
    before = counts()
    assert call(node, "BREW", "/odgm/default/*/counted").status == 405
    with call(node, "GET", "/odgm/@ev/default/*/counted?from=1", Accept="text/event-stream") as stream:
        assert b"event: put\n" in stream
    grown = {name: count - before.get(name, 0) for name, count in counts().items()}
    assert grown['requests_total{route="data",method="other",status="405"}'] == 1
    assert (grown["connections_total"], grown["event_streams_total"], grown["events_total"]) == (3, 1, 1)


def test_a_generated_client_uses_the_grid(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("no_proxy", "*")
    (tmp_path / "config.yaml").write_text("post_hooks: []")
    options = f"--url {node.url}/openapi.json --meta none --output-path grid --config config.yaml --fail-on-warning"
    subprocess.run([sys.executable, "-m", "openapi_python_client", "generate", *options.split()], cwd=tmp_path, check=True)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "manual.py").write_text(from_manual("python", node))
    manual, models, types = map(importlib.import_module, ["manual", "grid.models", "grid.types"])
    assert capsys.readouterr().out.splitlines() == ["""b'{"battery":80}'""", 'r7 {"battery":80}']
    unused = {path.stem for path in (tmp_path / "grid/api/default").glob("[a-z]*.py")}

    def use(name: str, *path: object, **options: object) -> Any:
        unused.discard(name)
        if "op" in options:
            options["op"] = getattr(models, f"{name.title().replace('_', '')}Op")(options["op"])
        if isinstance(body := options.get("body"), bytes):
            options["body"] = types.File(io.BytesIO(body))
        result = importlib.import_module(f"grid.api.default.{name}").sync(*path, client=manual.client, **options)
        return result.payload.read() if isinstance(result, types.File) else result

    assert use("change_collection", "jobs", op="create", body=models.Description(partitions=1))["partitions"] == 1
    assert (use("list_", "jobs", "*", key="*"), use("get_object", "jobs", "a").code) == ([], "NOT_FOUND")
    for kind, *key in ("object", "ü b"), ("entry", "a", "n"):
        assert use(f"put_{kind}", "jobs", *key, body=0).version == 1
        assert use(f"change_{kind}", "jobs", *key, op="increment", by=2).value == "2"
        assert use(f"get_{kind}", "jobs", *key) == b"2"
        assert use(f"delete_{kind}", "jobs", *key).revision
    assert [change.kind for change in use("changes", "jobs", "*", key="ü b")] == ["put", "put", "delete"]
    assert "delete" in use("watch", "jobs", "*", key="ü b")
    assert use("put_bytes", "jobs", key="raw", body=b"\xff").revision
    assert use("get_near", "jobs", key="raw") == b"\xff"
    listed, end = use("list_", "jobs", "*", key="*", end=models.ListEnd(1))
    assert (listed.base64, end.count) == ("/w==", 1)
    assert use("change_partition", "jobs", 0, op="peek").partition == 0
    assert use("change_partition", "jobs", 0, op="claim", ttl="1h", body=b"worker").object_ == "raw"
    assert use("get_entry", "jobs", "raw", "claim") == b"worker"
    assert use("change_bytes", "jobs", key="dock", op="lock", ttl="1h", body=b"holder").value
    transaction = models.Transaction.from_dict({"then": [{"increment": {"object": "done"}}]})
    assert use("change_partition", "jobs", 0, op="txn", body=transaction).results[0].value == "1"

    assert use("get_meta", "jobs").partitions == use("get_collection", "jobs").partitions == 1
    assert "jobs" in [it.collection for it in use("list_collections")]
    assert use("list_nodes")[0].name == use("get_node", node.name).name == use("get_shard", "jobs", 0)["serving"]
    assert use("list_robots") == []
    for report in (
        *map(use, ["get_cluster", "get_health", "get_status"]),
        use("change_cluster", op="finalize"),
        use("change_node", node.name, op="undrain"),
        use("change_shard", "jobs", 0, op="check"),
    ):
        assert report.to_dict() and not isinstance(report, models.Refusal)
    assert all(use(name).strip() for name in ("get_liveness", "get_readiness", "get_metrics"))
    assert not unused


def exercise(cases: SearchStrategy[schemathesis.Case[Any]], count: int, **path: str) -> set[int]:
    """Sends generated requests, checks each response against the description, and returns the statuses."""
    statuses = set()
    checks = [
        schemathesis.checks.not_a_server_error,
        schemathesis.checks.status_code_conformance,
        schemathesis.checks.content_type_conformance,
        schemathesis.checks.response_headers_conformance,
        schemathesis.checks.response_schema_conformance,
    ]

    @seed(1)
    @settings(max_examples=count, deadline=None, phases=[Phase.generate], suppress_health_check=list(HealthCheck))
    @given(cases)
    def send(case: schemathesis.Case[Any]) -> None:
        case.path_parameters.update({name: value for name, value in path.items() if name in case.path_parameters})
        # A short timeout rightly ends in 504.
        case.query.pop("timeout", None)
        statuses.add(case.call_and_validate(checks=checks, timeout=DEADLINE).status_code)

    send()
    return statuses


def test_the_node_behaves_as_its_openapi_description_says(
    node: Node, grid: odgm.Grid, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "*")
    set_hypothesis_home_dir(tmp_path)
    schema = schemathesis.openapi.from_url(f"{node.url}/openapi.json")
    schema.validate()
    for operation in (schema[path][method] for path in schema for method in schema[path] if method != "parameters"):
        grid.collection("default").put_many({"alice": {"battery": 1}, "alice/state": {}})
        for example in operation.get_strategies_from_examples() or [operation.as_strategy()]:
            assert exercise(example, 1) == {200}, operation.label
        # Arbitrary administration would remove the node or the collection.
        if not operation.label.startswith("POST /odgm/@admin"):
            exercise(operation.as_strategy(), int(os.environ.get("EXAMPLES", "5")), collection="default")
