"""Runs driver.cpp. The variable CPP_DRIVERS names the directory that has one build of it for each sanitizer."""

import json
import os
import select
import subprocess
import tempfile
import uuid
from pathlib import Path
from typing import Any, Self

import odgm
from nodes import DEADLINE
from prerequisites import require

SANITIZERS = "address", "thread"
TSAN_OPTIONS = f"atexit_sleep_ms=0 suppressions='{Path(__file__).with_name('tsan.supp')}'"


def built(name: str) -> Path:
    """Returns a program of CMakeLists.txt."""
    require(os.environ.get("CPP_DRIVERS"), "the C++ programs in CPP_DRIVERS: run `.ci/run build cpp`")
    return Path(os.environ["CPP_DRIVERS"], name)


def create(grid: odgm.Grid, **description: Any) -> odgm.Collection:
    """Returns a new collection once it is served."""
    things = grid.create_collection(f"test-{uuid.uuid4().hex[:8]}", **description)
    things.count()
    return things


def own_session(endpoint: str, **settings: object) -> dict[str, object]:
    scouting = {"multicast": {"enabled": False}}
    return {"mode": "client", "connect": {"endpoints": [endpoint]}, "scouting": scouting, **settings}


class Driver:
    """A C++ client that runs inside a `with` block. The block fails if the sanitizer has reported anything."""

    def __init__(self, sanitizer: str) -> None:
        program = built(sanitizer)
        self._errors = tempfile.TemporaryFile("w+")  # noqa: SIM115
        self._process = subprocess.Popen(
            [program],
            env=os.environ | {"TSAN_OPTIONS": TSAN_OPTIONS},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
        )
        self.pid = self._process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._process.communicate(timeout=DEADLINE)
        finally:
            self._process.kill()
        with self._errors:
            self._errors.seek(0)
            assert self._process.returncode == 0, self._errors.read()

    def result(self, do: str, **fields: object) -> Any:
        print(json.dumps({"do": do, **fields}), file=self._process.stdin, flush=True)
        output = self._process.stdout
        assert output is not None and select.select([output], [], [], 2 * DEADLINE)[0], f"{do} did not return"
        return json.loads(output.readline())

    def __call__(self, do: str, **fields: object) -> Any:
        result = self.result(do, **fields)
        assert "gives" in result, (do, fields, result)
        return result["gives"]

    def fails(self, do: str, **fields: object) -> Any:
        return self.result(do, **fields).get("fails")

    def connect(self, endpoints: str, collection: str, timeout_ms: int = 30_000) -> None:
        self("connect", endpoints=endpoints, collection=collection, timeout=timeout_ms)
