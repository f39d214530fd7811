"""The Python and C++ clients receive lists and events in packs, unless access rules keep those away."""

import contextlib

import odgm
import pytest
from drivers import Driver
from nodes import DEADLINE, Node, running, until


@contextlib.contextmanager
def python_watch(node, pattern):
    with odgm.connect(node.endpoint) as grid, grid.collection("default").watch(pattern) as watch:

        def take():
            event = next(watch)
            return [event.key, None if event.deleted else event.text]

        yield take


@contextlib.contextmanager
def cpp_watch(node, pattern):
    with Driver("address") as cpp:
        cpp.connect(node.endpoint, "default")
        cpp("watch", pattern=pattern, initial=False)
        yield lambda: cpp("next")


def start(tmp_path, *denied):
    node = Node(tmp_path)
    node.config["collections"] = [{"name": "default", "partitions": 1}]
    if denied:
        rule = {"id": "deny", "permission": "deny", "messages": ["put"], "key_exprs": denied}
        policy = {"rules": [rule], "subjects": [{"id": "all"}], "policies": [{"rules": ["deny"], "subjects": ["all"]}]}
        node.config["zenoh"]["config"] = {"access_control": {"enabled": True, "default_permission": "allow", **policy}}
    return running([node])


@pytest.mark.parametrize("watch", [python_watch, cpp_watch])
@pytest.mark.parametrize(("pattern", "scope"), [("**", "keys"), ("*", "objects")])
@pytest.mark.parametrize("is_denied", [False, True])
def test_a_watch_of_everything_uses_packs_if_they_arrive(tmp_path, watch, pattern, scope, is_denied):
    denied = ["odgm/@ev/**/@pack/*"] * is_denied
    with start(tmp_path, *denied) as [node], odgm.connect(node.endpoint, timeout=DEADLINE) as grid:
        things = grid.collection("default")
        things.put("before", "")
        packs, singles = (grid.session.declare_publisher(f"odgm/@ev/default/0/{it}") for it in (f"@pack/{scope}", "a"))
        with watch(node, pattern) as take:
            until(lambda: packs.matching_status.matching)
            assert not singles.matching_status.matching
            values = {"a": "1", "a/entry": "2", "b": "x" * 200}
            things.put_many(values)
            things.delete("b")
            expected = [[key, value] for key, value in values.items() if pattern == "**" or "/" not in key]
            assert sorted(take() for _ in expected) == expected and take() == ["b", None]
            if is_denied:
                until(lambda: singles.matching_status.matching and not packs.matching_status.matching)
            things.put("c", "3")
            assert take() == ["c", "3"]


def test_a_packed_list_has_what_single_reads_return(tmp_path):
    with start(tmp_path) as [node], odgm.connect(node.endpoint, timeout=DEADLINE) as grid, Driver("address") as cpp:
        things, asked = grid.collection("default"), []
        things.put_many({f"k{number:03}": "v" * number for number in range(600)})
        things.put("with", b"\xff", attachment=b"a" * 300, ttl=3600)
        spy = grid.session.declare_queryable("odgm/default/0/*", lambda query: asked.append(str(query.parameters)))
        items = list(things.list())
        assert items == [things.get(item.key) for item in items] and len(items) == 601
        assert {type(item) for item in items} == {odgm.Item}
        assert "pack=all" in asked[0]
        spy.undeclare()
        things.delete("with")
        cpp.connect(node.endpoint, "default")
        cpp("watch")
        assert [cpp("next") for _ in range(600)] == [[item.key, item.text] for item in items[:-1]]
