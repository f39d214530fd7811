"""A node in a small control group."""

import os
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import odgm
import pytest
from nodes import DEADLINE, Node, running

MIB = 1 << 20


@pytest.fixture
def limit():
    """The file with the memory limit of a new control group."""
    root, name = Path("/sys/fs/cgroup"), f"odgm-test-{os.getpid()}"
    file = root / "memory" / name / "memory.limit_in_bytes" if (root / "memory").is_dir() else root / name / "memory.max"
    file.parent.mkdir()
    yield file
    file.parent.rmdir()


@pytest.mark.needs("root")
def test_values_of_many_sizes_fit_into_256_mib(tmp_path, limit):
    node, chance, noise = Node(tmp_path), random.Random(1), os.urandom(MIB)
    node.config["collections"] = [{"name": "things"}]
    node.launcher = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(limit.parent / "cgroup.procs")]
    limit.write_text(str(256 * MIB))
    with running([node]), odgm.connect(node.endpoint, timeout=DEADLINE) as grid, ThreadPoolExecutor(8) as pool:
        # The node has chosen its budgets. An excess is now measured instead of killed.
        limit.write_text(str(1024 * MIB))

        def mebibytes_after_put(size):
            grid.collection("things").put(str(size), noise[:size])
            return int(Path(f"/proc/{node.pid}/status").read_text().split("RssAnon:")[1].split()[0]) >> 10

        peak = max(pool.map(mebibytes_after_put, chance.sample(range(64 << 10, 512 << 10), 1500)))
        assert peak < 224
