"""Seeded operations through every client. What one of them writes, all read alike, or all refuse with one code."""

import asyncio
import contextlib
import json
import random
import re
import subprocess
import urllib.error
import urllib.parse
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import odgm
import odgm.aio
import pytest
import zenoh
from drivers import Driver, create
from nodes import PROGRAM, Node, running, until

STEPS = 70


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("node"))
    node.config["http"]["data"] = True
    with running([node]):
        yield node


@contextlib.contextmanager
def rust(node, things):
    command = [PROGRAM.parent / "examples/driver", node.endpoint, things.name]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def call(do, **fields):
            print(json.dumps({"do": do, **fields}), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield call


def python(things, wait=lambda result: result, collect=list):
    def call(do, key=None, **fields):
        try:
            if do == "list":
                return {"gives": [item.key for item in wait(collect(things.list(page_size=2, **fields)))]}
            result = wait(getattr(things, do.replace("erase", "delete"))(key, **fields))
            return {"gives": getattr(result, "text", None)}
        except odgm.Refused as refusal:
            return {"fails": refusal.code}

    return call


async def collected(items):
    return [item async for item in items]


def key_of(line):
    return "/".join(filter(None, [line["object"], line.get("entry")]))


def command_line(node, things):
    def call(do, key=None, value=None, pattern=None, **fields):
        flags = [f"--{name.replace('_', '-')}" + ("" if it is True else f"={it}") for name, it in fields.items() if it]
        arguments = [do.replace("erase", "delete"), *flags, f"{things.name}/{key or pattern}", *filter(None, [value])]
        with node.command(*arguments) as process:
            output, errors = process.communicate()
        if process.returncode:
            return {"fails": re.search("[A-Z_]{6,}", output + errors)[0]}
        return {"gives": list(map(key_of, json.loads(output))) if do == "list" else json.loads(output).get("value")}

    return call


def http(node, things, is_captured):
    def call(do, key=None, value=None, pattern=None, **fields):
        fields = {name: int(it) if isinstance(it, bool) else it for name, it in fields.items()}
        fields |= {"op": do} if do == "increment" else {}
        path = key if key and is_captured else f"odgm/{things.name}/all/{key or pattern}"
        url = f"{node.url}/{urllib.parse.quote(path, safe='/*')}?{urllib.parse.urlencode(fields)}"
        method = {"put": "PUT", "erase": "DELETE", "increment": "POST"}.get(do, "GET")
        request = urllib.request.Request(url, value and value.encode(), method=method)
        try:
            text = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).read().decode()
        except urllib.error.HTTPError as error:
            return {"fails": json.load(error)["code"]}
        return {"gives": [key_of(json.loads(line)) for line in text.splitlines()] if do == "list" else text}

    return call


def plain_zenoh(session, things, is_captured):
    def ask(selector, value=None):
        return list(session.get(selector, payload=value, consolidation=zenoh.ConsolidationMode.NONE))

    def call(do, key=None, value=None, if_absent=False, **fields):
        if do == "list":
            found = ask(f"odgm/{things.name}/*/{fields['pattern']}?start={fields['start']}")
            keys = sorted((str(it.ok.key_expr).split("/")[3:] for it in found), reverse=fields["reverse"])
            return {"gives": ["/".join(key) for key in keys[: fields["limit"]]]}
        name = key if is_captured else f"odgm/{things.name}/*/{key}"
        if do == "put" and not if_absent:
            session.put(name, value, congestion_control=zenoh.CongestionControl.BLOCK)
            return {"gives": until(lambda: call("get", key) == {"gives": value})}
        if do != "get":
            name = f"odgm/@cmd/{things.name}/*/{things.stored_key(key) if is_captured else key}"
            name += f"?op={do.replace('erase', 'delete')}" + ";if_absent=1" * if_absent
        for reply in ask(name, value):
            text = (reply.ok or reply.err).payload.to_string()
            return {"gives": text} if reply.ok else {"fails": json.loads(text)["code"]}
        return {"gives": None}

    return call


@contextlib.contextmanager
def all_clients(node, grid, things, is_captured):
    async def connect():
        return await odgm.aio.connect(node.endpoint)

    with rust(node, things) as in_rust, Driver("address") as in_cpp, asyncio.Runner() as loop:
        in_cpp.connect(node.endpoint, things.name)
        awaited = loop.run(connect())
        yield {
            "Rust": in_rust,
            "Python": python(things),
            "asyncio": python(awaited.collection(things.name), loop.run, collected),
            "C++": in_cpp.result,
            "command line": command_line(node, things),
            "HTTP": http(node, things, is_captured),
            "zenoh": plain_zenoh(grid.session, things, is_captured),
        }
        loop.run(awaited.close())


def read(call, key):
    result = call("get", key=key)
    return None if result.get("fails") == "NOT_FOUND" else result.get("gives", result)


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("kind", ["plain", "captured", "series"])
def test_all_clients_agree(node, grid, kind, partitions):
    chance, root = random.Random(f"{kind}{partitions}"), uuid.uuid4().hex[:8]
    capture = {"keys": f"{root}/**"} | ({"series": "1d"} if kind == "series" else {"object_chunks": 2})
    things = create(grid, partitions=partitions, capture=[] if kind == "plain" else [capture])
    keys = ["a", "b", "a-", "ü", "c/x", "c/y", "d/x"]
    keys = keys if kind == "plain" else [f"{root}/{key}" for key in [*keys, "c/x/z"]]
    values = {}
    with all_clients(node, grid, things, kind != "plain") as clients:
        for step in range(STEPS):
            writer, key = list(clients)[step % len(clients)], chance.choice(keys)
            do = chance.choice(["put", "put", "put", "increment", "erase"])
            fields = {"value": str(1000 * (step + 1)), "if_absent": chance.random() < 0.3} if do == "put" else {}
            refusal = "EXISTS" if fields.get("if_absent") and key in values else None
            refusal = "UNSUPPORTED" if (do, kind) == ("increment", "series") else refusal
            assert clients[writer](do, key=key, **fields).get("fails") == refusal, (writer, do, key, fields)
            if do == "erase":
                values.pop(key, None)
            elif refusal is None:
                values[key] = fields.get("value") or str(int(values.get(key, 0)) + 1)
            assert {name: read(call, key) for name, call in clients.items()} == dict.fromkeys(clients, values.get(key))
            if step % 4 == 0:
                page = {"pattern": chance.choice(["*", "**"]), "start": chance.choice("!bc")}
                page |= {"limit": chance.choice([1, 3, 99]), "reverse": chance.random() < 0.5}
                lists = {name: call("list", **page) for name, call in clients.items()}
                assert lists == dict.fromkeys(clients, lists["zenoh"]), page


@pytest.mark.parametrize("is_short", [False, True])
def test_a_key_in_the_earlier_spelling_stands_in_until_the_name_is_put(node, grid, is_short):
    root = f"c{uuid.uuid4().hex[:8]}"
    things = grid.create_collection(root if is_short else f"{root}s", capture=[{"keys": f"{root}/**"}])
    key, earlier = (f"{root}/r1/mode", "r1/mode") if is_short else (f"{root}/mode",) * 2
    stored = plain_zenoh(grid.session, things, is_captured=False)

    def literally(do, key, value=None):
        return stored(do, earlier, value)

    with all_clients(node, grid, things, is_captured=True) as clients:
        # The command line has the collection before the name.
        own = clients["command line"]
        clients["command line"] = lambda do, key, **fields: own(do, earlier, **fields)
        for name in "Rust", "Python", "asyncio", "C++", "command line", "HTTP":
            call = clients[name]
            literally("put", key, "1")
            assert call("put", key=key, value="9", if_absent=True).get("fails") == "EXISTS", name
            if name not in ("command line", "HTTP"):
                assert call("list", pattern=key) == {"gives": [earlier]}, name
            for do, fields, expected in ("increment", {}, "2"), ("put", {"value": "7"}, "7"), ("erase", {}, None):
                assert "gives" in call(do, key=key, **fields) and read(call, key) == expected, (name, do)
                assert read(clients["zenoh"], key) == expected
                assert read(literally, key) == (expected if do == "increment" else None)
        for deleted in key, f"{root}/**", key.replace("mode", "m$*"):
            literally("put", key, "1")
            stored("put", f"{earlier.partition('/')[0]}/claim", "a worker")
            clients["zenoh"]("put", key, "2")
            grid.session.delete(deleted)
            assert read(clients["zenoh"], key) is None
            until(lambda: {read(call, key) for call in clients.values()} == {None})
            assert read(stored, f"{earlier.partition('/')[0]}/claim") == "a worker"
        literally("put", key, "41")
        check = odgm.Check(key, revision=things.get(key).revision)
        assert things.transaction(when=[check], then=[odgm.Increment(key)]) and things.get(key).text == "42"
        things.put_many({key: 0})
        assert (read(literally, key), things.get(key).text) == (None, "0")


@pytest.mark.parametrize("kind", ["captured", "series"])
def test_all_clients_read_what_was_stored_before_the_capture(node, grid, kind):
    root, things = f"r{uuid.uuid4().hex[:8]}", create(grid, partitions=4)
    names = [f"{root}/{name}" for name in "abcd"]
    for name in names:
        things.put(name, "earlier", attachment=b"note")
    things.put("e", "own")
    capture = {"keys": f"{root}/**"} | ({"series": "1d"} if kind == "series" else {})
    (patch := node.directory / "patch.json").write_text(json.dumps({"capture": [capture]}))
    node.run("collection", "update", things.name, "--file", str(patch))
    with odgm.connect(node.endpoint) as new, all_clients(node, new, new.collection(things.name), True) as clients:
        for name, value in (dict.fromkeys(names, "earlier") | {f"{root}/e": "own", f"{root}/f": None}).items():
            until(lambda name=name, value=value: {read(call, name) for call in clients.values()} == {value})
        for selector in names[0], f"{names[0]}?at={datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}":
            assert [bytes(reply.ok.attachment) for reply in grid.session.get(selector)] == [b"note"]
        clients["zenoh"]("put", names[0], "later")
        assert {read(call, names[0]) for call in clients.values()} == {"later"}
        # The samples of this key are entries of the object that has the earlier keys.
        clients["zenoh"]("put", f"{root}/{root}", "sample")
        expected = dict.fromkeys(names, "earlier") | {names[0]: "later", f"{root}/e": "own", f"{root}/{root}": "sample"}
        for selector, keys in (f"{root}/**", expected), (f"{root}/b$*", names[1:2]), (f"{root}/*/*", []):
            replies = grid.session.get(selector, consolidation=zenoh.ConsolidationMode.NONE)
            found = [(str(reply.ok.key_expr), reply.ok.payload.to_string()) for reply in replies]
            assert sorted(found) == sorted((key, expected[key]) for key in keys)


def test_a_plain_get_finds_no_earlier_value_after_its_successor_has_expired(grid):
    key = f"{uuid.uuid4().hex[:8]}/mode"
    things = create(grid, capture=[{"keys": key.replace("mode", "*"), "ttl": "3s"}])
    stored, named = (plain_zenoh(grid.session, things, is_captured) for is_captured in (False, True))
    stored("put", key, "earlier")
    named("put", key, "later")
    until(lambda: read(named, key) != "later")
    assert (read(named, key), read(stored, key)) == (None, "earlier")


@pytest.mark.parametrize("kind", ["captured", "series"])
def test_lists_totals_and_watches_take_own_names(node, grid, kind):
    root = uuid.uuid4().hex[:8]
    things = create(grid, capture=[{"keys": f"{root}/**"} | ({"series": "1d"} if kind == "series" else {})])
    with all_clients(node, grid, things, is_captured=True) as clients:
        for key in f"{root}/claim", f"{root}/r1/pose":
            with rust(node, things) as new:
                assert new("watch_put", key=key, value="3") == {"gives": "3"}
            clients["command line"]("put", key, "4")
            stored = [item.key for item in things.list(f"{things.stored_key(key)}/**")]
            assert (things.count(key), things.sum("", key)) == ((2, 7) if kind == "series" else (1, 4))
            for name in "Rust", "Python", "asyncio", "C++":
                assert clients[name]("list", pattern=key) == {"gives": stored}, name
        newest = {f"{root}/claim": "4", f"{root}/r1/pose": "4"}
        for keys, found in ("**", newest), (key, {key: "4"}), (f"{root}/*/pose", {key: "4"}):
            assert clients["C++"]("captured", key=keys) == {"gives": found}
            assert {name: item.text for name, item in things.captured(keys)} == found
    if kind == "series":
        once = {"if_absent": True, "incarnation": things.get(key).incarnation}
        things.put(f"{root}/r2", 1, **once)
        with pytest.raises(odgm.Exists):
            things.put(f"{root}/r2", 2, **once)
        over_http = http(node, things, is_captured=True)
        assert [over_http("put", f"{root}/r3", "1", **once).get("fails") for _ in range(2)] == [None, "EXISTS"]
        assert things.count(f"{root}/r2") == things.count(f"{root}/r3") == 1


@pytest.mark.parametrize(("pattern", "retained"), [("**", 100_000), ("account$*", 100_000), ("account$*", 10)])
def test_caches_show_whole_transactions(node, grid, pattern, retained):
    things = create(grid, partitions=1, events={"retain": {"count": retained}})
    things.put_many({f"account10-{number}": 0 for number in range(1500)})  # the accounts are in several pages
    steps = [odgm.Increment(f"account{number:02}", 1 if number < 20 else -1) for number in range(40)]
    steps.append(odgm.Put("other", 0))
    things.transaction(then=steps)
    with rust(node, things) as in_rust, things.cache(pattern) as cache, ThreadPoolExecutor() as pool:

        def transfers():
            snapshots = [[it.text for it in cache.values()], in_rust("snapshot", pattern=pattern)["gives"]]
            assert [sum(map(int, it)) for it in snapshots] == [0, 0]
            return [max(map(int, it)) for it in snapshots]

        transfers()
        writing = pool.submit(lambda: [things.transaction(then=steps) for _ in range(99)])
        while not writing.done():
            transfers()
        until(lambda: transfers() == [100, 100])


def test_names_in_the_earlier_spelling_are_answered_while_they_are_put_and_not_after_a_dropped_sample(node, grid):
    root, things = uuid.uuid4().hex[:8], create(grid, partitions=4, limits={"value_bytes": "64KiB"})
    names = [f"{root}/k{number}" for number in range(300)]
    things.put_many(dict.fromkeys([*names, f"{root}/large"], "earlier"))
    (patch := node.directory / f"{root}.json").write_text(json.dumps({"capture": [{"keys": f"{root}/**"}]}))
    node.run("collection", "update", things.name, "--file", str(patch))

    def answered(selector):
        return {str(reply.ok.key_expr) for reply in grid.session.get(selector, timeout=60) if reply.ok}

    until(lambda: len(answered(f"{root}/*")) == len(names) + 1)
    replies = grid.session.get(f"{root}/k$*", consolidation=zenoh.ConsolidationMode.NONE, timeout=60)
    found = {str(replies.recv().ok.key_expr)}
    for name in names:
        grid.session.put(name, "later", congestion_control=zenoh.CongestionControl.BLOCK)
    assert found | {str(reply.ok.key_expr) for reply in replies} == set(names)
    grid.session.put(f"{root}/large", bytes(100_000), congestion_control=zenoh.CongestionControl.BLOCK)
    until(lambda: not answered(f"{root}/large"))
    assert not answered(f"{root}/l$*") and things.get(f"{root}/large").text == "earlier"
