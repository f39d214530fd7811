"""The robot of `odgm demo` that goes offline, as the console shows it."""

import json
import os
import re
import subprocess

import pytest
from nodes import DEADLINE, PROGRAM, until
from playwright.sync_api import expect

expect.set_options(timeout=DEADLINE * 1000)
pytestmark = pytest.mark.own_network


def read_until(demo, text):
    printed = ""
    while text not in printed:
        line = demo.stdout.readline()
        assert line, printed
        printed += line
    return printed


def run(endpoints, *arguments):
    return subprocess.run([PROGRAM, "--connect", endpoints, *arguments], check=True, capture_output=True).stdout


@pytest.fixture
def demo(tmp_path):
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen([PROGRAM, "demo"], stdout=subprocess.PIPE, text=True, env=environment) as process:
        yield process
        process.terminate()


def test_the_patrol_robot_works_offline_and_then_syncs(demo, browser):
    introduction = read_until(demo, "Press Ctrl-C")
    console, site, robot = (re.search(it, introduction)[1] for it in (r"(http:\S+)", r"CONNECT=(\S+)", r"--connect (\S+)"))
    state = lambda endpoints: json.loads(run(endpoints, "get", "robots/robot4"))
    levels = lambda endpoints: set(run(endpoints, "history", "fleet/robot4/battery", "--since", "1h").splitlines())
    times = lambda endpoints: {re.search(rb"\d{4}-\S+Z", line)[0] for line in levels(endpoints)}
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(f"{console}#/fleet")
        row = page.get_by_role("row").filter(has_text="sync, both")
        expect(row).to_contain_text("robot4")

        read_until(demo, "robot4 is offline")
        run(site, "merge", "robots/robot4", '{"lane": 5}')
        before = state(robot)
        until(lambda: state(robot)["battery"] != before["battery"])
        expect(row).to_contain_text("overdue")
        recorded = times(robot)

        read_until(demo, "robot4 is in range again")
        expect(row).to_contain_text("connected")
    until(lambda: state(site)["status"] == "patrolling lane 5")
    until(lambda: recorded <= times(site))
