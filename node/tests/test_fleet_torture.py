"""A short run of `fleet_torture`. ODGM_FLEET_MINUTES and ODGM_FLEET_SEED select a longer one."""

import contextlib
import os
import time

import pytest
from fleet_torture.faults import OF_MACHINES
from fleet_torture.run import Fleet
from nodes import PROGRAM

MINUTES, SEED = float(os.environ.get("ODGM_FLEET_MINUTES", "0")), int(os.environ.get("ODGM_FLEET_SEED", "1"))


@pytest.mark.needs("root", "cc")
def test_a_fleet_converges_and_confirms_only_what_is_true(tmp_path):
    with contextlib.ExitStack() as stack:
        fleet = Fleet(tmp_path, SEED, stack, (PROGRAM, PROGRAM))

        def half_of_the_rounds():
            end = time.monotonic() + MINUTES * 30
            while time.monotonic() < end:
                fleet.round(fleet.chance.randint(2, 14), OF_MACHINES, fails_over=False)

        half_of_the_rounds()
        fleet.round(3, OF_MACHINES[:3], fails_over=True)
        half_of_the_rounds()
        assert fleet.counts["confirmed wait"] and fleet.counts["failed wait"]
