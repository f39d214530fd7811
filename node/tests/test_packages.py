"""Installs each package in a root directory of its own, and runs a node from it. Needs root.

By default, the program of the other tests is packaged, and the root is an overlay of this machine. With ODGM_DIST, the
packages in that directory are installed in Debian 11, which has the glibc of Ubuntu 20.04, no Python and no Rust.
"""

import contextlib
import os
import platform
import re
import shutil
import subprocess
import sys
import urllib.request
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import DEADLINE, PROGRAM, REPOSITORY, TARGET, free_port, until

DIST = os.environ.get("ODGM_DIST")
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
OWN = next(name for name, machine in MACHINES.items() if machine == platform.machine())
ARCHITECTURES = [deb.stem.rpartition("_")[2] for deb in sorted(Path(DIST).glob("*.deb"))] if DIST else [OWN]
pytestmark = [pytest.mark.needs("root", "cargo", "dpkg-deb", "mdbook", "readelf", "strip", "systemd-analyze")]
if DIST:
    pytestmark.append(pytest.mark.without_program)


def run(*command: str | Path, directory: Path | None = None) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def is_ready(http: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://{http}/readyz", timeout=DEADLINE):
            return True
    except OSError:
        return False


class System:
    def __init__(self, root: Path, architecture: str) -> None:
        self.root, self.architecture = root, architecture

    def command(self, script: str, user: str = "root") -> list[str]:
        shell = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "sh", "-ec", script]
        return ["chroot", f"--userspec={user}", str(self.root), *shell]

    def sh(self, script: str, user: str = "root") -> str:
        return run(*self.command(script, user))

    @contextlib.contextmanager
    def node(self, start: str, user: str) -> Iterator[str]:
        """Runs the command line of a node on free ports, and yields the option that connects to it."""
        endpoint, http = f"tcp/127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        ports = f"--set=zenoh.listen={endpoint} --set=cluster.listen=tcp/127.0.0.1:0 --set=http.listen={http}"
        with subprocess.Popen(self.command(f"{start} {ports} --until-eof", user), stdin=subprocess.PIPE) as node:
            until(lambda: node.poll() is not None or is_ready(http))
            assert node.returncode is None
            yield f"--connect={endpoint} --timeout={DEADLINE}s"
        assert node.returncode == 0


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if DIST:
        return Path(DIST).resolve()
    work = tmp_path_factory.mktemp("packages")
    run("strip", "-o", work / "odgm", PROGRAM)
    run(sys.executable, REPOSITORY / ".ci/package/make.py", work / "odgm", work / "dist")
    return work / "dist"


@pytest.fixture(params=ARCHITECTURES)
def system(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[System]:
    base = TARGET / f"ci-debian-{request.param}" if DIST else Path("/")
    if not base.exists():
        partial = base.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        run("debootstrap", "--variant=minbase", f"--arch={request.param}", "bullseye", partial)
        partial.rename(base)
    changes, root = tmp_path / "changes", tmp_path / "root"
    with contextlib.ExitStack() as mounts:

        def mount(place: Path, *options: str) -> None:
            place.mkdir(exist_ok=True)
            run("mount", *options, place)
            mounts.callback(run, "umount", "--lazy", place)

        mount(changes, "-t", "tmpfs", "tmpfs")
        for name in ("upper", "work"):
            (changes / name).mkdir()
        mount(root, "-t", "overlay", "-o", f"lowerdir={base},upperdir={changes}/upper,workdir={changes}/work", "overlay")
        mount(root / "proc", "-t", "proc", "proc")
        mount(root / "dev", "--bind", "/dev")
        # Otherwise each call of dpkg indexes all manual pages of the machine.
        (root / "var/lib/man-db/auto-update").unlink(missing_ok=True)
        yield System(root, request.param)


def only(dist: Path, pattern: str) -> Path:
    [file] = dist.glob(pattern)
    return file


def stores_a_value(system: System, program: str) -> None:
    with system.node(f"cd $(mktemp -d); exec {program} start", "nobody") as connect:
        system.sh(f"{program} put default/greeting hello {connect}")
        assert system.sh(f"{program} get default/greeting {connect} 2>/dev/null") == "hello\n"


def test_every_package_has_a_checksum(dist: Path) -> None:
    assert run("sha256sum", "--check", "SHA256SUMS", directory=dist).count(": OK") == 3 * len(ARCHITECTURES)


def test_the_archive_runs_a_node_and_has_the_licenses(dist: Path, system: System) -> None:
    archive = only(dist, f"*-linux-{system.architecture}.tar.gz")
    run("tar", "-xzf", archive, "-C", system.root / "opt", "--strip-components=1")
    stores_a_value(system, "/opt/bin/odgm")
    licenses = (system.root / "opt/share/doc/odgm/THIRD-PARTY-LICENSES").read_text()
    assert all(re.search(rf"^{crate} \d", licenses, re.MULTILINE) for crate in ("zenoh", "openraft", "fjall", "ring"))
    assert "For Zstandard software" in licenses
    assert "As a service" in (system.root / "opt/share/doc/odgm/manual/start/install.html").read_text()


def test_the_wheel_runs_a_node(dist: Path, system: System) -> None:
    wheel = only(dist, f"*{MACHINES[system.architecture]}.whl")
    tag = f"manylinux2014_{MACHINES[system.architecture]}"
    options = [f"--platform={tag}", "--only-binary=:all:"] if DIST else []
    run(sys.executable, "-m", "pip", "install", "--no-index", *options, "--target", system.root / "opt/wheel", wheel)
    stores_a_value(system, "/opt/wheel/bin/odgm")
    assert any(name.endswith("/licenses/THIRD-PARTY-LICENSES") for name in zipfile.ZipFile(wheel).namelist())


def test_the_service_reads_its_secrets_and_keeps_its_data(dist: Path, system: System) -> None:
    shutil.copy(only(dist, f"*_{system.architecture}.deb"), system.root / "odgm.deb")
    assert "systemctl enable --now odgm" in system.sh("dpkg --install /odgm.deb")
    assert run("systemd-analyze", "verify", f"--root={system.root}", "--man=no", "--recursive-errors=no", "odgm.service") == ""
    files = system.sh("dpkg --listfiles odgm")
    assert all(name in files for name in ("man1/odgm.1.gz", "man1/odgm-start.1.gz", "bash-completion/completions/odgm"))
    assert "/usr/share/doc/odgm/manual/index.html" in files

    unit = dict(re.findall(r"^(\w+)=(.*)", (system.root / "lib/systemd/system/odgm.service").read_text(), re.MULTILINE))
    service = f"cd {unit['WorkingDirectory']}; exec {unit['ExecStart']}", f"{unit['User']}:{unit['Group']}"
    system.sh("""
        umask 027
        echo a-long-password >/etc/odgm/admin.password
        echo 'access: {users: {admin: {password_file: admin.password, roles: [admin]}}}' >>/etc/odgm/odgm.yaml
    """)
    assert "Permission denied" in system.sh("! cat /etc/odgm/odgm.yaml", "nobody")
    login = "--user=admin --password-file=/etc/odgm/admin.password"
    with system.node(*service) as connect:
        system.sh(f"odgm put default/greeting hello {connect} {login}")

    # An installation over the same version runs the scripts of an upgrade.
    system.sh("dpkg --install /odgm.deb; dpkg --remove odgm; test ! -e /usr/bin/odgm; dpkg --install /odgm.deb")
    with system.node(*service) as connect:
        assert system.sh(f"odgm get default/greeting {connect} {login} 2>/dev/null") == "hello\n"
    assert "/var/lib/odgm is kept" in system.sh("dpkg --purge odgm; test ! -e /etc/odgm/odgm.yaml")
    system.sh("dpkg --install /odgm.deb")
    with system.node(*service) as connect:
        assert system.sh(f"odgm get default/greeting {connect} 2>/dev/null") == "hello\n"
