"""A pytest plugin that skips a test whose tools are missing, or fails it if the variable CI is set."""

import os
import shutil
from pathlib import Path

import pytest
from nodes import PROGRAM


def require(is_met: object, need: str) -> None:
    if is_met:
        return
    if os.environ.get("CI"):
        pytest.fail(f"this test needs {need}", pytrace=False)
    pytest.skip(f"this test needs {need}")


def example(name: str) -> Path:
    """Returns the program of a Rust example."""
    program = PROGRAM.parent / "examples" / name
    require(program.exists(), f"{program}: run `cargo build --workspace --examples`")
    return program


def older_zenoh(version: str) -> Path:
    """Returns a directory for PYTHONPATH that has this version of eclipse-zenoh."""
    directory = Path(os.environ.get("OLDER_ZENOH", ""), f"zenoh-{version}").resolve()
    install = f"pip install --target $OLDER_ZENOH/{directory.name} eclipse-zenoh=={version}"
    require(directory.is_dir(), f"an older zenoh: set OLDER_ZENOH to a directory, and run `{install}`")
    return directory


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if not PROGRAM.is_file() and not item.get_closest_marker("without_program"):
        pytest.fail(f"{PROGRAM} does not exist: run `cargo build`, or set ODGM to the program", pytrace=False)
    for marker in item.iter_markers("needs"):
        for name in marker.args:
            if name == "root":
                require(os.geteuid() == 0, "root")
            else:
                require(shutil.which(name), f"`{name}` on the PATH")
