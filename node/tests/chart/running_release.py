#!/usr/bin/env python3
"""Exercises the chart's checks of the running release by rendering against a mock of a cluster with one release.

running_release.py REPLICAS VALUE…: prints what `helm template` renders for an upgrade of a release of that size.
"""

import http.server
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading

ROOT = pathlib.Path(__file__).resolve().parents[3]
RESOURCES = {"groupVersion": "apps/v1", "resources": [{"name": "statefulsets", "namespaced": True, "kind": "StatefulSet"}]}


def answers(replicas: int) -> dict[str, object]:
    """Returns the server's responses by path."""
    version = {"groupVersion": "apps/v1", "version": "v1"}
    return {
        "/version": {"major": "1", "minor": "31", "gitVersion": "v1.31.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/api/v1": {"kind": "APIResourceList", "groupVersion": "v1", "resources": []},
        "/apis": {
            "kind": "APIGroupList",
            "groups": [{"name": "apps", "versions": [version], "preferredVersion": version}],
        },
        "/apis/apps/v1": {"kind": "APIResourceList", **RESOURCES},
        "/apis/apps/v1/namespaces/grid/statefulsets/grid-odgm": {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": {"name": "grid-odgm", "namespace": "grid"},
            "spec": {"replicas": replicas},
        },
    }


def serve(known: dict[str, object]) -> http.server.ThreadingHTTPServer:
    """Starts a server for these responses in a separate thread."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path = self.path.split("?")[0]
            body = json.dumps(known.get(path, {"kind": "Status", "status": "Failure", "code": 404})).encode()
            self.send_response(200 if path in known else 404)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


with tempfile.TemporaryDirectory() as home:
    server = serve(answers(int(sys.argv[1])))
    command = ["helm", "template", "grid", str(ROOT / "helm"), "--namespace", "grid", "--is-upgrade", "--dry-run=server"]
    for value in sys.argv[2:]:
        command += ["--set", value]
    address = f"http://127.0.0.1:{server.server_port}"
    rendered = subprocess.run(
        [*command, "--kube-apiserver", address, "--kube-token", "none"],
        env={**os.environ, "HOME": home, "KUBECONFIG": f"{home}/none"},
        check=False,
    )
    sys.exit(rendered.returncode)
