"""Runs the tutorials from their pages, and compares the output of every step.

A `sh` block runs in the reader's terminal, and the `text` block after it, if any, is its whole output. `...` stands for
any text, and alone on a line for any lines. A comment before a block changes that:

  keeps running: NAME   it runs in the terminal NAME, and the `text` block shows some of its lines
  output of: NAME       the `text` block shows further lines of that terminal
  repeat                the reader is told to repeat the command until it prints this

The comment `Ctrl-C: NAME` stops the command of a terminal.
"""

import contextlib
import os
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest
from nodes import DEADLINE, PROGRAM, REPOSITORY

STEP = re.compile(
    r"^<!-- Ctrl-C: (?P<stopped>\w+) -->$"
    r"|^<!-- output of: (?P<watched>\w+) -->\n```text\n(?P<further>[^`]*)```$"
    r"|^(?:<!-- (?:keeps running: (?P<terminal>\w+)|(?P<repeat>repeat)) -->\n)?```sh\n(?P<script>(?s:.*?))^```$"
    r"(?:\n\n(?:[^`<\n].*\n\n)?```text\n(?P<output>[^`]*)```$)?",
    re.MULTILINE,
)

# The tutorials use the default ports.
pytestmark = pytest.mark.own_network


def pattern(expected: str, between: str = "") -> str:
    def line(text: str) -> str:
        parts = (r"[ \t]+".join(map(re.escape, part.split())) for part in text.split("..."))
        return r"(?:.*\n)*" if text == "..." else ".*".join(parts) + r"\n"

    return between.join(map(line, expected.splitlines()))


class Terminal:
    """A shell whose commands and output go through files."""

    def __init__(self, home: Path, name: str) -> None:
        self.screen, self.done, self.seen = home / f".{name}", home / f".{name}.done", 0
        environment = {"HOME": str(home), "PATH": f"{PROGRAM.parent}:{os.environ['PATH']}"}
        with self.screen.open("wb") as screen:
            self.shell = subprocess.Popen(
                ["bash"], cwd=home, env=environment, text=True, start_new_session=True,
                stdin=subprocess.PIPE, stdout=screen, stderr=screen,
            )
        # Like an interactive shell, it survives Ctrl-C.
        self.type("trap : INT\n")
        self.wait()

    def type(self, script: str) -> None:
        assert self.shell.stdin is not None
        self.done.unlink(missing_ok=True)
        self.shell.stdin.write(f"{{\n{script}}} </dev/null\ntouch {self.done}\n")
        self.shell.stdin.flush()

    def unread(self) -> str:
        # The shell reports a killed job whenever it notices.
        return re.sub(r"(?m)^bash: .* Killed .*\n", "", self.screen.read_text()[self.seen :])

    def wait(self) -> str:
        """Waits for the command, and returns what has been printed since the last call."""
        deadline = time.monotonic() + DEADLINE
        while not self.done.exists():
            assert time.monotonic() < deadline, self.unread()
            time.sleep(0.02)
        printed, self.seen = self.unread(), len(self.screen.read_text())
        return printed

    def shows(self, expected: str) -> None:
        deadline = time.monotonic() + DEADLINE
        while not re.search(pattern(expected, between=r"(?:.*\n)*"), self.unread()):
            assert time.monotonic() < deadline and not self.done.exists(), f"{expected}is not in\n{self.unread()}"
            time.sleep(0.05)

    def run(self, script: str, expected: str, repeat: bool) -> None:
        deadline = time.monotonic() + (DEADLINE if repeat else 0)
        while True:
            self.type(script)
            printed = self.wait()
            if re.fullmatch(pattern(expected), printed):
                return
            assert time.monotonic() < deadline, f"{script}printed\n{printed}instead of\n{expected}"
            time.sleep(0.2)

    def close(self) -> None:
        os.killpg(self.shell.pid, signal.SIGKILL)
        self.shell.communicate()


@pytest.mark.parametrize("name", ["one-node", "three-nodes", "offline-robot"])
def test_the_tutorial_prints_what_its_page_says(name: str, tmp_path: Path) -> None:
    page = (REPOSITORY / f"docs/start/{name}.md").read_text()
    steps = list(STEP.finditer(page))
    assert sum(step[0].count("```") for step in steps) == page.count("```"), "a block is not part of any step"
    with contextlib.ExitStack() as stack:
        names = {step["terminal"] or "main" for step in steps}
        terminals = {name: stack.enter_context(contextlib.closing(Terminal(tmp_path, name))) for name in names}
        for step in steps:
            if step["stopped"]:
                os.killpg(terminals[step["stopped"]].shell.pid, signal.SIGINT)
                terminals[step["stopped"]].wait()
            elif step["watched"]:
                terminals[step["watched"]].shows(step["further"])
            elif step["terminal"]:
                terminals[step["terminal"]].type(step["script"])
                terminals[step["terminal"]].shows(step["output"])
            else:
                terminals["main"].run(step["script"], step["output"] or "", bool(step["repeat"]))
