"""ROS messages and MCAP files, compared with the libraries rosbags and mcap. With SCREENSHOTS=DIR, views are saved."""

import dataclasses
import io
import json
import math
import os
import random
import struct
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy
import pytest
import zenoh
from mcap.reader import NonSeekingReader, make_reader
from nodes import DEADLINE, PROGRAM, Node, running, until
from playwright.sync_api import Browser, expect
from rosbags.highlevel import AnyReader
from rosbags.interfaces import Nodetype
from rosbags.rosbag2 import Reader
from rosbags.typesys import Stores, get_types_from_msg, get_typestore

BATTERY, MAP, OWN = "sensor_msgs/msg/BatteryState", "nav_msgs/msg/OccupancyGrid", "own/msg/Bounded"
STORE: Any = get_typestore(Stores.LATEST)
STORE.register(get_types_from_msg("bool flag\nstring<=3 name\nuint64[<=2] counts", OWN))
OTHER_HASH = "RIHS01_" + "0" * 64
START = int(time.time()) - 3000
expect.set_options(timeout=DEADLINE * 1000)
# Chromium aborts its requests when an interface of its network changes, as when another test starts a container.
pytestmark = pytest.mark.own_network


def generate(kind: Any, detail: Any, chance: random.Random) -> tuple[Any, Any]:
    """Returns a random value for rosbags, and the JSON that it must decode to."""
    if kind == Nodetype.NAME:
        fields = {name: generate(field[0], field[1], chance) for name, field in STORE.fielddefs[detail][1]}
        shown = {name: pair[1] for name, pair in fields.items() if name != "structure_needs_at_least_one_member"}
        return STORE.types[detail](*(pair[0] for pair in fields.values())), shown
    if kind != Nodetype.BASE:
        (inner, element), bound = detail
        length = bound if kind == Nodetype.ARRAY else chance.randint(0, min(bound or 3, 3))
        pairs = [generate(inner, element, chance) for _ in range(length)]
        values: Any = [pair[0] for pair in pairs]
        if inner == Nodetype.BASE and element[0] != "string":
            values = numpy.array(values, {"char": "uint8"}.get(element[0], element[0]))
        return values, [pair[1] for pair in pairs]
    name, bound = detail
    value: Any
    if name == "string":
        value = "".join(chance.choices("ab" if bound else 'a"\\\nü😀', k=chance.randint(0, min(bound or 5, 5))))
    elif name == "bool":
        value = chance.random() < 0.5
    elif name.startswith("float"):
        value = float(f"{chance.uniform(-1e3, 1e3):.{6 if name == 'float32' else 17}g}")
        special = [(math.nan, "NaN"), (math.inf, "Infinity"), (-math.inf, "-Infinity")]
        return chance.choice(special) if chance.random() < 0.1 else (value, value)
    else:
        limits = numpy.iinfo({"char": "uint8"}.get(name, name))
        value = chance.choice([limits.min, limits.max, chance.randint(limits.min, limits.max)])
    # A byte is signed in rosbags, and unsigned in ROS.
    return value, value % 256 if name == "byte" else value


def message(name: str, /, **fields: Any) -> bytes:
    filled = dataclasses.replace(generate(Nodetype.NAME, name, random.Random(1))[0], **fields)
    return bytes(STORE.serialize_cdr(filled, name))


def key(topic: str, name: str, version: str = "", domain: int = 0) -> str:
    return f"{domain}/{topic}/{name.replace('/msg/', '::msg::dds_::')}_/{version or STORE.hash_rihs01(name)}"


def define(folder: Path, name: str, text: str) -> None:
    (folder / name).parent.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}.msg").write_text(text)


@dataclasses.dataclass
class Site:
    node: Node
    session: zenoh.Session
    installation: Path

    def run(self, line: str, *more: str | Path, code: int = 0, given: bytes = b"", **env: str) -> tuple[bytes, str]:
        env = {"AMENT_PREFIX_PATH": f"/missing:{self.installation}", "ODGM_CONNECT": self.node.endpoint} | env
        command = [PROGRAM, "--timeout", f"{DEADLINE}s", *line.split(), *more]
        done = subprocess.run(list(map(str, command)), env=env, input=given, capture_output=True, check=False)
        assert done.returncode == code, done.stderr.decode()
        return done.stdout, done.stderr.decode()

    def json(self, line: str, *more: str) -> Any:
        return json.loads(self.run(line, *more)[0])

    def http(self, path: str, method: str = "GET", body: bytes | None = None) -> tuple[int, bytes]:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(urllib.request.Request(self.node.url + path, body, method=method), None, DEADLINE) as got:
                return got.status, got.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    def lines(self, path: str) -> list[Any]:
        status, body = self.http(path)
        assert status == 200, body
        return [json.loads(line) for line in body.splitlines()]

    def publish(self, name: str, payload: bytes, second: int = 0) -> None:
        """Publishes the newest sample of a key, until it is stored."""
        stamp = zenoh.Timestamp(zenoh.NTP64(START + second, 0), zenoh.TimestampId(b"\1"))

        def is_stored() -> bool:
            self.session.put(name, payload, timestamp=stamp, congestion_control=zenoh.CongestionControl.BLOCK)
            return any(reply.ok and reply.ok.payload.to_bytes() == payload for reply in self.session.get(name))

        until(is_stored)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("ros")
    for name in STORE.fielddefs:
        define(directory / "share", name, STORE.generate_msgdef(name, ros_version=2)[0].split("=" * 80)[0])
    node = Node(directory)
    node.config["http"]["data"] = True
    config = zenoh.Config.from_json5(json.dumps({"mode": "client", "connect": {"endpoints": [node.endpoint]}}))
    with running([node]), zenoh.open(config) as session:
        yield Site(node, session, directory)


@pytest.fixture(scope="module")
def battery(site: Site) -> Site:
    """A series with a truncated message, a NaN, and then one message per minute from 0.99 down to 0.8."""
    site.run(f"collection create battery --ros-topic /battery_state --ros-type {BATTERY} --series 30d")
    levels = [message(BATTERY, percentage=level / 100) for level in [math.nan, *range(99, 79, -1)]]
    for minute, payload in enumerate([message(BATTERY)[:20], *levels]):
        site.publish(key("battery_state", BATTERY), payload, 60 * minute)
    return site


def test_every_standard_type_is_decoded_and_exported_in_both_byte_orders(site: Site, tmp_path: Path) -> None:
    names, chance = sorted(STORE.fielddefs), random.Random(7)
    assert len(names) > 150
    for first in range(0, len(names), 16):
        group, sent, wanted = names[first : first + 16], {}, {}
        topics = " ".join(f"--ros-topic /*/{name} --ros-type {name}" for name in group)
        site.run(f"collection create all{first} --partitions 1 {topics}")
        for name, order in [(name, order) for name in group for order in ("little", "big")]:
            topic = f"/{order}/{name}"
            value, wanted[topic] = generate(Nodetype.NAME, name, chance)
            sent[topic] = bytes(STORE.serialize_cdr(value, name, little_endian=order == "little"))
            site.publish(key(topic[1:], name), sent[topic])
        listed = site.json(f"list all{first} --values -o json")
        assert {it["ros_topic"]: it.get("decode_error") or json.loads(it["value"]) for it in listed} == wanted
        (tmp_path / "all.mcap").write_bytes(site.run(f"export all{first} --format mcap")[0])
        with AnyReader([tmp_path / "all.mcap"]) as bag:
            for channel, _, data in bag.messages():
                value, is_little = bag.deserialize(data, channel.msgtype), "/little/" in channel.topic
                again = bag.typestore.serialize_cdr(value, channel.msgtype, little_endian=is_little)
                assert bytes(again) == sent.pop(channel.topic)
        assert not sent


def test_commands_read_the_fields_of_a_series_by_its_topic(battery: Site) -> None:
    assert battery.json("get battery/battery_state")["percentage"] == 0.8
    assert battery.run("get battery/battery_state --raw")[0] == message(BATTERY, percentage=0.8)
    cut, unknown, *_ = battery.json("history battery/battery_state -o json")
    assert "beyond the end" in cut["decode_error"] and json.loads(unknown["value"])["percentage"] == "NaN"
    assert b"\tcannot decode: " in battery.run("history battery/battery_state")[0]
    assert "base64" in battery.json("history battery/battery_state --limit 1 --raw -o json")[0]
    [interval] = battery.json("history battery/battery_state --step 36500d --of /percentage -o json")
    summary = {"count": 20, "min": 0.8, "max": 0.99, "mean": pytest.approx(0.895), "undecodable": 1}
    assert json.loads(interval["value"]) == summary
    [reply] = battery.session.get("0/battery_state/*/*?_time=[..];step=36500d;of=/percentage")
    assert reply.ok and json.loads(reply.ok.payload.to_bytes()) == summary
    for pattern in "battery", "battery/battery_state":
        low, warning = battery.run(f"list {pattern} --values --where", "/percentage <= 0.81")
        assert [json.loads(line.split(b"\t")[2])["percentage"] for line in low.splitlines()] == [0.81, 0.8]
        assert low.startswith(b"battery/battery_state\t") and "skipped 1 ROS message" in warning
        assert battery.json(f"list {pattern} --max /percentage") == 0.99
    assert "is a series" in battery.run("put battery/battery_state -", given=message(BATTERY), code=1)[1]


def test_http_reads_the_fields_of_a_series_by_its_topic(battery: Site) -> None:
    for path in "/battery_state", "/battery/battery_state", "/odgm/battery/**?captured=/battery_state":
        assert battery.lines(path)[0]["percentage"] == 0.8
    assert battery.http("/battery_state?raw=1") == (200, message(BATTERY, percentage=0.8))
    assert [json.loads(it["value"])["percentage"] for it in battery.lines("/battery_state?last=2")] == [0.81, 0.8]
    found, end = battery.lines("/battery_state?_time=[..]&where=/percentage=0.87&end=1")
    assert (found["ros_type"], found["ros_topic"], end["undecodable"]) == (BATTERY, "/battery_state", 1)
    assert battery.lines("/battery_state?max=/percentage&count=1")[0]["max"] == 0.99
    assert battery.lines("/odgm/@ev/battery/**?captured=/battery_state&preview=9")[-1]["value"] == '{"header"'


def test_the_console_charts_a_field_and_downloads_the_stored_bytes(battery: Site, browser: Browser) -> None:
    with browser.new_page() as page:
        page.set_default_timeout(DEADLINE * 1000)
        page.goto(f"{battery.node.url}/#/browse?collection=battery&pattern=/battery_state")
        page.get_by_role("link", name="/battery_state").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("battery / battery_state")
        page.get_by_label("Number").select_option("/percentage")
        expect(page.locator(".series")).to_contain_text("0.895")
        expect(page.get_by_role("alert")).to_contain_text("omits 1 message")
        if folder := os.environ.get("SCREENSHOTS"):
            page.screenshot(path=f"{folder}/ros-series.png")
        page.goto(f"{battery.node.url}/#/browse?collection=battery&pattern=battery_state&where=/percentage%3D0.8")
        page.get_by_role("link", name="/battery_state").click()
        expect(page.locator("pre.value")).to_contain_text('"percentage": 0.8,')
        expect(page.get_by_role("button", name="Edit")).to_have_count(0)
        with page.expect_download() as download:
            page.get_by_role("button", name="Download").click()
        assert download.value.path().read_bytes() == message(BATTERY, percentage=0.8)
        cut = battery.lines("/battery_state?_time=[..]")[0]
        stored = f"{cut['object']}/{cut['entry']}".replace("%", "%25")
        page.goto(f"{battery.node.url}/#/object?collection=battery&key={stored}")
        expect(page.get_by_role("alert")).to_contain_text("does not match")


def test_a_map_is_installed_on_the_key_of_its_publishers(site: Site) -> None:
    site.run(f"collection create latched --ros-topic /hall/a/map --ros-type {MAP}", ROS_DOMAIN_ID="7")
    assert "has no message" in site.run("get latched/hall/a/map", code=1)[1]
    cells = numpy.arange(1_000_000).astype("int8")
    grid = message(MAP, data=cells)
    assert "/data extends beyond" in site.run("put latched/hall/a/map -", given=grid[:-1], code=1)[1]
    assert site.http("/hall/a/map", "PUT", b"{}")[0] == 400
    site.run("put latched/hall/a/map --file -", given=grid)
    [reply] = site.session.get(key("hall/a/map", MAP, domain=7))
    assert reply.ok and reply.ok.payload.to_bytes() == grid
    assert site.json("get latched/hall/a/map")["data"] == site.lines("/hall/a/map")[0]["data"] == cells.tolist()
    assert site.run("list latched/*/a/map --where", "/data/999999 = 63")[0] == b"latched/hall/a/map\n"
    assert site.http("/hall/a/map", "PUT", message(MAP))[0] == 200
    for line in "watch latched/hall/a/map --initial --count 1", "history latched/hall/a/map --limit 1":
        *_, name, _, value = site.run(line)[0].split(b"\t")
        assert name == b"latched/hall/a/map" and "info" in json.loads(value)
    assert grid not in (file := site.run("export latched --format mcap --since 1h")[0]) and message(MAP) in file
    assert message(MAP) not in site.run("export latched --format mcap --until 1h")[0]
    site.run("delete latched/hall/a/map")
    assert site.http("/hall/a/map")[0] == 404


def test_a_topic_without_a_type_has_the_key_of_its_message_and_can_get_a_type_later(site: Site) -> None:
    site.run("collection create plain --ros-topic /one --ros-topic one/two")
    assert "type is unknown" in site.run("put plain/one -", given=message(OWN), code=1)[1]
    site.publish(key("one", OWN, "TypeHashNotSupported"), message(OWN, name="old"))
    site.publish(key("one/two", OWN), message(OWN))
    assert "captures /one, /one/two" in site.run("put plain/oen -", given=message(OWN), code=1)[1]
    assert "not a ROS message" in site.run("put plain/one text", code=1)[1]
    site.run("put plain/one -", given=message(OWN, name="new"))
    assert f"lacks the definition of {OWN}" in site.run("export plain --format mcap")[1]
    topics = f"--ros-topic /one --ros-type {OWN} --ros-topic /three --ros-type {OWN}"
    site.run(f"collection update plain {topics}", ROS_DISTRO="humble")
    assert site.json("get plain/one")["name"] == "new"
    until(lambda: site.run("list plain --where", "/name = new")[0] == b"plain/one\n")
    site.run("put plain/three -", given=message(OWN))
    assert site.json("list plain/three -o json")[0]["captured_key"] == key("three", OWN, "TypeHashNotSupported")
    assert site.http("/one", "DELETE")[0] == 200
    assert site.run("get plain/one/two --raw")[0] == message(OWN)


@pytest.mark.parametrize(("name", "options"), [("last", ""), ("every", "--series 1d")])
def test_another_version_of_equal_size_is_reported(site: Site, name: str, options: str) -> None:
    site.run(f"collection create {name} --ros-topic /{name} --ros-type {OWN} {options}")
    site.publish(key(name, OWN), message(OWN, name="a"))
    site.publish(key(name, OWN, OTHER_HASH), message(OWN, name="b"), 1)
    assert "another version" in site.run(f"get {name}/{name}", code=1)[1]
    assert site.http(f"/{name}")[0] == 422
    shown, warning = site.run(f"history {name}/{name}")
    assert b'"name":"a"' in shown and OTHER_HASH in warning
    shown, warning = site.run(f"list {name}/{name} --where", "/name != a")
    assert not shown and "skipped 1" in warning
    assert "omits 1 value" in site.run(f"export {name} --format mcap", code=1)[1]
    site.run(f"put {name}/{name} -", given=message(OWN), code=1)
    site.publish(key(name, MAP), message(OWN), 2)
    assert MAP in site.run(f"get {name}/{name}", code=1)[1]
    assert site.run(f"delete {name}/{name}")[0] == b"deleted 3\n"


def test_malformed_messages_name_their_field(site: Site) -> None:
    site.run(f"collection create strict --partitions 1 --ros-topic /strict --ros-type {OWN}")
    for fields, rest, cause in [
        ((2, 4, b"abc", 0), b"", "/flag is neither"),
        ((1, 5, b"abcd", 0), b"", "/name is longer than its bound"),
        ((1, 4, b"abcd", 0), b"", "/name does not end"),
        ((1, 4, b"ab\xff", 0), b"", "/name is not UTF-8"),
        ((1, 4, b"abc", 3), bytes(24), "/counts is longer than its bound"),
        ((1, 4, b"abc", 2**32 - 1), b"", "/counts extends beyond"),
        ((1, 4, b"abc", 0), bytes(4), "ends at byte 20 of 24"),
    ]:
        site.publish(key("strict", OWN), b"\0\1\0\0" + struct.pack("<B3xI4sI", *fields) + rest)
        status, body = site.http("/strict")
        assert status == 422 and cause in body.decode()


def test_wide_strings_and_padding_are_read(site: Site, tmp_path: Path) -> None:
    define(tmp_path, "p/msg/Wide", "\ufeffwstring<=3\ttext 'a=b'  # note\r\nint8 LOW = -1\r\nbyte last")
    site.run("collection create wide --partitions 1 --ros-topic /wide --ros-type p/Wide --ros-path", tmp_path)
    site.run("put wide/wide -", given=struct.pack(">4x4IB3x", 3, 0xFC, 0xD83D, 0xDE00, 200))
    assert site.json("get wide/wide") == {"text": "ü😀", "last": 200}


def test_unusable_definitions_create_nothing(site: Site, tmp_path: Path) -> None:
    for level in range(40):
        define(tmp_path, f"p/msg/L{level}", f"L{level + 1} a\nL{level + 1} b" if level < 39 else "")
    create = "collection create bad --ros-topic /bad --ros-type p/A"
    for text, cause in [
        ("A[] children", "contains itself"),
        ("L20 shallow\nL0 deep", "32 levels"),
        ("q/B b", "q/msg/B.msg was not found"),
        ("# note\nint8[0] a", "line 2"),
        ("int8 a int8 b", "line 1"),
        ("int8 a\nint8 a", "twice"),
        ("".join(f"int8 a{number}\n" for number in range(9000)), "65536 bytes"),
    ]:
        define(tmp_path, "p/msg/A", text)
        assert cause in site.run(create, "--ros-path", tmp_path, code=2)[1]
    define(tmp_path, "p/msg/A", "int8 a")
    assert "indexes" in site.run(create, "--index=a=/a", "--ros-path", tmp_path / "p", code=1)[1]
    assert "for each" in site.run(create, "--ros-topic=/second", code=2)[1]
    assert "ROS_DOMAIN_ID" in site.run(create, code=2, ROS_DOMAIN_ID="*")[1]
    edited = {"keys": "0/bad/*/*", "ros_type": {"name": "p/msg/A", "definition": "int8 a", "hash": OTHER_HASH}}
    given = json.dumps({"capture": [edited]}).encode()
    assert "another definition" in site.run("collection create bad --file -", given=given, code=1)[1]
    site.run("collection describe bad", code=1)


def test_the_definition_survives_an_update_a_restore_and_a_standby(battery: Site, tmp_path: Path) -> None:
    battery.run("collection update battery --file -", given=battery.run("collection describe battery")[0])
    # Version 0.3 rejects a capture with an unknown field.
    assert "ros_type" not in battery.lines("/odgm/@meta/battery")[0]["capture"][0]
    battery.run("backup", tmp_path / "backup", "battery")
    with running([Node(tmp_path)]) as [node]:
        other = dataclasses.replace(battery, node=node)
        other.run("restore", tmp_path / "backup")
        assert other.json("get battery/battery_state")["percentage"] == 0.8
        other.run("collection delete battery --yes")
        (tmp_path / "contexts").write_text(json.dumps({"contexts": {"other": {"connect": [node.endpoint]}}}))
        battery.run("mirror battery --to other --standby --once", ODGM_CONTEXTS=str(tmp_path / "contexts"))
        assert other.json("get battery/battery_state")["percentage"] == 0.8


def recorded(file: bytes, path: Path) -> list[tuple[str, int, bytes]]:
    """Returns the topic, second and data of each message, on which all readers must agree."""
    path.write_bytes(file)
    with Reader(path) as bag:
        found = [(channel.topic, at, bytes(data)) for channel, at, data in bag.messages()]
        assert bag.message_count == len(found)
    for reader in make_reader(io.BytesIO(file), True), NonSeekingReader(io.BytesIO(file), True):
        assert [(channel.topic, it.log_time, it.data) for _, channel, it in reader.iter_messages()] == found
    assert not any(at % 10**9 for _, at, _ in found)
    return [(topic, at // 10**9 - START, data) for topic, at, data in found]


def test_an_export_has_the_messages_of_its_range(battery: Site, tmp_path: Path) -> None:
    since, stop = (time.strftime("%FT%TZ", time.gmtime(START + second)) for second in (120, 240))
    export, path = "export battery --format mcap", tmp_path / "battery.mcap"
    assert recorded(battery.run(f"{export} --since {since} --until {stop}")[0], path) == [
        ("/battery_state", 120, message(BATTERY, percentage=0.99)),
        ("/battery_state", 180, message(BATTERY, percentage=0.98)),
    ]
    assert len(recorded(battery.run(export, code=1)[0], path)) == 21
    assert not recorded(battery.run(f"{export} --since 1s")[0], path)
    battery.run(f"{export} --since 1h --until 2h", code=2)
    battery.run("export battery --since 1h", code=2)


def test_json_of_several_keys_and_chunks_is_exported(site: Site, tmp_path: Path) -> None:
    site.run("collection create poses --capture fleet/*/pose --series 1d")
    rows = [json.dumps({"time": START + second, "note": "n" * 1000}).encode() for second in range(2400)]
    for robot in 0, 1:
        site.run(f"import poses --series fleet/r{robot}/pose --id time", given=b"\n".join(rows[robot::2]))
    wanted, path = [(f"/fleet/r{at % 2}/pose", at, row) for at, row in enumerate(rows)], tmp_path / "poses.mcap"
    assert recorded(site.run("export poses --format mcap")[0], path) == wanted
    strings = recorded(site.run("export poses --format mcap --json-as-string")[0], path)
    assert [STORE.deserialize_cdr(data, "std_msgs/msg/String").data.encode() for *_, data in strings] == rows


def test_messages_stay_readable_after_their_definition_has_changed(site: Site, tmp_path: Path) -> None:
    name, options = "own/msg/Level", f"levels --ros-topic /level --ros-type own/msg/Level --ros-path {tmp_path}"
    versions = [("create --series 1d", "int32 level", [1]), ("update", "int32 unit\nint32 level", [9, 2])]
    keys = []
    for second, (command, text, numbers) in enumerate(versions):
        define(tmp_path, name, text)
        site.run(f"collection {command} {options}")
        (store := get_typestore(Stores.EMPTY)).register(get_types_from_msg(text, name))
        keys.append(key("level", name, store.hash_rihs01(name)))
        site.publish(keys[-1], b"\0\1\0\0" + struct.pack(f"<{len(numbers)}i", *numbers), second)
    site.run("backup", tmp_path / "backup", "levels")
    site.run("collection delete levels --yes")
    site.run("restore", tmp_path / "backup")
    assert site.json("get levels/level") == {"unit": 9, "level": 2}
    assert b'{"level":1}' in site.run(f"history levels/{keys[0]}")[0]
    assert len(site.run("list levels/level --where", "/level > 0")[0].splitlines()) == 2
    messages = make_reader(io.BytesIO(site.run("export levels --format mcap")[0])).iter_messages()
    assert [schema.data.decode().strip() for schema, _, _ in messages] == [text for _, text, _ in versions]
