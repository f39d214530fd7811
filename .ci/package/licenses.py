"""Collects the licenses of the crates that are compiled into the program."""

import json
import re
import subprocess
from pathlib import Path

NOTICE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
PREFACE = """odgm contains the Rust standard library (MIT OR Apache-2.0) and the following crates, unmodified.
The source of each is on crates.io, under the name and version given here.
"""


def cargo(repository: Path, *arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=repository, text=True)


def third_party(repository: Path, triple: str) -> str:
    """Returns a list of the crates, and then each distinct text of their license files once."""
    tree = cargo(repository, "tree", "-p", "odgm", "--target", triple, "--edges=normal,no-proc-macro", "--prefix=none")
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(cargo(repository, "metadata", "--format-version=1", "--filter-platform", triple))
    index: list[str] = []
    texts: dict[str, list[str]] = {}
    for crate in sorted(metadata["packages"], key=lambda crate: (crate["name"], crate["version"])):
        if crate["source"] is None or (crate["name"], f"v{crate['version']}") not in used:
            continue
        name = f"{crate['name']} {crate['version']}"
        index.append(f"{name}: {crate['license'] or 'see below'}; {crate['repository'] or ', '.join(crate['authors'])}")
        # Crates that contain a C library have its license in a subdirectory.
        for file in sorted(Path(crate["manifest_path"]).parent.rglob("*")):
            if NOTICE.match(file.name) and file.is_file() and file.suffix != ".rs":
                texts.setdefault(file.read_text(errors="replace").strip(), []).append(name)
    sections = [f"{'=' * 80}\n{', '.join(dict.fromkeys(names))}\n\n{text}\n" for text, names in texts.items()]
    return "\n".join([PREFACE, *index, "", *sections])
