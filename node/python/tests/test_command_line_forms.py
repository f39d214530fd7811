"""The arguments that the package accepts as the command line does."""

import time
from datetime import datetime, timedelta, timezone

import odgm
import pytest


def test_durations_are_text(things):
    before = datetime.now(timezone.utc)
    assert abs(things.put("a", 1, ttl="1h30m").expires - before - timedelta(minutes=90)) < timedelta(minutes=1)
    with things.lock("door", ttl="1m", wait="30s") as lock:
        assert lock.held
    for wrong in "10", "soon", "-1s", "", "0s":
        with pytest.raises(odgm.InvalidParameter, match="ttl must be"):
            things.put("b", 1, ttl=wrong)
    assert things.get("b") is None


def test_filters_are_text(things):
    things.put_many({"a": {"n": 1, "s": "x;y"}, "b": {"n": 5, "s": "x;y"}, "c": {"n": 1, "s": "z"}})
    assert [item.key for item in things.list(where="/n < 2 and /s = x;y")] == ["a"]
    assert things.sum("/n", where="/s != z") == 6 and things.count(where="") == 3
    for wrong, cause in ("/n < 2 or /n > 3", "'or' is not supported"), ("n < 2", "pointer"):
        with pytest.raises(odgm.InvalidParameter, match=cause):
            things.count(where=wrong)


def test_a_history_has_a_period(things):
    for value in "abc":
        things.put("key", value)
    first, second, third = things.history("key")
    assert things.history("key", since=second.time) == [second, third]
    assert things.history("key", since="1h", until=f"{third.time:%Y-%m-%dT%H:%M:%S.%f}Z") == [first, second]
    assert things.history("key", until="1h") == []
    with pytest.raises(odgm.InvalidParameter, match="since"):
        things.history("key", since="2026-13-01T00:00:00Z")


def test_a_history_warns_if_its_period_is_no_longer_retained(grid, name, caplog):
    things = grid.create_collection(name, partitions=1, events={"retain": {"count": 2}})
    things.put("key", 0)
    since = things.get("key").time
    for value in range(1, 9):
        things.put("key", value)
    assert things.history("key", since=things.get("key").time) and not caplog.records
    assert [event.json() for event in things.history("key", since=since)] == [7, 8]
    assert "no longer be retained" in caplog.text


def test_the_period_of_a_series_selects_samples_by_their_own_times(grid, name):
    with pytest.raises(odgm.InvalidParameter, match="needs a capture"):
        grid.create_collection(name, series="1d")
    series = grid.create_collection(name, capture="plant/*/level", series="1d")
    now = int(time.time())
    assert series.upload("plant/a/level", [(now - hours * 3600, hours) for hours in (30, 3, 2, 1)]) == [now - 30 * 3600]
    samples = series.history("plant/a/level", since="150m")
    assert [(it.time.timestamp(), it.json()) for it in samples] == [(now - 7200, 2), (now - 3600, 1)]
    assert [it.json() for it in series.history("plant/a/level", until=now - 7200)] == [3]


def test_a_context_replaces_the_variables(node, things, tmp_path, monkeypatch):
    file = tmp_path / "contexts.yaml"
    monkeypatch.setenv("ODGM_CONTEXTS", str(file))
    with pytest.raises(odgm.InvalidParameter, match="No such file"):
        odgm.connect(context="lab")
    file.write_text(f"""
        current: wrong
        contexts:
          lab: {{connect: ['tcp://127.0.0.1:{node.port}'], user: null}}
          wrong: {{conect: []}}
          secured: {{user: alice, password_file: alice.password}}
    """)
    things.put("a", 1)
    with odgm.connect(node.endpoint) as grid:
        assert grid.collection(things.name).get("a")
    monkeypatch.setenv("ODGM_USER", "nobody")
    with odgm.connect(context="lab") as grid:
        assert grid.collection(things.name).get("a")
    for context, cause in ("home", "available: lab, secured, wrong"), ("wrong", "contexts.wrong.conect"):
        with pytest.raises(odgm.InvalidParameter, match=cause):
            odgm.connect(context=context)
    with pytest.raises(FileNotFoundError, match=str(tmp_path / "alice.password")):
        odgm.connect(node.endpoint, context="secured")


def test_wildcards_and_the_end_of_a_ttl_are_spelled_as_in_the_shell(things):
    things.put_many({"robot1": 1, "robot1/arm": 2, "rover": 3}, ttl="1h")
    assert [item.key for item in things.list("robot*/**")] == ["robot1", "robot1/arm"]
    assert things.count("ro*") == 2 and [event.key for event in things.history("*ver")] == ["rover"]
    things.touch("rover", "none")
    assert things.get("rover").expires is None


def test_a_pattern_selects_the_keys_of_a_series(grid, name):
    series, now = grid.create_collection(name, capture="mill/*/*", series="1d"), int(time.time())
    series.upload("mill/a/level", [(now - 300, 1), (now - 30, 3)])
    series.upload("mill/b/level", [(now - 40, 2)])
    series.upload("mill/b/speed", [(now - 20, 4)])
    assert {key: item.json() for key, item in series.captured("mill/*/level")} == {"mill/a/level": 3, "mill/b/level": 2}
    assert [item.json() for _, item in series.captured("mill/a/level")] == [3]
    assert [it.json() for it in series.history("mill/*/level", since="1h")] == [1, 2, 3]
    assert [it.json() for it in series.history("*", since=datetime.fromtimestamp(now - 60, timezone.utc))] == [2, 3, 4]
    assert (series.sum("", "*/*"), series.sum("", "**"), series.sum("")) == (10, 10, 9)


@pytest.mark.parametrize("indexes", [{}, {"level": "/n"}])
def test_filters_and_totals_read_the_newest_sample_of_each_key(grid, name, indexes):
    series = grid.create_collection(name, capture=f"{name}/*", series="1d", partitions=2, indexes=indexes)
    now = int(time.time())
    for key, levels in {"a": (90, 10), "b": (5, 80), "c": (15, 12)}.items():
        series.upload(f"{name}/{key}", [(now - 60, {"n": levels[0]}), (now - 30, {"n": levels[1]})])
    low = {key: item.json()["n"] for key, item in series.captured(where="/n < 20")}
    assert low == {f"{name}/a": 10, f"{name}/c": 12}
    assert [it.json()["n"] for it in series.list(where="/n < 20", reverse=True, page_size=1)] == [12, 10]
    assert (series.count(where="/n = 80"), series.count(where="/n = 90"), series.sum("/n")) == (1, 0, 102)
    one = series.stored_key(f"{name}/b")
    assert (series.sum("/n", one), series.count(one), series.count(one, where="/n = 5")) == (80, 1, 0)
    assert dict(series.captured(where="/n = 80"))[f"{name}/b"].expires == series.get(f"{name}/b").expires


def test_patterns_that_miss_captured_keys_are_reported(grid, name, caplog):
    series = grid.create_collection(name, capture=f"{name}/*/level", series="1d")
    series.put(f"{name}/a/level", 1)
    with series.watch(f"{name}/a/level"), series.cache():
        assert len(list(series.captured(f"{name}/**"))) == series.count("*/*") == 1 and not caplog.records
    with series.watch(f"{name}/**"):
        assert series.count(f"{name}/**") == 0 and caplog.text.count("selects stored keys, not own names") == 2
    with series.watch("a*"), series.cache("a*"):
        assert caplog.text.count("'a*/*' selects them") == 2


def test_options_that_do_not_apply_to_a_series_are_reported(grid, name, caplog):
    series = grid.create_collection(name, capture=f"{name}/*/level", series="1d", indexes={"n": "/n"})
    series.put("note", {"n": 1}, ttl=60)
    assert not caplog.records
    for _ in range(2):
        series.put(f"{name}/a/level", {"n": 2}, ttl=60)
    assert caplog.text.count("`ttl` is ignored") == 1
    assert series.count(index="n", eq=2) == 0 and "does not find the samples" in caplog.text


def test_all_samples_of_a_series_are_selected_even_if_the_pattern_matches_its_capture(grid, name):
    series = grid.create_collection(name, capture="quarry/**", series="1d")
    series.upload("quarry/a/level", [(time.time() - 30, 1)])
    assert [it.json() for it in series.history("*/*", since="1h")] == [1]
