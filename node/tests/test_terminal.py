"""A node in the foreground of a terminal."""

import os
import signal

import pytest
from nodes import Node, running, until


@pytest.mark.needs("setsid")
def test_sighup_stops_the_node_only_when_its_terminal_has_closed(tmp_path):
    node = Node(tmp_path)
    primary, secondary = os.openpty()
    node.launcher = ["sh", "-c", 'exec setsid --ctty "$@" <"$0" >"$0"', os.ttyname(secondary)]
    with open(primary, "rb") as terminal, open(secondary, "rb"), running([node]):
        os.kill(node.pid, signal.SIGHUP)
        until(lambda: "received SIGHUP" in (node.directory / "log").read_text())
        assert node.is_ready()
        terminal.close()
        assert node.wait() == 0
