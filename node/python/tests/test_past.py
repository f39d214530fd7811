"""Reads with `at`, and events with `previous`."""

import asyncio
import contextlib
import time
from datetime import datetime, timedelta, timezone

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, until
from odgm import _past, _uptime, aio


def forget(things: odgm.Collection, key: str) -> None:
    """Writes entries until the changes of the object's own value have left the history."""
    until(lambda: things.put_many({f"{key}/{number}": "" for number in range(20)}) and not things.history(key))


def replaced(event: odgm.Event | None) -> str | None:
    assert event is not None
    return "unknown" if not event.is_previous_known else event.previous.text if event.previous else None


def test_all_reads_return_the_earlier_state(things: odgm.Collection) -> None:
    things.put_many(values := {f"k{n}": {"n": n} for n in range(12)})
    things.delete("k1")
    things.put_many({"k2": {"n": 100}, "new": {"n": 100}, "newer": {}})
    then = things.history("k1")[-1].time
    assert then is not None
    moments: list[odgm.Moment] = [then.astimezone(timezone(timedelta(hours=-5))), then.timestamp(), str(then)]
    for at in moments:
        assert {item.key: item.json() for item in things.list(at=at, page_size=2)} == values
    assert (things.count(at=then), things.sum("/n", at=then, where=[("/n", ">", 1)])) == (12, 65)
    assert things.get_many(["k1", "new"], at=then) == {"k1": things.get("k1", at=then)}
    assert things.get("k2", at=timedelta(0)) == things.get("k2")


def test_ambiguous_and_future_moments_are_refused(things: odgm.Collection) -> None:
    naive = datetime.now(timezone.utc).replace(tzinfo=None)
    moments: list[odgm.Moment] = [naive, str(naive), 0, 600, "600", "10M", "", timedelta(-1), time.time() + 3600]
    for at in moments:
        with pytest.raises(odgm.InvalidParameter):
            things.get("a", at=at)


def test_an_age_grows_with_the_elapsed_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_uptime, "now", lambda: 100)
    ages = _past.At("1h30m500ms"), _past.At(timedelta(seconds=1))
    monkeypatch.setattr(_uptime, "now", lambda: 107)
    assert [str(age) for age in ages] == ["5407500ms", "8000ms"]


def test_a_list_fails_at_once_with_the_time_that_all_partitions_retain(grid: odgm.Grid, name: str) -> None:
    things = grid.create_collection(name, partitions=3, events={"retain": {"count": 10}})
    keys = {things.partition(key): key for key in "abcdefgh"}
    for partition in range(3):
        things.put(keys[partition], "old")
    then = things.history(keys[1])[0].time
    forget(things, keys[1])
    forget(things, keys[2])
    with pytest.raises(odgm.Compacted) as last:
        things.get(keys[2], at=then)
    for read in lambda: next(things.list(at=then)), lambda: things.get_many([keys[1], keys[2]], at=then):
        with pytest.raises(odgm.Compacted) as refused:
            read()
        assert refused.value.earliest and last.value.earliest and refused.value.earliest >= last.value.earliest


def test_the_history_of_a_pattern_has_the_replaced_values(things: odgm.Collection) -> None:
    large = "x" * 300_000
    for value in large, "", "last":
        for key in "abg":
            things.put(key, value)
    expected = [(key, value) for value in (None, large, "") for key in "abg"]
    assert [(event.key, replaced(event)) for event in things.history("*", previous=True)] == expected
    assert {replaced(event) for event in things.history("a")} == {"unknown"}


def test_a_watch_tells_a_value_from_none_and_from_unknown(grid: odgm.Grid, name: str) -> None:
    things = grid.create_collection(name, partitions=1, events={"retain": {"count": 10}})
    things.put("a", "old")
    forget(things, "a")
    with things.watch("*", previous=True) as watch:
        things.put("a", "new")
        things.put("b", "first")
        assert [replaced(watch.poll(DEADLINE)) for _ in range(2)] == ["old", None]
    with things.watch(previous=True) as watch:
        things.put("a", "lost")
        forget(things, "a")
        assert replaced(watch.poll(DEADLINE)) == "unknown"


def test_a_watch_keeps_its_event_until_the_replaced_value_arrives(
    things: odgm.Collection, remote: odgm.Grid, proxy: Proxy
) -> None:
    things.put("a", "needle")
    with remote.collection(things.name).watch(previous=True) as watch:
        position, proxy.lose_reply_with = watch.position, b"needle"
        things.delete("a")
        while (event := watch.poll(0.01)) is None:
            assert watch.position == position
        assert replaced(event) == "needle" and not proxy.lose_reply_with


def test_a_collection_without_a_past_refuses_a_watch_at_once(grid: odgm.Grid, name: str) -> None:
    with pytest.raises(odgm.Unsupported):
        grid.create_collection(name, partitions=1, replication="mst").watch(previous=True)


async def test_tasks_read_the_past_and_may_be_cancelled(node: Node, things: odgm.Collection) -> None:
    things.put_many({"a": "1", "b": "1"})
    async with aio.connect(node.endpoint, timeout=30) as grid:
        same, event = grid.collection(things.name), None
        async with same.watch(previous=True) as watch:
            await same.delete("a")
            while event is None:
                read = asyncio.create_task(watch.poll(None))
                asyncio.get_running_loop().call_later(0.001, read.cancel)
                with contextlib.suppress(asyncio.CancelledError):
                    event = await read
        assert replaced(event) == "1"
        assert all(await asyncio.gather(*(same.get(key, at=event.time) for key in "abab")))
        assert {item.key async for item in same.list(at=event.time)} == {"a", "b"}
