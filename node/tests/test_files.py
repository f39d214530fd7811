"""Files through the command line, the Python package and HTTP."""

import asyncio
import contextlib
import hashlib
import http.client
import json
import os
import random
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, prepare_cluster, running, until
from odgm import aio

CHUNK = 256 << 10


class Interrupted(Exception):
    pass


def interrupt(*_: int) -> None:
    raise Interrupted


def make(path: Path, *seeds: int) -> Path:
    """Writes a file with one chunk for each seed."""
    path.write_bytes(b"".join(random.Random(seed).randbytes(CHUNK) for seed in seeds))
    return path


def chunk_key(name: str, seed: int) -> str:
    return f"{name}/odgm.chunk.{hashlib.sha256(random.Random(seed).randbytes(CHUNK)).hexdigest()}"


def abandon(files: odgm.Collection, name: str, source: Path) -> None:
    """Uploads the first missing chunk."""
    with pytest.raises(Interrupted):
        files.put_file(name, source, progress=interrupt)


def holds(files: odgm.Collection, name: str, source: Path) -> bool:
    (copy := source.with_name("fetched")).unlink(missing_ok=True)
    files.get_file(name, copy)
    return copy.read_bytes() == source.read_bytes()


def pass_grace(files: odgm.Collection) -> None:
    """Waits until a chunk that is abandoned now has been removed."""
    files.put(chunk_key("timer", 0), b"", encoding="odgm/chunk")
    until(lambda: not files.count("timer/*"))


def download(node: Node, key: str, headers: dict[str, str] | None = None) -> Any:
    request = urllib.request.Request(f"{node.url}/odgm/{key.replace('/', '/*/')}?file=1", headers=headers or {})
    try:
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
    except urllib.error.HTTPError as refusal:
        return refusal


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    node = Node(tmp_path_factory.mktemp("site"))
    node.config["http"]["data"] = True
    with running([node]):
        yield node


@pytest.fixture(scope="module")
def tidy(tmp_path_factory: pytest.TempPathFactory, node: Node) -> Iterator[Node]:
    """A node with a short grace period, whose context `site` is `node`."""
    tidy = Node(tmp_path_factory.mktemp("tidy"))
    tidy.config["files"] = {"grace": "1s"}
    with running([tidy]):
        tidy.set_site(node.endpoint)
        yield tidy


@pytest.fixture
def tidied(tidy: Node) -> Iterator[odgm.Grid]:
    with odgm.connect(tidy.endpoint, timeout=30) as grid:
        yield grid


def test_each_client_moves_only_the_missing_chunks(node: Node, things: odgm.Collection, tmp_path: Path) -> None:
    key = f"{things.name}/map"
    source, by_rust, by_python = (tmp_path / name for name in ("source", "rust", "python"))
    by_rust.symlink_to(make(tmp_path / "private", 9))
    by_rust.chmod(0o440)
    for seeds, tail, moved in ((), b"", 0), ((1, 2, 2), b"end", 2 * CHUNK + 3), ((2, 3), b"", CHUNK):
        source.write_bytes(content := make(source, *seeds).read_bytes() + tail)
        assert node.run("file", "put", key, str(source))["transferred"] == moved
        assert things.put_file("twin", source).transferred == moved
        assert not things.put_file("map", source).changed
        assert node.run("file", "get", f"{things.name}/twin", str(by_rust))["transferred"] == moved
        assert things.get_file("map", by_python).transferred == moved
        with download(node, key) as response:
            assert by_rust.read_bytes() == by_python.read_bytes() == response.read() == content
    assert not node.run("file", "get", key, str(by_python))["changed"] and not things.get_file("map", by_rust).changed
    assert by_rust.is_symlink() and by_rust.stat().st_mode & 0o777 == 0o440 and not list(tmp_path.glob(".*"))
    things.put("map/zone", "north")
    assert [listed["value"][:5] for listed in node.run("list", key, "--values")] == ['{"siz', "north"]
    assert len(node.http(f"/odgm/{things.name}/*/map/**?skip_chunks=1&limit=3").splitlines()) == 2


def test_http_resumes_only_the_same_version(node: Node, things: odgm.Collection, tmp_path: Path) -> None:
    tag = things.put_file("map", source := make(tmp_path / "source", 1, 2)).sha256
    for header, status, start in ({"If-Range": f'"{tag}"'}, 206, 300_000), ({"If-Range": '"a"'}, 200, 0), ({}, 200, 0):
        with download(node, f"{things.name}/map", {"Range": "bytes=300000-", **header}) as response:
            assert (response.status, response.read()) == (status, source.read_bytes()[start:])


async def test_cancelled_transfers_resume_and_two_uploads_leave_one_version(
    node: Node, things: odgm.Collection, tmp_path: Path
) -> None:
    sources = make(tmp_path / "one", 1, 2, 3), make(tmp_path / "other", 4, 5, 6)
    get = "file", "get", f"{things.name}/map", str(target := tmp_path / "target")
    abandon(things, "map", sources[0])
    async with aio.connect(node.endpoint) as grid:
        files = grid.collection(things.name)
        sent = await asyncio.gather(*(files.put_file("map", source) for source in sources))
        assert [done.transferred for done in sent] == [2 * CHUNK, 3 * CHUNK]

        def cancel(*_: int) -> None:
            assert "another download" in node.run(*get, code=1)
            task.cancel()

        task = asyncio.create_task(files.get_file("map", target, progress=cancel))
        with pytest.raises(asyncio.CancelledError):
            await task
    assert not target.exists() and node.run(*get)["transferred"] <= 2 * CHUNK
    assert target.read_bytes() in [source.read_bytes() for source in sources]


def test_a_bad_file_leaves_the_target_unchanged(node: Node, things: odgm.Collection, tmp_path: Path) -> None:
    for name in "chunk", "whole", "manifest", "lost":
        things.put_file(name, make(tmp_path / "source", 1, 2))
    things.put("value", 1)
    things.put(chunk_key("chunk", 2), bytes(CHUNK), encoding="odgm/chunk")
    things.merge("whole", {"sha256": "0" * 64})
    things.merge("manifest", {"chunk_size": 0})
    things.delete(chunk_key("lost", 2))
    (target := tmp_path / "target").write_text("old")
    for name, message in {
        "absent": "no file",
        "value": "not a file",
        "lost": "lacks the chunk",
        "chunk": "wrong hash",
        "whole": "does not have the hash",
        "manifest": "manifest is invalid",
    }.items():
        assert message in node.run("file", "get", f"{things.name}/{name}", str(target), code=1)
        with pytest.raises(odgm.Error, match=message):
            things.get_file(name, target)
        aborted = contextlib.suppress(ConnectionError, http.client.IncompleteRead)
        with aborted, download(node, f"{things.name}/{name}") as response:
            assert message.encode() in response.read() and response.status >= 400
    assert target.read_text() == "old" and not list(tmp_path.glob(".*"))


def test_a_refused_upload_keeps_the_stored_version(node: Node, grid: odgm.Grid, name: str, tmp_path: Path) -> None:
    files = grid.create_collection(name, partitions=1, limits={"value_bytes": "16KiB", "bytes": "1MiB"})
    node.run("file", "put", f"{name}/map", str(first := make(tmp_path / "first", 1)))
    files.put("value", 1)
    changing = make(tmp_path / "changing", 2)
    with pytest.raises(OSError, match="changed during"):
        files.put_file("map", changing, progress=lambda *_: make(changing, 3))
    os.mkfifo(pipe := tmp_path / "pipe")
    large = make(tmp_path / "large", *[1] * 33)
    for key, source, message in (
        ("value", first, "not a file"),
        ("map", pipe, "not a regular file"),
        ("map", large, "limits.value_bytes"),
        ("map", make(tmp_path / "full", 4, 5, 6, 7), "limits.bytes"),
    ):
        assert message in node.run("file", "put", f"{name}/{key}", str(source), code=1)
        with pytest.raises((odgm.Refused, OSError), match=message):
            files.put_file(key, source)
    for source in first, large, Path("/dev/zero"):
        assert "odgm file put" in node.run("put", f"{name}/map", "--file", str(source), code=1)
    assert holds(files, "map", first)


def test_an_upload_beyond_the_quota_frees_its_space(node: Node, grid: odgm.Grid, name: str, tmp_path: Path) -> None:
    files = grid.create_collection(name, partitions=1, limits={"bytes": "1MiB"})
    files.put_file("map", first := make(tmp_path / "first", 1))
    large = make(tmp_path / "large", *range(8))
    for key in "map", "new":
        assert "QUOTA" in node.run("file", "put", f"{name}/{key}", str(large), code=1)
        assert files.count("*/*") == 1
        with pytest.raises(odgm.Quota):
            files.put_file(key, large)
        assert files.count("*/*") == 1
    assert holds(files, "map", first)


def test_a_download_installs_only_its_own_partial_file(
    node: Node, proxy: Proxy, things: odgm.Collection, tmp_path: Path
) -> None:
    things.put_file("map", make(tmp_path / "source", 1, 2))
    target, partial = tmp_path / "target", tmp_path / ".target.partial"

    def swap(*_: int) -> None:
        make(tmp_path / "other", 3).rename(partial)

    proxy.reply_bytes_per_second = CHUNK // 2
    with node.command("file", "get", f"{things.name}/map", str(target), "--connect", proxy.endpoint) as process:
        until(lambda: proxy.reply_bytes > CHUNK // 4)
        swap()
        assert "was removed" in process.communicate(timeout=DEADLINE)[1]
    with pytest.raises(OSError, match="was removed"):
        things.get_file("map", target, progress=swap)
    assert partial.exists() and not target.exists()


def test_a_target_may_be_a_link_to_a_new_long_name(node: Node, things: odgm.Collection, tmp_path: Path) -> None:
    things.put_file("map", source := make(tmp_path / "source", 1))
    (link := tmp_path / "link").symlink_to("n" * 255)
    for get in lambda: things.get_file("map", link), lambda: node.run("file", "get", f"{things.name}/map", str(link)):
        get()
        assert link.is_symlink() and link.read_bytes() == source.read_bytes()
        link.resolve().unlink()


def test_follow_waits_for_its_collection(node: Node, grid: odgm.Grid, name: str, tmp_path: Path) -> None:
    follow = "file", "get", "--follow", f"{name}/map"
    assert "existing directory" in node.run(*follow, str(tmp_path / "absent/target"), code=2)
    with node.command(*follow, str(target := tmp_path / "target")) as process, contextlib.ExitStack() as stack:
        stack.callback(process.kill)
        assert process.stdout and process.stderr and "waiting" in process.stderr.readline()
        grid.create_collection(name, partitions=1).put_file("map", source := make(tmp_path / "source", 1))
        assert process.stdout.readline() and target.read_bytes() == source.read_bytes()


def test_a_kind_without_conditions_is_unsupported(node: Node, grid: odgm.Grid, name: str) -> None:
    with pytest.raises(odgm.Unsupported):
        grid.create_collection(name, partitions=1, replication="mst").put_file("map", __file__)
    assert "UNSUPPORTED" in node.run("file", "put", f"{name}/map", __file__, code=1)


def test_follow_receives_only_what_it_lacks(node: Node, proxy: Proxy, things: odgm.Collection, tmp_path: Path) -> None:
    target = tmp_path / "target"
    follow = "file", "get", f"{things.name}/map", str(target), "--follow", "--connect", proxy.endpoint
    with node.command(*follow) as process, contextlib.ExitStack() as stack:
        stack.callback(process.kill)
        assert process.stdout and process.stderr and "waiting" in process.stderr.readline()
        abandon(things, "map", make(tmp_path / "source", 9))
        for seeds in (1, 2), (1, 3):
            things.put_file("map", source := make(tmp_path / "source", *seeds))
            assert process.stdout.readline() and target.read_bytes() == source.read_bytes()
        assert 3 * CHUNK < proxy.reply_bytes < 4 * CHUNK
        process.terminate()
        assert process.wait() == 0


def test_a_paused_download_continues_with_the_current_version(tidied: odgm.Grid, name: str, tmp_path: Path) -> None:
    files = tidied.create_collection(name, partitions=1, replication="none")
    old, new = make(tmp_path / "old", 1, 2), make(tmp_path / "new", 1, 3)
    files.put("later", "a manifest of a later version", encoding="odgm/file")
    abandon(files, "later", old)
    files.put_file("map", old)
    files.put("map/zone", "north")

    def replace_and_pause(*_: int) -> None:
        files.put_file("map", new)
        until(lambda: files.count("map/*") == 3)

    assert files.get_file("map", target := tmp_path / "target", progress=replace_and_pause).transferred == 2 * CHUNK
    assert target.read_bytes() == new.read_bytes() and files.count("later/*") == 1


def test_a_running_download_keeps_its_version(tidied: odgm.Grid, name: str, tmp_path: Path) -> None:
    files = tidied.create_collection(name, partitions=1, limits={"value_bytes": "16KiB"})
    files.put_file("slow", old := make(tmp_path / "old", *range(6)))
    pass_grace(files)
    # Only the last chunk differs, and the download reaches it after more than the grace period.
    (new := tmp_path / "new").write_bytes(old.read_bytes()[:-1])

    def replace_and_crawl(done: int, _: int) -> None:
        if done == 16 << 10:
            files.put_file("slow", new)
            files.put(chunk_key("timer", 0), b"", encoding="odgm/chunk")
        if files.count("timer/*"):
            time.sleep(0.05)

    files.get_file("slow", target := tmp_path / "slow", progress=replace_and_crawl)
    assert target.read_bytes() == old.read_bytes()
    until(lambda: files.count("slow/*") == 96)


def test_a_download_from_a_mirror_keeps_the_version_that_the_source_has_removed(
    node: Node, tidy: Node, tidied: odgm.Grid, grid: odgm.Grid, name: str, tmp_path: Path
) -> None:
    source, target = (it.create_collection(name, partitions=1) for it in (grid, tidied))
    node.set_site(tidy.endpoint)
    source.put_file("map", old := make(tmp_path / "old", 1, 2, 3))
    node.run("mirror", name, "--to", "site", "--once")

    def replace(done: int, _: int) -> None:
        if done == CHUNK and source.count(chunk_key("map", 3)):
            source.put_file("map", make(tmp_path / "new", 4))
            source.delete(chunk_key("map", 3))
            for number in range(20):
                source.put_file(f"other{number}", tmp_path / "new")
            node.run("mirror", name, "--to", "site", "--once")
            assert all(holds(target, f"other{number}", tmp_path / "new") for number in range(20))

    target.get_file("map", copy := tmp_path / "copy", progress=replace)
    assert not target.count(chunk_key("map", 3))
    assert copy.read_bytes() == old.read_bytes()


@pytest.mark.parametrize("options", [(), ("--objects", "map")])
def test_a_mirror_never_exposes_a_partial_version(
    node: Node, tidy: Node, tidied: odgm.Grid, grid: odgm.Grid, name: str, tmp_path: Path, options: tuple[str, ...]
) -> None:
    source = grid.create_collection(name, partitions=1, events={"retain": {"count": 3}})
    target = tidied.create_collection(name, partitions=1)
    node.set_site(tidy.endpoint)
    mirror = "mirror", name, "--to", "site", "--once", *options
    with target.watch("map/**") as watch:
        abandon(source, "map", file := make(tmp_path / "file", 1, 2))
        node.run(*mirror)
        pass_grace(target)
        source.put_file("map", file)
        node.run(*mirror)
        assert holds(target, "map", file)
        # These changes overrun the history, so the mirror compares both sides.
        source.put_file("map", make(file, 3, 4, 5, 6))
        source.delete(chunk_key("map", 1))
        node.run(*mirror)
        stored: set[str] = set()
        named: set[str] = set()
        for event in watch:
            (stored.discard if event.deleted else stored.add)(event.key[-64:])
            named = named if event.entry else set(event.json()["chunks"])
            assert named <= stored
            if len(named) == 4:
                break
    abandon(source, "map", lost := make(tmp_path / "lost", 7, 8))
    assert not node.run("mirror", name, "--to", "site", "--check", *options)["missing"]
    # A slow copy finds the same: the source has removed a part of its version, and of the target's.
    source.put_file("map", lost)
    source.delete(chunk_key("map", 8))
    source.delete(chunk_key("map", 3))
    node.run(*mirror)
    assert holds(target, "map", file)


def test_a_sync_moves_whole_versions_and_no_cleanup(
    tidy: Node, tidied: odgm.Grid, things: odgm.Collection, tmp_path: Path
) -> None:
    local = tidied.collection(things.name)
    sync = "sync", things.name, "--with", "site", "--objects", "map", "--once"
    abandon(things, "map", file := make(tmp_path / "file", 1, 2))
    tidy.run(*sync)
    assert not local.count("map/*")
    things.put_file("map", file)
    tidy.run(*sync)
    assert holds(local, "map", file)
    local.put_file("map", make(file, 1, 3))
    until(lambda: local.count("map/*") == 2)
    tidy.run(*sync)
    assert holds(things, "map", file) and things.count("map/*") == 3
    # A merge of these manifests would have the size of one and the chunks of the other.
    local.put_file("map", make(file, 4))
    things.put_file("map", make(file, 1, 2))
    tidy.run(*sync)
    assert holds(local, "map", file) and holds(things, "map", file)
    things.put_file("map", make(tmp_path / "broken", 5))
    things.delete(chunk_key("map", 5))
    assert "lacks a chunk" in tidy.run(*sync, code=1) and holds(local, "map", file)
    things.delete("map")
    tidy.run(*sync)
    assert not local.count("map/**")


def test_a_backup_holds_a_file(
    node: Node, tidy: Node, tidied: odgm.Grid, things: odgm.Collection, tmp_path: Path
) -> None:
    things.put_file("map", file := make(tmp_path / "file", 1, 2))
    node.run("backup", str(tmp_path / "backup"), things.name)
    tidy.run("restore", str(tmp_path / "backup"))
    assert holds(tidied.collection(things.name), "map", file)


def test_roles_for_some_objects_suffice_and_a_restart_forgets_no_upload(tmp_path: Path) -> None:
    (password := tmp_path / "password").write_text("correct horse\n")
    node = Node(tmp_path)
    roles = {"mapper": ["read", "write"], "robot": ["read"]}
    node.config["access"] = {
        "users": {role: {"password_file": str(password), "roles": [role]} for role in roles},
        "roles": {role: [{"collections": ["default"], "objects": ["map"], "allow": it}] for role, it in roles.items()},
    }
    file = str(make(tmp_path / "file", 1))

    def run(user: str, *arguments: str, code: int = 0) -> Any:
        return node.run(*arguments, "--user", user, "--password-file", str(password), code=code)

    with running([node]):
        assert "FORBIDDEN" in run("robot", "file", "put", "default/map", file, code=1)
        run("mapper", "file", "put", "default/map", file)
        run("mapper", "put", f"default/{chunk_key('map2', 1)}", "x", "--encoding", "odgm/chunk")
        assert node.stop() == 0
    node.config["files"] = {"grace": "1s"}
    with running([node]):
        until(lambda: not run("robot", "list", "default/map2/*"))
        assert run("robot", "file", "get", "default/map", str(tmp_path / "target"))["transferred"] == CHUNK


def test_transfers_survive_a_killed_client_a_killed_leader_and_cuts(tmp_path: Path) -> None:
    nodes = prepare_cluster(tmp_path, {"name": "maps", "partitions": 1, "replicas": 3})
    source = make(tmp_path / "source", *range(16))
    with running(nodes), contextlib.ExitStack() as stack:
        serving = nodes[0].run("shard", "status", "maps/0")["serving"]
        leader, follower = sorted(nodes, key=lambda node: node.name != serving)[:2]
        link = stack.enter_context(contextlib.closing(Proxy(follower)))
        link.request_bytes_per_second = link.reply_bytes_per_second = 12 * CHUNK

        def start(direction: str, path: Path) -> Any:
            process = follower.command("file", direction, "maps/map", str(path), "--connect", link.endpoint)
            stack.callback(stack.enter_context(process).kill)
            return process

        def await_chunks(count: int) -> None:
            goal = link.request_bytes + link.reply_bytes + count * CHUNK
            until(lambda: link.request_bytes + link.reply_bytes > goal or process.poll() is not None)

        process = start("put", source)
        await_chunks(3)
        process.kill()
        process = start("put", source)
        await_chunks(3)
        leader.kill()
        assert json.loads(process.communicate(timeout=DEADLINE)[0])["transferred"] < 16 * CHUNK
        process = start("get", target := tmp_path / "target")
        for _ in range(2):
            await_chunks(3)
            link.lead_to(follower)
        assert process.wait(DEADLINE) == 0 and target.read_bytes() == source.read_bytes()


@pytest.mark.parametrize("uploader", ["python", "command"])
@pytest.mark.parametrize("downloader", ["python", "command"])
def test_a_file_stays_executable(node, things, tmp_path, uploader, downloader):
    def transfer(client, verb, path):
        if client == "python":
            return getattr(things, f"{verb}_file")("tool", path).changed
        return node.run("file", verb, f"{things.name}/tool", str(path))["changed"]

    source, old, new = (tmp_path / name for name in ("source", "old", "new"))
    source.write_text("#!/bin/sh\n")
    assert transfer(uploader, "put", source) and transfer(downloader, "get", old)
    assert not old.stat().st_mode & 0o111 and "executable" not in things.get("tool").json()

    source.chmod(0o700)
    old.chmod(0o640)
    assert transfer(uploader, "put", source) and not transfer(downloader, "put", source)
    assert transfer(downloader, "get", old) and transfer(downloader, "get", new)
    assert old.stat().st_mode & 0o777 == 0o750 and os.access(new, os.X_OK)
    assert not transfer(downloader, "get", old)
