"""An idle watch is quiet, and still finds what it has missed."""

import contextlib
import math

import odgm
import pytest
from later_node import LaterNode
from nodes import DEADLINE, Node, Proxy, until


@pytest.fixture(autouse=True)
def intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    """A watch becomes idle soon, and no survey hides the lack of another mechanism."""
    monkeypatch.setattr("odgm._watch._CHECK_INTERVAL", 0.05)
    monkeypatch.setattr("odgm._watch._IDLE_INTERVAL", math.inf)


def idle(watch: odgm.Watch) -> odgm.Watch:
    until(lambda: not watch.poll(0.2) and all(track.is_idle for track in watch._core._follower._tracks.values()))
    return watch


def test_an_idle_watch_is_silent_until_its_connection_is_lost(
    node: Node, things: odgm.Collection, remote: odgm.Grid, proxy: Proxy
) -> None:
    with idle(remote.collection(things.name).watch()) as watch:
        before = node.count("odgm_requests_total", things.name)
        assert watch.poll(1) is None and node.count("odgm_requests_total", things.name) == before > 0
        with proxy.cut():
            things.put("a", "last")
        assert (event := watch.poll(DEADLINE)) and event.text == "last"


@pytest.mark.parametrize("pattern", ["**", "a"])
def test_a_survey_finds_an_event_that_was_dropped(
    node: Node, things: odgm.Collection, monkeypatch: pytest.MonkeyPatch, pattern: str
) -> None:
    monkeypatch.setattr("odgm._watch._IDLE_INTERVAL", 0.1)
    monkeypatch.setattr(LaterNode, "_publish", lambda *_: None)
    with contextlib.closing(LaterNode(node)) as relay, odgm.connect(relay.endpoint, timeout=30) as grid:
        watch = idle(grid.collection(things.name).watch(pattern))
        things.put("a", "last")
        assert (event := watch.poll(DEADLINE)) and event.text == "last"


def test_an_idle_watch_leaves_a_silent_node(node: Node, things: odgm.Collection, proxy: Proxy) -> None:
    with contextlib.closing(Proxy(node)) as second:
        with second.cut():
            grid = odgm.connect([proxy.endpoint, second.endpoint], timeout=DEADLINE)
        with grid, idle(grid.collection(things.name).watch()) as watch, proxy.stalled():
            things.put("a", "last")
            assert (event := watch.poll(DEADLINE)) and event.text == "last"
