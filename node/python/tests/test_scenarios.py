"""The scenarios that all clients pass. `shard/client/tests/README.md` describes them."""

import contextlib
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy
from shared_scenarios import cases, play


@pytest.fixture(scope="module")
def runs(node: Node) -> Iterator[dict[str, Future[None]]]:
    """The scenarios mostly wait, so they run concurrently."""

    def play_alone(name: str, scenario: dict[str, Any]) -> None:
        with contextlib.closing(Proxy(node)) as proxy:
            play(grid, name, proxy, scenario)
        grid.delete_collection(name)

    with odgm.connect(node.endpoint, timeout=DEADLINE) as grid, ThreadPoolExecutor(4) as pool:
        yield {it["name"]: pool.submit(play_alone, f"scenario-{n}", it) for n, it in enumerate(cases("scenarios.json"))}


@pytest.mark.parametrize("scenario", [scenario["name"] for scenario in cases("scenarios.json")])
def test_scenario(runs: dict[str, Future[None]], scenario: str) -> None:
    runs[scenario].result()
