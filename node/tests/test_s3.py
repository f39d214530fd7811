"""Backs up to a real S3-compatible server, and restores from it."""

import contextlib
import json
import os
import pathlib
import select
import socket
import socketserver
import subprocess
import threading
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from nodes import PROGRAM, Node, free_port, until

USER, PASSWORD = "odgm-test", "odgm-test-password"


def responds(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=2) as reply:
            return bool(reply.status == 200)
    except OSError:
        return False


@pytest.fixture
def storage(tmp_path: pathlib.Path) -> Iterator[str]:
    """The address of a MinIO server with the bucket `backups`."""
    address = f"127.0.0.1:{free_port()}"
    (tmp_path / "storage/backups").mkdir(parents=True)  # MinIO adopts a directory as a bucket
    command = ["minio", "server", "storage", "--address", address, "--certs-dir", "certs"]
    command += ["--console-address", f"127.0.0.1:{free_port()}"]
    settings = {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": PASSWORD, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    with subprocess.Popen(command, cwd=tmp_path, env=os.environ | settings) as server:
        try:
            until(lambda: server.poll() is not None or responds(f"http://{address}/minio/health/cluster"))
            assert server.returncode is None
            yield address
        finally:
            server.kill()


@contextlib.contextmanager
def uplink(storage: str, cuts: Callable[[bytes], bool]) -> Iterator[str]:
    """Yields the URL of a proxy. It closes a connection instead of forwarding the data for which `cuts` is true."""
    class Forward(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            host, port = storage.split(":")
            with contextlib.suppress(OSError), socket.create_connection((host, int(port))) as server:
                peers = {self.request: server, server: self.request}
                while True:
                    sender = select.select(list(peers), [], [])[0][0]
                    if not (data := sender.recv(1 << 16)) or cuts(data):
                        return
                    peers[sender].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forward) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{proxy.server_address[1]}"
        finally:
            proxy.shutdown()


@pytest.mark.needs("minio")
def test_backups_survive_cuts_and_are_pruned_aborted_and_restored(
    tmp_path: pathlib.Path, node: Node, storage: str
) -> None:
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    variables |= {"ODGM_CONNECT": node.endpoint, "AWS_ENDPOINT": f"http://{storage}", "AWS_ALLOW_HTTP": "true",
                  "AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": PASSWORD}

    def run(*arguments: str, **changed: str) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run([PROGRAM, *arguments], env=variables | changed, capture_output=True, check=False, timeout=120)

    def done(*arguments: str) -> Any:
        result = run("-o", "json", "--timeout", "1m", *arguments)
        assert result.returncode == 0, result
        return json.loads(result.stdout)

    def refused(cause: str, *arguments: str, **changed: str) -> None:
        result = run(*arguments, **changed)
        assert result.returncode == 1 and cause in result.stderr.decode(), result

    done("put", "default/small", "first")
    first = done("backup", "s3://backups/grid/")["file"]
    refused("already exists", "backup", first)
    refused("403", "backup", "s3://backups/other", AWS_SECRET_ACCESS_KEY="wrong")
    refused("NoSuchBucket", "backup", "s3://missing/backup")
    refused("no backup named", "restore", "s3://backups/empty/")

    # Random values do not compress, so this backup has several parts.
    value = tmp_path / "value"
    value.write_bytes(os.urandom(6 << 20))
    for number in range(3):
        done("put", f"default/large{number}", "--file", str(value))
    second = done("backup", "s3://backups/grid/", "--keep", "1")
    assert second["file_bytes"] > 16 << 20 and second["deleted"] == [first], second
    refused("not found", "restore", first, "--check")
    restored = done("restore", "s3://backups/grid/", "--as", "copy")
    assert (restored["file"], restored["objects"]) == (second["file"], 4), restored
    assert run("get", "copy/large2", "--raw").stdout == value.read_bytes()

    faults = {b"partNumber=2", b"<CompleteMultipartUploadResult"}
    transferred = 0

    def cut_once(data: bytes) -> bool:
        found = {fault for fault in faults.copy() if fault in data}
        faults.difference_update(found)
        return bool(found)

    def cut_regularly(data: bytes) -> bool:
        nonlocal transferred
        transferred += len(data)
        return transferred % (3 << 20) < len(data)

    def take_the_name(data: bytes) -> bool:
        if data.startswith(b"POST /backups/race?uploadId="):
            done("backup", "s3://backups/race", "copy")
        return False

    def terminate(data: bytes) -> bool:
        if is_due := b"partNumber=2" in data:
            backup.terminate()
        return is_due

    with uplink(storage, cut_once) as url:
        result = run("backup", "s3://backups/cut", "default", AWS_ENDPOINT=url)
        assert result.returncode == 0 and not faults, result
    with uplink(storage, cut_regularly) as url:
        result = run("restore", "s3://backups/cut", "--check", AWS_ENDPOINT=url)
        assert result.returncode == 0 and transferred < 2 * second["file_bytes"], result
    with uplink(storage, take_the_name) as url:
        refused("already exists", "backup", "s3://backups/race", "default", AWS_ENDPOINT=url)
    with uplink(storage, terminate) as url:
        command = [str(PROGRAM), "backup", "s3://backups/stopped", "default"]
        backup = subprocess.Popen(command, env=variables | {"AWS_ENDPOINT": url}, stderr=subprocess.PIPE)
        errors = backup.communicate(timeout=120)[1]
        assert backup.returncode == 1 and b"interrupted" in errors, errors
    assert not list(tmp_path.glob("storage/.minio.sys/multipart/**/part.1")), "an upload was not aborted"
