"""An authority, and the certificates of a node, of the client `gate` and of further clients."""

import subprocess
from pathlib import Path


def make_certificates(directory: Path, *clients: str) -> None:
    new = [
        "openssl",
        "req",
        "-x509",
        "-nodes",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
    ]
    signed = [
        "-CA",
        "ca.pem",
        "-CAkey",
        "ca.key",
        "-addext",
        "basicConstraints=CA:FALSE",
    ]
    for name, options in (
        ("ca", []),
        ("node", [*signed, "-addext", "subjectAltName=IP:127.0.0.1"]),
        *((client, signed) for client in ("gate", *clients)),
    ):
        files = [
            "-subj",
            f"/CN={name}",
            "-keyout",
            f"{name}.key",
            "-out",
            f"{name}.pem",
        ]
        subprocess.run(
            [*new, *files, *options], cwd=directory, check=True, capture_output=True
        )
