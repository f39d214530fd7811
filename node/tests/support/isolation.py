"""A pytest plugin that runs each file with the marker `own_network` or `older_zenoh` in a child process.

A worker cannot run such a file itself: it has imported zenoh, whose threads stay in their network namespace. The child
is another pytest, which runs all selected tests of the file. The worker then passes their reports on as its own.
"""

import json
import os
import subprocess
import sys
import tempfile

import pytest
from prerequisites import older_zenoh, require

REPORTS = pytest.StashKey[list[pytest.TestReport]]()


class Recorder:
    """Writes the reports of the child to a file, as lines of JSON."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        data = self._config.hook.pytest_report_to_serializable(config=self._config, report=report)
        with open(self._config.option.child_reports, "a") as file:
            print(json.dumps(data), file=file)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--child-reports", metavar="FILE", help="run isolated files in this process, and report to FILE")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.child_reports:
        config.pluginmanager.register(Recorder(config))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    if item.config.option.child_reports or not any(map(item.get_closest_marker, ("own_network", "older_zenoh"))):
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    if REPORTS not in item.stash:
        run_file([other for other in item.session.items if other.path == item.path])
    for report in item.stash[REPORTS]:
        item.ihook.pytest_runtest_logreport(report=report)
    # The previous test has left the scopes open that it shares with this one.
    item.session._setupstate.teardown_exact(nextitem)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


def run_file(items: list[pytest.Item]) -> None:
    """Gives each test its reports. If the child cannot start or crashes, that is the outcome of all tests."""
    call = pytest.CallInfo.from_call(lambda: run_child(items), "call", reraise=KeyboardInterrupt)
    if call.excinfo:
        for item in items:
            item.stash[REPORTS] = [pytest.TestReport.from_item_and_call(item, call)]


def run_child(items: list[pytest.Item]) -> None:
    config = items[0].config
    command = in_new_network() if items[0].get_closest_marker("own_network") else []
    command += [sys.executable, "-m", "pytest", "-n0", "-pno:cacheprovider"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ODGM_")}
    if marker := items[0].get_closest_marker("older_zenoh"):
        environment["PYTHONPATH"] = str(older_zenoh(*marker.args))
        # The shared fixtures import the Python client, which needs a current zenoh.
        command.append("--noconftest")
    directory = config._tmp_path_factory.mktemp(items[0].path.stem)  # type: ignore[attr-defined]
    with tempfile.NamedTemporaryFile("r") as file:
        command.append(f"--child-reports={file.name}")
        command += [f"--config-file={config.inipath}", f"--basetemp={directory}", f"--tb={config.option.tbstyle}"]
        command += [f"{config.rootpath}/{item.nodeid}" for item in items]
        child = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        reports = [config.hook.pytest_report_from_serializable(config=config, data=json.loads(line)) for line in file]
    finished = {report.nodeid for report in reports if report.when == "teardown"}
    expected_code = pytest.ExitCode.TESTS_FAILED if any(report.failed for report in reports) else pytest.ExitCode.OK
    if child.returncode != expected_code or finished != {item.nodeid for item in items}:
        pytest.fail(f"the child pytest exited with {child.returncode}:\n{child.stdout}{child.stderr}", pytrace=False)
    for report in reports:
        if isinstance(report.longrepr, list):
            # pytest expects the location and reason of a skip as a tuple, which JSON lacks.
            report.longrepr = tuple(report.longrepr)
    for item in items:
        item.stash[REPORTS] = [report for report in reports if report.nodeid == item.nodeid]


def in_new_network() -> list[str]:
    """Returns the prefix that runs a command with no interface but its own loopback."""
    user = [] if os.geteuid() == 0 else ["--map-current-user", "--keep-caps"]
    prefix = ["unshare", "--net", *user, "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    probe = subprocess.run([*prefix, "true"], capture_output=True, text=True, check=False)
    require(probe.returncode == 0, f"`ip`, and root or user namespaces: {probe.stderr.strip()}")
    return prefix
