import gc
import threading

import odgm
import pytest
from nodes import DEADLINE, Proxy, until


def take(watch: odgm.Watch, count: int) -> list[tuple[str, str | None]]:
    events = [watch.poll(DEADLINE) for _ in range(count)]
    return [
        (event.key, None if event.deleted else event.text)
        for event in events
        if event is not None
    ]


def texts(cache: odgm.Cache) -> dict[str, str]:
    return {key: item.text for key, item in cache.items()}


def compact(things: odgm.Collection) -> None:
    """Writes until the earlier changes of a collection with one partition are no longer retained."""
    things.put("marker", "")

    def is_compacted() -> bool:
        things.transaction(
            then=[odgm.Put(f"filler/{number}", "") for number in range(50)]
        )
        return not things.history("marker")

    until(is_compacted)
    things.transaction(then=[odgm.Delete("filler"), odgm.Delete("marker")])


def test_a_watch_returns_only_later_changes_of_its_keys(
    things: odgm.Collection,
) -> None:
    things.put("a", "before")
    with things.watch("a/**") as watch:
        assert watch.poll() is None
        for number in range(5):
            things.put(f"other{number}", "")
            things.put("a", str(number))
        things.delete("a")
        assert take(watch, 6) == [
            *(("a", str(number)) for number in range(5)),
            ("a", None),
        ]
    assert list(watch) == []


def test_a_watch_resumes_after_its_position(things: odgm.Collection) -> None:
    with things.watch() as watch:
        start = watch.position
        for number in range(3):
            things.put("a", str(number))
        assert take(watch, 1) == [("a", "0")]
        position = watch.position
    with things.watch(after=position, initial=True) as watch:
        assert take(watch, 2) == [("a", "1"), ("a", "2")]
    with things.watch(after=start) as watch:
        assert take(watch, 1) == [("a", "0")]
    with pytest.raises(odgm.InvalidParameter):
        things.watch("a", after=position)


def test_a_watch_replays_what_a_lost_connection_dropped(
    things: odgm.Collection, remote: odgm.Grid, proxy: Proxy
) -> None:
    with remote.collection(things.name).watch() as watch:
        with proxy.cut():
            things.put("a", "lost")
            assert watch.poll() is None
        until(lambda: remote.collection(things.name).get("a"))
        things.put("a", "live")
        assert take(watch, 2) == [("a", "lost"), ("a", "live")]


def test_initial_values_and_later_changes_join_without_gap_or_repeat(
    grid: odgm.Grid, name: str
) -> None:
    things = grid.create_collection(name, partitions=1)
    keys = [f"k{number:04}" for number in range(1500)]
    things.transaction(then=[odgm.Put(key, "old") for key in keys])
    with things.watch(initial=True) as watch:
        assert (take(watch, 1), watch.position) == ([(keys[0], "old")], None)
        # The first key is in the page that was already read, and the last one is in a later page.
        things.put(keys[-1], "overwritten")
        things.put(keys[-1], "new")
        things.put(keys[0], "new")
        assert take(watch, 1500) == [
            *((key, "old") for key in keys[1:-1]),
            (keys[-1], "new"),
            (keys[0], "new"),
        ]
        assert watch.poll() is None and watch.position is not None


def test_compaction_is_reported_or_repaired_by_a_list(
    grid: odgm.Grid, name: str, remote: odgm.Grid, proxy: Proxy
) -> None:
    things = grid.create_collection(
        name, partitions=1, events={"retain": {"count": 10}}
    )
    for key in "kept", "changed", "deleted":
        things.put(key, "old")
    plain, listing = (
        remote.collection(name).watch(),
        remote.collection(name).watch(initial=True),
    )
    assert len(take(listing, 3)) == 3
    with proxy.cut():
        things.put("changed", "new")
        things.delete("deleted")
        compact(things)
    assert take(listing, 2) == [("changed", "new"), ("deleted", None)]
    for _ in range(2):
        with pytest.raises(odgm.Compacted):
            plain.poll(DEADLINE)


def test_a_collection_without_events_cannot_be_watched(
    grid: odgm.Grid, name: str
) -> None:
    things = grid.create_collection(name, partitions=1, events={"enabled": False})
    for start in things.watch, things.cache:
        with pytest.raises(odgm.Unsupported):
            start()


def test_a_cache_is_not_current_while_it_is_cut_off(
    things: odgm.Collection, remote: odgm.Grid, proxy: Proxy
) -> None:
    things.put("a", "1")
    things.put("b/entry", "1")
    with remote.collection(things.name).cache() as cache:
        assert texts(cache) == {"a": "1", "b/entry": "1"}
        with proxy.cut():
            things.delete("b")
            things.put("c", "2")
            until(lambda: not cache.is_current)
            assert "b/entry" in cache
        until(lambda: cache.is_current)
        assert texts(cache) == {"a": "1", "c": "2"}
        things.put("a", "3")
        cache.sync()
        assert cache["a"].text == "3"
    assert not cache.is_current
    with pytest.raises(odgm.Closed):
        cache.sync()


def test_a_cache_follows_a_collection_that_is_created_again(
    grid: odgm.Grid, things: odgm.Collection
) -> None:
    things.put("old", "1")
    cache, watch = things.cache(), things.watch()
    grid.delete_collection(things.name)
    until(lambda: isinstance(cache.error, odgm.NoCollection))
    grid.create_collection(things.name, partitions=2)
    for key in "abcdef":
        things.put(key, "2")
    until(lambda: cache.is_current and texts(cache) == dict.fromkeys("abcdef", "2"))
    assert cache.error is None
    with pytest.raises(odgm.Compacted):
        watch.poll(DEADLINE)


def test_dropped_watches_and_caches_end_their_threads(things: odgm.Collection) -> None:
    def threads() -> int:
        return sum(thread.name.startswith("odgm-") for thread in threading.enumerate())

    kept = [things.watch(), things.cache()]
    assert threads() >= 3
    kept.clear()
    gc.collect()
    until(lambda: threads() == 0)


def test_the_last_events_of_a_burst_arrive_live(grid, name):
    things = grid.create_collection(name, partitions=1)
    with things.watch() as watch:
        until(lambda: things.put("first", 1) and next(watch).source == "live")
        for burst in range(10):
            things.transaction(then=[odgm.Put(f"{burst}-{number}", 1) for number in range(8)])
            things.put("last", burst)
            assert {next(watch).source for _ in range(9)} == {"live"}
