"""Packages a program as an archive, a Debian package and a wheel, and lists the checksums of the directory."""

import argparse
import dataclasses
import gzip
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from licenses import third_party

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1]
SUMMARY = "replicated object store for zenoh networks"
DESCRIPTION = "The program odgm: a node, and the command line that connects to one."
# By the machine number of an ELF file: the names that Debian and the kernel use.
ARCHITECTURES = {62: ("amd64", "x86_64"), 183: ("arm64", "aarch64")}
COMPLETIONS = {
    "bash": "bash-completion/completions/odgm",
    "zsh": "zsh/vendor-completions/_odgm",
    "fish": "fish/vendor_completions.d/odgm.fish",
}


@dataclasses.dataclass(frozen=True)
class Program:
    path: Path
    version: str
    architecture: str
    machine: str
    glibc: int
    """The oldest minor version of glibc 2 on which it runs."""
    needs_libgcc: bool


def output(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True)


def inspect(path: Path, version: str) -> Program:
    with path.open("rb") as file:
        header = file.read(20)
    names = ARCHITECTURES.get(int.from_bytes(header[18:], "little"))
    if not header.startswith(b"\x7fELF") or names is None:
        sys.exit(f"{path} is not a Linux program for x86-64 or arm64")
    needs = output("readelf", "--version-info", "--dynamic", path)
    glibc = max(17, *map(int, re.findall(r"GLIBC_2\.(\d+)", needs)))
    return Program(path, version, *names, glibc, "libgcc_s" in needs)


def write(path: Path, content: str | bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)


def install(source: Path, target: Path, mode: int = 0o644) -> None:
    write(target, source.read_bytes())
    target.chmod(mode)


def shared_files(share: Path, program: Program, native: Path) -> None:
    """Writes what belongs below /usr/share."""
    for shell, name in COMPLETIONS.items():
        write(share / name, output(native, "completions", shell))
    output(native, "man", "--dir", share / "man/man1")
    for page in sorted((share / "man/man1").iterdir()):
        write(page.with_name(f"{page.name}.gz"), gzip.compress(page.read_bytes(), mtime=0))
        page.unlink()
    output("mdbook", "build", REPOSITORY / "docs", "--dest-dir", share / "doc/odgm/manual")
    install(REPOSITORY / "LICENSE", share / "doc/odgm/copyright")
    write(share / "doc/odgm/THIRD-PARTY-LICENSES", third_party(REPOSITORY, f"{program.machine}-unknown-linux-gnu"))


def archive(program: Program, share: Path, work: Path, out: Path) -> None:
    root = work / f"odgm-{program.version}-linux-{program.architecture}"
    install(program.path, root / "bin/odgm", 0o755)
    shutil.copytree(share, root / "share")
    for name in ("odgm.service", "odgm.yaml"):
        install(HERE / name, root / "share/doc/odgm" / name)
    # The archive is also the context of the image: the last stage of the Dockerfile, after one that builds nothing.
    last_stage = (REPOSITORY / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    first_stage = "FROM scratch AS build\nCOPY bin/odgm /odgm/target/dist/odgm\nWORKDIR /data\n"
    write(root / "Dockerfile", f"{first_stage}\nFROM {last_stage}")
    fixed = "--sort=name", "--owner=0", "--group=0", "--numeric-owner", f"--mtime=@{os.environ['SOURCE_DATE_EPOCH']}"
    output("tar", "--create", "--gzip", *fixed, "--file", out / f"{root.name}.tar.gz", "--directory", work, root.name)


def debian(program: Program, share: Path, work: Path, out: Path) -> None:
    root = work / "debian"
    install(program.path, root / "usr/bin/odgm", 0o755)
    shutil.copytree(share, root / "usr/share")
    install(HERE / "odgm.service", root / "lib/systemd/system/odgm.service")
    install(HERE / "odgm.yaml", root / "etc/odgm/odgm.yaml")
    size = sum(file.stat().st_size for file in root.rglob("*") if file.is_file())
    for script in ("postinst", "prerm", "postrm"):
        install(HERE / script, root / "DEBIAN" / script, 0o755)
    write(root / "DEBIAN/conffiles", "/etc/odgm/odgm.yaml\n")
    libraries = f"libc6 (>= 2.{program.glibc})" + (", libgcc-s1" if program.needs_libgcc else "")
    control = {
        "Package": "odgm",
        "Version": program.version,
        "Architecture": program.architecture,
        "Maintainer": "The odgm developers",
        "Installed-Size": size // 1024,
        "Depends": f"{libraries}, init-system-helpers, passwd",
        "Section": "database",
        "Priority": "optional",
        "Description": f"{SUMMARY}\n {DESCRIPTION}",
    }
    write(root / "DEBIAN/control", "".join(f"{field}: {value}\n" for field, value in control.items()))
    # Debian 11 cannot unpack zstd, which is the default on Ubuntu.
    output("dpkg-deb", "--build", "--root-owner-group", "-Zgzip", "-z6", root, out)


def wheel(program: Program, share: Path, work: Path, out: Path) -> None:
    root, name = work / "wheel", f"odgm_server-{program.version}"
    install(program.path, root / f"{name}.data/scripts/odgm", 0o755)
    information = root / f"{name}.dist-info"
    install(share / "doc/odgm/copyright", information / "licenses/LICENSE")
    install(share / "doc/odgm/THIRD-PARTY-LICENSES", information / "licenses/THIRD-PARTY-LICENSES")
    metadata = f"Metadata-Version: 2.1\nName: odgm-server\nVersion: {program.version}\nLicense: Apache-2.0\n"
    write(information / "METADATA", f"{metadata}Summary: odgm, a {SUMMARY}\n\n{DESCRIPTION}\n")
    # The pip of Ubuntu 20.04 knows only the older name.
    platforms = [f"manylinux_2_{program.glibc}", *(["manylinux2014"] if program.glibc == 17 else [])]
    tags = "".join(f"Tag: py3-none-{platform}_{program.machine}\n" for platform in platforms)
    write(information / "WHEEL", f"Wheel-Version: 1.0\nGenerator: odgm\nRoot-Is-Purelib: false\n{tags}")
    output(sys.executable, "-m", "wheel", "pack", "--dest-dir", out, root)


def checksums(out: Path) -> None:
    files = sorted(file for file in out.iterdir() if file.name.startswith("odgm"))
    sums = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files]
    write(out / "SHA256SUMS", "".join(sums))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("out", type=Path, help="the directory of the packages")
    parser.add_argument("--native", type=Path, help="a build that runs here, if the program is for another machine")
    arguments = parser.parse_args()
    native: Path = (arguments.native or arguments.program).resolve()
    out: Path = arguments.out.resolve()
    os.umask(0o022)
    if "SOURCE_DATE_EPOCH" not in os.environ:
        os.environ["SOURCE_DATE_EPOCH"] = str(int((REPOSITORY / "Cargo.toml").stat().st_mtime))
    program = inspect(arguments.program, output(native, "--version").split()[1])
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        shared_files(work / "share", program, native)
        for package in (archive, debian, wheel):
            package(program, work / "share", work, out)
    checksums(out)


if __name__ == "__main__":
    main()
