"""Short runs of `power_cuts`. ODGM_POWER_CUTS has the arguments of one run that replaces them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from prerequisites import require

RUNS = {
    "ext4": "--seed 1 --cuts 14 --file-system ext4",
    "xfs-cluster": "--seed 129 --cuts 3 --file-system xfs --nodes 3",
    "xfs-unsynced": "--seed 168 --cuts 5 --file-system xfs --unsynced log data",
}
if custom := os.environ.get("ODGM_POWER_CUTS"):
    RUNS = {"custom": custom}


@pytest.mark.needs("root", "cc", "losetup", "mkfs.ext4", "mkfs.xfs")
@pytest.mark.parametrize("run", RUNS)
def test_nodes_recover_from_power_cuts(run: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for device in "/dev/fuse", "/dev/loop-control":
        require(os.path.exists(device), device)
    tests = Path(__file__).parent
    monkeypatch.setenv("PYTHONPATH", str(tests / "support"), prepend=os.pathsep)
    # Only a process without threads can enter a mount namespace.
    subprocess.run([sys.executable, "-m", "power_cuts", *RUNS[run].split()], cwd=tests, check=True)
