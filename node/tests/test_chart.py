"""The Helm chart and its page, without Kubernetes. `chart/pods.py` tests the chart on a cluster."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).with_name("chart")
pytestmark = [pytest.mark.without_program, pytest.mark.needs("helm", "kubernetes-validate")]


def test_the_chart_renders_valid_manifests_and_refuses_wrong_values() -> None:
    subprocess.run([SCRIPTS / "check.sh"], check=True)


def test_the_commands_of_the_page_run() -> None:
    subprocess.run([sys.executable, SCRIPTS / "chart_page.py"], check=True)
