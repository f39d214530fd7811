"""The cases that the Rust client passes too."""

from typing import Any

import odgm
import pytest
from nodes import REPOSITORY
from odgm._errors import from_refusal
from odgm._failover import Check, Failover
from odgm._retry import Retry
from shared_scenarios import cases


def refusal(code: str) -> odgm.Error:
    """Returns a refusal as the manual describes it."""
    rows = [line.split(" | ") for line in (REPOSITORY / "docs/reference/protocol.md").read_text().splitlines()]
    retry = next(row[-2] for row in rows if row[0] == f"| `{code}`" and row[-2] in ("true", "false"))
    return from_refusal({"code": code, "retry": retry == "true"})


@pytest.mark.parametrize("case", cases("retries.json"), ids=str)
def test_retries(case: dict[str, Any]) -> None:
    retry, then = Retry("key", None if case["request"] == "read" else "rid", 3600), "retry"
    for number, reply in enumerate(case["replies"], 1):
        assert then == "retry"
        if case.get("times_out") and number == len(case["replies"]):
            retry.deadline = 0
        if reply == "none":
            retry.unanswered()
        refused = None if reply == "none" else from_refusal(case["later"]) if reply == "LATER" else refusal(reply)
        try:
            retry.after(refused)
        except odgm.Error as error:
            then = reply if error is refused else "unknown"
            assert error is refused or isinstance(error, odgm.OutcomeUnknown)
    assert then == case["then"]


@pytest.mark.parametrize("case", cases("moves.json"), ids=lambda case: case["name"])
def test_moves(case: dict[str, Any]) -> None:
    failover = Failover(0)
    for script in case["checks"]:
        check = Check(script["begins"] / 1000)
        for now in range(script["begins"], script["ends"] + 1):
            for endpoint, sent, answered in script["served"]:
                if answered == now:
                    check.served(endpoint, sent / 1000, now / 1000)
            assert (failover.step(check, now / 1000) in ("stay", "move")) == (now == script["ends"])
        assert failover.current == script["endpoint"]
