"""One node serves most tests, each of which has collections of its own."""

import asyncio
import contextlib
import inspect
import os
import signal
import uuid
from collections.abc import Iterator

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, release_ports, until

for variable in [name for name in os.environ if name.startswith("ODGM_")]:
    del os.environ[variable]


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
def interruptible() -> None:
    """A shell ignores SIGINT in a background job, and its children would inherit that."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(scope="session", autouse=True)
def ports() -> Iterator[None]:
    yield
    release_ports()


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node")) as node:
        until(node.is_ready)
        yield node


@pytest.fixture(scope="session")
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
