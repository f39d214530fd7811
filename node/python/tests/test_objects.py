import pickle
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import odgm
import pytest
from nodes import until


def stored(things: odgm.Collection, key: str) -> odgm.Item:
    item = things.get(key)
    assert item is not None
    return item


def test_bytes_text_and_json_keep_their_value_and_encoding(
    things: odgm.Collection,
) -> None:
    written = things.put(
        "zoë 100%;a=b/photo", b"\x00\xff", encoding="image/png", attachment=b"x" * 300
    )
    item = stored(things, "zoë 100%;a=b/photo")
    assert (item.object, item.entry, item.value) == (
        "zoë 100%;a=b",
        "photo",
        b"\x00\xff",
    )
    assert (item.encoding, item.attachment, item.revision) == (
        "image/png",
        b"x" * 300,
        written.revision,
    )
    assert item.time is not None and abs(item.time - datetime.now(timezone.utc)) < timedelta(
        hours=1
    )
    things.put("text", "grüß")
    assert (stored(things, "text").text, stored(things, "text").encoding) == (
        "grüß",
        "text/plain",
    )
    values: list[odgm.Json] = [{"a": [1, None]}, [], 7, False, None]
    for value in values:
        things.put("json", value)
        assert (stored(things, "json").json(), stored(things, "json").encoding) == (
            value,
            "application/json",
        )
    things.put("empty", b"")
    assert stored(things, "empty").value == b""
    things.delete("text")
    assert things.get("text") is None


def test_each_condition_raises_its_own_error(things: odgm.Collection) -> None:
    first = things.put("a", 1, if_revision=0)
    second = things.put(
        "a", 2, if_created=first.created_revision, incarnation=first.incarnation
    )
    with pytest.raises(odgm.Conflict) as conflict:
        things.delete("a", if_revision=first.revision)
    copy = pickle.loads(pickle.dumps(conflict.value))
    assert (copy.code, copy.details["revision"]) == ("CONFLICT", second.revision)
    with pytest.raises(odgm.Conflict):
        things.put("a", 3, if_revision=0)
    with pytest.raises(odgm.Exists):
        things.increment("a", if_absent=True)
    with pytest.raises(odgm.NotFound):
        things.merge("b", {"x": 1}, if_present=True)
    with pytest.raises(odgm.Compacted):
        things.touch("a", 5, incarnation="1" * 32)
    assert stored(things, "a").json() == 2


def test_touch_sets_and_removes_a_time_to_live(things: odgm.Collection) -> None:
    assert things.put("a", 1, ttl=timedelta(hours=1)).expires is not None
    assert things.touch("a", None).expires is None
    things.touch("a", 0.05)
    until(lambda: things.get("a") is None)


def test_threads_lose_no_increment_and_no_merged_field(things: odgm.Collection) -> None:
    def work(number: int) -> int:
        things.merge("robot", {f"field{number}": number, "gone": None})
        return things.increment("counter")

    things.put("robot", {"gone": 1})
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(work, range(40))) == list(range(1, 41))
    assert stored(things, "robot").json() == {
        f"field{number}": number for number in range(40)
    }
    assert [things.increment("counter", -50, rid="once") for _ in range(2)] == [
        -10,
        -10,
    ]


def test_a_transaction_runs_one_branch(things: odgm.Collection) -> None:
    things.put("a", {"x": 1})
    things.put("a/old", "")
    when = [
        odgm.Check("a", value={"x": 1}),
        odgm.Check("a/blob", absent=True),
        odgm.Check("a/old", absent=False),
    ]
    then: list[odgm.Step] = [
        odgm.Merge("a", {"y": 2}),
        odgm.Put("a/blob", b"\xff", ttl=3600),
        odgm.Increment("a/visits", 2),
        odgm.Touch("a/old", 3600),
    ]
    done = things.transaction(when=when, then=then, otherwise=[odgm.Delete("a")])
    assert done and [result.value for result in done.results] == [None, None, 2, None]
    assert (stored(things, "a").json(), stored(things, "a/blob").value) == (
        {"x": 1, "y": 2},
        b"\xff",
    )
    assert not things.transaction(when=when, then=then, otherwise=[odgm.Delete("a")])
    assert things.count("**") == 0
    other = next(
        key for key in "bcdefgh" if things.partition(key) != things.partition("a")
    )
    with pytest.raises(odgm.WrongPartition):
        things.transaction(then=[odgm.Put("a", 1), odgm.Put(other, 1)])


def test_bad_input_raises_an_error_and_changes_nothing(
    grid: odgm.Grid, things: odgm.Collection
) -> None:
    for key in (
        "",
        "a/",
        "/a",
        "a/b/c",
        "*",
        "a?op=delete",
        "@meta",
        "a\n",
        "\ud800",
        "x" * 256,
    ):
        with pytest.raises(odgm.InvalidKey):
            things.put(key, 1)
    calls: list[tuple[type[Exception], Callable[[], object]]] = [
        (odgm.InvalidKey, lambda: grid.collection("Users")),
        (odgm.InvalidKey, lambda: grid.lock("dock")),
        (odgm.InvalidKey, lambda: things.list("a//b")),
        (odgm.InvalidKey, lambda: things.watch("a/b/c")),
        (odgm.InvalidKey, lambda: things.history("*/b/c")),
        (odgm.InvalidParameter, lambda: things.put("a", 1, ttl=0)),
        (odgm.InvalidParameter, lambda: things.put("a", 1, ttl=float("nan"))),
        (odgm.InvalidParameter, lambda: things.put("a", 1, rid="")),
        (odgm.InvalidParameter, lambda: things.put("a", 1, encoding="x" * 300)),
        (
            odgm.InvalidParameter,
            lambda: things.put("a", 1, if_absent=True, if_revision=1),
        ),
        (odgm.InvalidParameter, lambda: things.increment("a", 2**70)),
        (odgm.InvalidParameter, lambda: things.transaction()),
        (odgm.InvalidParameter, lambda: things.watch(after="yesterday")),
        (odgm.InvalidParameter, lambda: things.count(where=[("/a", "~", 1)])),
        (
            odgm.InvalidParameter,
            lambda: things.count(where=[("/a", "==", "x" * 100_000)]),
        ),
        (odgm.InvalidParameter, lambda: things.count(where=("/a", "<", 1))),  # type: ignore[arg-type]
        (odgm.TooLarge, lambda: things.put("a", bytes((8 << 20) + 1))),
        (ValueError, lambda: things.put("a", float("inf"))),
        (TypeError, lambda: things.put("a", {1, 2})),  # type: ignore[arg-type]
        (TypeError, lambda: things.put("a", 1, if_revison=1)),  # type: ignore[call-arg]
        (TypeError, lambda: things.put("a", 1, if_revision=None)),  # type: ignore[arg-type]
        (TypeError, lambda: things.put("a", 1, ttl="10")),
        (odgm.NoCollection, lambda: grid.collection("nosuch").put("a", 1)),
    ]
    for error, call in calls:
        with pytest.raises(error):
            call()
    assert things.count("**") == 0


def test_a_client_notices_that_a_collection_was_deleted_or_created_again(
    grid: odgm.Grid, name: str
) -> None:
    with odgm.connect(grid.session) as other:
        things = other.collection(name)
        for partitions in 2, 3, 1:
            grid.delete_collection(name, missing_ok=True)
            grid.create_collection(name, partitions=partitions)
            for key in "abcdef":
                things.put(key, 1, if_absent=True)
            assert things.count() == 6
        with pytest.raises(odgm.Exists):
            grid.create_collection(name)
        assert grid.create_collection(name, exist_ok=True).count() == 6
        grid.delete_collection(name)
        with pytest.raises(odgm.NoCollection):
            until(lambda: things.get("a") is None)
    assert not grid.session.is_closed()


def test_a_kind_of_collection_refuses_what_it_cannot_do(
    grid: odgm.Grid, name: str
) -> None:
    things = grid.create_collection(name, partitions=1, replication="mst")
    things.put("a", 1)
    assert things.cache()["a"].json() == 1
    with pytest.raises(odgm.Unsupported):
        things.lock("dock").acquire()


def test_a_full_collection_raises_quota(grid: odgm.Grid, name: str) -> None:
    things = grid.create_collection(name, partitions=1, limits={"objects": 1})
    things.put("a", 1)
    with pytest.raises(odgm.Quota):
        things.put("b", 1)
