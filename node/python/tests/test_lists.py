import random
from collections import defaultdict
from collections.abc import Mapping

import odgm


def load(things: odgm.Collection, values: Mapping[str, odgm.Value]) -> None:
    steps = defaultdict(list)
    for key, value in values.items():
        steps[things.partition(key)].append(odgm.Put(key, value))
    for batch in steps.values():
        things.transaction(then=batch)


def test_pages_return_each_matching_key_once(things: odgm.Collection) -> None:
    robots = {f"r{number}": number for number in range(50)}
    load(things, {**robots, "dock/power": "on"})
    assert sorted(item.key for item in things.list("r$*", page_size=7)) == sorted(
        robots
    )
    assert [(item.key, item.has_value) for item in things.list("d$*")] == [
        ("dock", False)
    ]
    assert [item.text for item in things.list("dock/**")] == ["on"]
    assert {
        item.value for item in things.list(keys_only=True, limit=20, local=True)
    } == {b""}
    assert [len(list(things.list(limit=limit))) for limit in (0, 20, None)] == [
        0,
        20,
        51,
    ]
    assert (things.count(), things.count("r1$*"), list(things.list("nobody"))) == (
        51,
        11,
        [],
    )


def test_filters_and_aggregates_agree_with_a_model(things: odgm.Collection) -> None:
    rng = random.Random(1)
    robots = {
        f"r{n}": {"battery": rng.randrange(100), "load": 2**62 + n, "site": n % 2}
        for n in range(60)
    }
    load(things, {**robots, "text": "not JSON"})
    where: odgm.Where = [("/battery", "<", 50), ("/site", "==", 1)]
    low = {
        key: robot
        for key, robot in robots.items()
        if robot["battery"] < 50 and robot["site"] == 1
    }
    assert {
        item.key: item.json() for item in things.list(where=where, page_size=2)
    } == low
    assert things.count(where=where) == len(low)
    assert things.sum("/load", where=where) == sum(
        robot["load"] for robot in low.values()
    )
    batteries = [robot["battery"] for robot in robots.values()]
    assert (things.min("/battery"), things.max("/battery")) == (
        min(batteries),
        max(batteries),
    )
    assert things.aggregate(sum="/no", min="/no") == odgm.Totals(
        count=61, sum=0, min=None, max=None
    )


def test_an_index_orders_across_partitions(grid: odgm.Grid, name: str) -> None:
    things = grid.create_collection(name, partitions=3, indexes={"rank": "/rank"})
    ranks = [
        None,
        False,
        True,
        -1,
        0.5,
        *range(1, 40),
        40,
        40,
        40,
        2**53 + 1,
        "",
        "7",
        "a",
        "ü",
    ]
    keys = [f"k{number:02}" for number in range(len(ranks))]
    load(things, {key: {"rank": rank} for key, rank in zip(keys, ranks, strict=True)})
    assert [
        item.key for item in things.list(index="rank", page_size=4, keys_only=True)
    ] == keys
    assert [
        item.json()["rank"] for item in things.list(index="rank", ge=3, limit=4)
    ] == [3, 4, 5, 6]
    assert [item.json()["rank"] for item in things.list(index="rank", eq="7")] == ["7"]
    assert things.count(index="rank", ge=0, lt=3) == 3


def test_history_returns_each_change_of_a_key(things: odgm.Collection) -> None:
    things.put("a", b"\xff" * 200, attachment=b"note")
    things.put("a/entry", "other key")
    things.put("a", "two", ttl=3600)
    current = things.get("a")
    things.delete("a")
    first, second, third = things.history("a")
    assert (first.value, first.attachment, first.encoding) == (
        b"\xff" * 200,
        b"note",
        "zenoh/bytes",
    )
    assert current is not None and (second.time, second.expires) == (
        current.time,
        current.expires,
    )
    assert (first.deleted, third.deleted, things.history("nobody")) == (False, True, [])
