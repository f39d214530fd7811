"""Rounds of faults and writes. After each, the fleet must converge without a command on any robot."""

import collections
import contextlib
import itertools
import random
import time
from collections.abc import Callable
from pathlib import Path

import odgm
from nodes import DEADLINE, until

from . import faults
from .members import NAMES, ROBOTS, Robot, Site

CONVERGENCE_SECONDS = 4 * DEADLINE
SETTING = "all:limit"


def contents(grid: odgm.Grid, collection: str, prefix: str) -> dict[str, int]:
    pattern = f"{prefix}/*" if collection == "levels" else f"{prefix}$*"
    return {it.key: int(it.text) for it in grid.collection(collection).list(pattern) if "withdrawn" not in it.key}


class Fleet:
    def __init__(self, directory: Path, seed: int, stack: contextlib.ExitStack, programs: tuple[Path, Path]) -> None:
        """`programs` are those of the sites and of the robots."""
        self.directory, self.chance, self.numbers = directory, random.Random(seed), itertools.count(1)
        self.counts = collections.Counter[str]()
        self.first = stack.enter_context(contextlib.ExitStack())
        self.site = Site(directory / "site", self.first, programs[0])
        self.standby = Site(directory / "standby", stack, programs[0])
        self.site.nodes[0].set_site(self.standby.nodes[0].endpoint, user="admin", password_file=str(self.site.password))
        self.robots = [Robot(directory, name, self.site, stack, programs[1]) for name in ROBOTS]
        self.arrived: dict[tuple[str, str], set[int]] = collections.defaultdict(set)
        """The numbers that the site must keep, by collection and robot."""
        until(lambda: all(self.site.listed(name) for name in ROBOTS))

    def round(self, steps: int, of_machines: list[str], *, fails_over: bool) -> None:
        if fails_over:
            # The standby lacks what the site receives from here on.
            for name in NAMES:
                self.site.run("mirror", name, "--to=site", "--standby", "--once")
        self.write()
        with contextlib.ExitStack() as stack:
            of_links = self.chance.sample(faults.OF_LINKS, len(ROBOTS))
            # With a link down, no wait could succeed.
            of_links = of_links if fails_over or self.chance.random() < 0.6 else ["slow link"] * len(ROBOTS)
            for robot, *own in zip(self.robots, of_links, self.chance.sample(of_machines, len(ROBOTS)), strict=True):
                print(robot.name, own, flush=True)
                for fault in own:
                    faults.inflict(fault, robot, self.site, stack, self.chance)
                    self.counts[fault] += 1
            for step in range(steps):
                self.write()
                if step == steps // 2:
                    self.fail_over() if fails_over else self.restart_a_node()
                self.await_setting(2)
        self.converge()

    def restart_a_node(self) -> None:
        node = self.chance.choice(self.site.nodes)
        node.kill()
        until(node.__enter__().is_ready)
        self.counts["killed node"] += 1

    def fail_over(self) -> None:
        self.first.close()
        self.site = self.standby
        for name in NAMES:
            self.site.run("collection", "promote", name)
        for robot in self.robots:
            for link, node in zip(robot.links, self.site.nodes, strict=True):
                link.lead_to(node)
        self.counts["failover"] += 1

    def write(self) -> None:
        for robot in self.robots:
            twins, number = robot.grid.collection("twins"), next(self.numbers)
            self.site.grid.collection("twins").put(f"{robot.name}:contested", -number)
            with contextlib.suppress(odgm.ReadOnly):
                twins.put(f"{robot.name}:contested", 0)
                twins.put(f"{robot.name}:{number}", number)
                robot.written["twins"].add(number)
                for sample in itertools.islice(self.numbers, 5):
                    robot.grid.collection("levels").upload(f"levels/{robot.name}", [(self.time_of(robot), sample)])
                    robot.written["levels"].add(sample)
                if self.chance.random() < 0.3:
                    (bag := self.directory / "bag").write_bytes(self.chance.randbytes(400_000))
                    robot.grid.collection("bags").put_file(robot.name, bag)

    @staticmethod
    def time_of(robot: Robot) -> float:
        return time.time() + int(robot.node.environment.get("SECONDS_AHEAD", 0))

    def await_setting(self, seconds: int) -> bool:
        """Changes the setting, and checks a successful `odgm fleet wait` on every robot."""
        for robot in self.robots:
            # As an operator would, once the new card has reported.
            if robot.former_ids and (listed := self.site.listed(robot.name)) - robot.former_ids:
                for former in listed & robot.former_ids:
                    self.site.run("fleet", "remove", former)
        self.site.grid.collection("settings").put(SETTING, number := next(self.numbers))
        is_confirmed = self.site.confirms(f"settings/{SETTING}", seconds)
        self.counts["confirmed wait" if is_confirmed else "failed wait"] += 1
        for robot in self.robots if is_confirmed else []:
            assert contents(robot.grid, "settings", "all:") == {SETTING: number}, f"{robot.name} lacks {number}"
        return is_confirmed

    def converge(self) -> None:
        began = time.monotonic()

        def await_that(condition: Callable[[], bool], what: str) -> None:
            while not condition():
                assert time.monotonic() - began < CONVERGENCE_SECONDS, f"{what}: {self.site.run('fleet')}"

        await_that(lambda: self.await_setting(5), "the setting is not confirmed")
        await_that(lambda: all(it.grid.synced(name, wait=5) for it in self.robots for name in NAMES), "not synced")
        for robot in self.robots:
            self.compare(robot)
        print(f"converged in {time.monotonic() - began:.0f} s; {dict(self.counts)}", flush=True)

    def compare(self, robot: Robot) -> None:
        for name, written in robot.written.items():
            own, at_site = (contents(grid, name, robot.name) for grid in (robot.grid, self.site.grid))
            assert own == at_site if name == "twins" else own.items() <= at_site.items(), f"{name} of {robot.name} differ"
            self.arrived[name, robot.name] |= written
            lost = self.arrived[name, robot.name] - set(at_site.values())
            assert not lost, f"the site lacks {sorted(lost)} in {name} of {robot.name}"
        if robot.grid.collection("bags").get(robot.name):
            assert self.bag_in(robot.grid, robot.name) == self.bag_in(self.site.grid, robot.name), robot.name

    def bag_in(self, grid: odgm.Grid, name: str) -> bytes:
        (file := self.directory / "fetched").unlink(missing_ok=True)
        grid.collection("bags").get_file(name, file)
        return file.read_bytes()
