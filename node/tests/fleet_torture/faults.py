"""The faults of one robot. Each lasts until its stack is closed."""

import contextlib
import math
import os
import random
import shutil

from wrong_clock import set_clock

from .members import Robot, Site

OF_LINKS = ["slow link", "cut link", "stalled link"]
OF_MACHINES = ["wrong clock", "full disk", "new card", "power cut"]
# A site accepts the samples of the first clock 15 s late.
SECONDS_AHEAD = [75, -3_600, -86_400]


def inflict(fault: str, robot: Robot, site: Site, stack: contextlib.ExitStack, chance: random.Random) -> None:
    match fault:
        case "slow link":
            set_rate(robot, chance.choice([16_000, 125_000]))
            stack.callback(set_rate, robot, math.inf)
        case "cut link" | "stalled link":
            for link in robot.links:
                stack.enter_context(link.cut() if fault == "cut link" else link.stalled())
        case "wrong clock":
            reboot_with_clock(robot, chance.choice(SECONDS_AHEAD))
            stack.callback(reboot_with_clock, robot, 0)
        case "full disk":
            with open(other := robot.card / "other", "wb") as file:
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(robot.card).free - (8 << 20))
            stack.callback(other.unlink)
        case "new card":
            robot.former_ids |= site.listed(robot.name)
            robot.reboot(new_card=True)
        case "power cut":
            robot.reboot()


def set_rate(robot: Robot, bytes_per_second: float) -> None:
    for link in robot.links:
        link.request_bytes_per_second = link.reply_bytes_per_second = bytes_per_second


def reboot_with_clock(robot: Robot, ahead: int) -> None:
    set_clock(robot.node, robot.node.directory, ahead)
    robot.reboot()
