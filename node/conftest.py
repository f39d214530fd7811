"""The schedule and the fixtures of tests/, python/tests/ and cpp/tests/.

One node serves most tests of a file, each of which has collections of its own.
"""

import asyncio
import contextlib
import inspect
import os
import shutil
import signal
import subprocess
import sysconfig
import uuid
from collections.abc import Iterator
from typing import TYPE_CHECKING

import odgm
import pytest
from nodes import DEADLINE, PACKAGE, PROGRAM, Node, Proxy, release_ports, until
from prerequisites import require

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytest.register_assert_rewrite("commands", "drivers", "shared_scenarios", "upgrade_load")

# These need a second build of the program, so they run only by name.
collect_ignore = ["tests/test_arm64.py", "tests/test_upgrade.py"]
# Other tests would starve its containers, which together can get as little processor time as one thread.
collect_ignore.append("tests/test_containers.py")
# A source archive or a shallow clone lacks the earlier packages.
if subprocess.run(["git", "-C", PACKAGE, "cat-file", "-e", "13a93ad"], capture_output=True, check=False).returncode:
    collect_ignore.append("python/tests/test_released_workers.py")
# These files start first, so that no worker begins a long file when the others are about to finish.
LONGEST_FILES = [
    "power_cuts", "console", "cpp", "ros", "web", "monitoring", "packages", "workers", "agreement", "fleet_torture",
    "idle_robot", "demo", "sync_in_the_field", "telemetry", "applications", "interface", "files", "sync",
    "ros_messages", "fleet", "documents",
]
# The tests spend more time waiting than computing.
WORKERS_PER_CORE = 3
MAX_WORKERS = 12


def pytest_configure() -> None:
    """Lets child processes find the program, the Python package, and the tools of this Python environment."""
    os.environ["ODGM"] = str(PROGRAM)
    os.environ["PYTHONPATH"] = str(PACKAGE / "src")
    os.environ["PATH"] = os.pathsep.join([sysconfig.get_path("scripts"), os.environ["PATH"], "/usr/sbin"])


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """A single file runs without workers, so that `-s` and `--pdb` work."""
    workers = min(WORKERS_PER_CORE * len(os.sched_getaffinity(0)), MAX_WORKERS)
    paths = {argument.partition("::")[0] for argument in config.args}
    if all(path.endswith(".py") for path in paths):
        return min(workers, len(paths)) if len(paths) > 1 else 0
    return workers


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    ranks = {f"test_{name}.py": rank for rank, name in enumerate(LONGEST_FILES)}
    items.sort(key=lambda item: ranks.get(item.path.name, len(ranks)))


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Runs an `async` test, which fails if a task or callback leaves an error to the event loop."""
    if not inspect.iscoroutinefunction(test := pyfuncitem.obj):
        return None
    unhandled: list[object] = []

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
        fixtures = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
        await asyncio.wait_for(test(**fixtures), 3 * DEADLINE)

    asyncio.run(main())
    assert not unhandled
    return True


@pytest.fixture(scope="session", autouse=True)
def default_settings() -> None:
    """The program reads settings from these variables. A test file that takes one must read it on import."""
    for variable in [name for name in os.environ if name.startswith("ODGM_")]:
        del os.environ[variable]


@pytest.fixture(scope="session", autouse=True)
def interruptible() -> None:
    """A shell ignores SIGINT in a background job, and its children would inherit that."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(scope="module", autouse=True)
def ports() -> Iterator[None]:
    yield
    release_ports()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node")) as node:
        until(node.is_ready)
        yield node


@pytest.fixture(scope="module")
def robot(tmp_path_factory: pytest.TempPathFactory, node: Node) -> Iterator[Node]:
    """A second cluster, whose context `site` is `node`."""
    robot = Node(tmp_path_factory.mktemp("robot"))
    robot.config["http"]["data"] = True
    with robot:
        robot.set_site(node.endpoint)
        until(robot.is_ready)
        yield robot


@pytest.fixture
def onboard(robot: Node, name: str) -> Iterator[odgm.Grid]:
    with odgm.connect(robot.endpoint, timeout=30) as grid:
        yield grid
        grid.delete_collection(name, missing_ok=True)


@pytest.fixture
def grid(node: Node) -> Iterator[odgm.Grid]:
    with odgm.connect(node.endpoint, timeout=30) as grid:
        yield grid


@pytest.fixture
def name(grid: odgm.Grid) -> Iterator[str]:
    """The name for a collection that is deleted after the test."""
    name = f"test-{uuid.uuid4().hex[:8]}"
    yield name
    grid.delete_collection(name, missing_ok=True)


@pytest.fixture
def things(grid: odgm.Grid, name: str) -> odgm.Collection:
    return grid.create_collection(name, partitions=3)


@pytest.fixture
def proxy(node: Node) -> Iterator[Proxy]:
    with contextlib.closing(Proxy(node)) as proxy:
        yield proxy


@pytest.fixture
def remote(proxy: Proxy) -> Iterator[odgm.Grid]:
    """A grid that is connected through the proxy."""
    with odgm.connect(proxy.endpoint, timeout=30) as grid:
        yield grid


@pytest.fixture(scope="module")
def browser() -> Iterator["Browser"]:
    # The other tests run without this package.
    from playwright.sync_api import sync_playwright

    # The headless shell opens a page with much less processor time than the whole browser.
    chromium = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    require(chromium, "`chromium-headless-shell` or `chromium` on the PATH")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=chromium, args=["--no-proxy-server"])
