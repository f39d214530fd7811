"""Series, and the history of advanced subscribers as rmw_zenoh uses it."""

import json
import struct
import time
from datetime import UTC, datetime
from pathlib import Path

import odgm
import pytest
import zenoh
import zenoh.ext
from nodes import Node, prepare_cluster, running, until

HOUR = int(time.time()) // 3600 * 3600 - 7200


def publish(grid: odgm.Grid, key: str, value: object, at: int | None = None) -> None:
    clock = grid.session.new_timestamp().get_id()
    stamp = None if at is None else zenoh.Timestamp(datetime.fromtimestamp(at, UTC), clock)
    grid.session.put(key, json.dumps(value), timestamp=stamp, congestion_control=zenoh.CongestionControl.BLOCK)


def get(grid: odgm.Grid, selector: str) -> list[tuple[int, object]]:
    """Returns the seconds after HOUR and the value of each reply."""
    samples = []
    for reply in grid.session.get(selector, consolidation=zenoh.ConsolidationMode.NONE):
        assert reply.ok and reply.ok.timestamp, reply.err and reply.err.payload.to_string()
        samples.append((int(reply.ok.timestamp.get_time().timestamp()) - HOUR, json.loads(reply.ok.payload.to_bytes())))
    return samples


def utc(seconds: int) -> str:
    return datetime.fromtimestamp(HOUR + seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.000Z")


@pytest.mark.parametrize("kind", ["raft", "mst"])
def test_every_client_reads_samples_by_their_own_time(robot: Node, onboard: odgm.Grid, name: str, kind: str) -> None:
    robot.run("collection", "create", name, "--capture", f"{kind}/*/level", "--series", "1d", "--replication", kind)
    key, samples = f"{kind}/r7/level", [(second, {"v": second}) for second in range(0, 600, 10)]
    for outside in HOUR - 86400, HOUR + 86400:
        publish(onboard, key, "dropped", outside)
    for second, value in reversed(samples):
        publish(onboard, key, value, HOUR + second)
    onboard.session.delete(key)
    publish(onboard, f"{kind}/r70/level", 1, HOUR)
    until(lambda: len(get(onboard, f"{kind}/**?_time=[..]")) >= 61)

    assert get(onboard, f"{key}?_time=[..]") == samples
    assert get(onboard, key) == samples[-1:]
    assert get(onboard, f"{key}?_time=[{utc(100)}..{utc(130)}[") == samples[10:13]
    assert get(onboard, f"{key}?_time=[..];step=5m") == [samples[29], samples[59]]
    summaries = [(at, {"count": 30, "min": at, "max": at + 290, "mean": at + 145}) for at in (0, 300)]
    assert get(onboard, f"{key}?_time=[..];step=5m;of=/v") == summaries
    over_http = map(json.loads, robot.http(f"/{key}?_time=[now(-1d)..]&step=5m&of=/v").splitlines())
    for lines, expected in [
        (over_http, summaries),
        (robot.run("history", key, "--since", "1d", "--step", "5m", "--of", "/v"), summaries),
        (robot.run("history", f"{name}/{key}", "--until", utc(50), "--limit", "2"), samples[3:5]),
    ]:
        assert [(it["time"], json.loads(it["value"])) for it in lines] == [(utc(at), value) for at, value in expected]
    assert f'{{collection="{name}",reason="invalid_time"}} 2' in robot.http("/metrics")
    assert "UNSUPPORTED" in robot.run("history", "default/alice", "--step", "5m", code=1)
    for parameters in "step=5m", "_time=[..];step=0", "_time=[..];of=/v":
        with pytest.raises(AssertionError, match="INVALID_PARAMETER"):
            get(onboard, f"{key}?{parameters}")


def test_an_overlapping_capture_answers_only_for_the_present(grid: odgm.Grid, name: str) -> None:
    grid.create_collection(f"{name}-now", capture=f"{name}/**", partitions=1)
    grid.create_collection(name, capture={"keys": f"{name}/a", "series": "1d"}, partitions=1)
    for key, value in ("a", 2), ("a", 1), ("b", 3):
        publish(grid, f"{name}/{key}", value, HOUR + value)
    until(lambda: sorted(str(value) for _, value in get(grid, f"{name}/*?_time=[..]")) == ["1", "2", "3"])
    assert [value for _, value in get(grid, f"{name}/a")] == [1]
    with pytest.raises(odgm.InvalidParameter, match="overlaps"):
        grid.create_collection("never", capture={"keys": f"{name}/*", "series": "1d"})
    grid.delete_collection(f"{name}-now")


def test_mirrored_samples_keep_their_time_and_get_the_retention_of_the_site(
    robot: Node, onboard: odgm.Grid, grid: odgm.Grid, name: str
) -> None:
    own = onboard.create_collection(name, capture={"keys": f"{name}/*", "series": "1d"})
    site = grid.create_collection(name, capture={"keys": f"{name}/*", "series": "30d"})
    for first in 0, 50:
        for second in range(first, first + 50):
            publish(onboard, f"{name}/r7", second, HOUR + second)
        until(lambda: own.count("*/*") == site.count("*/*") + 50)
        robot.run("mirror", name, "--to", "site", "--objects", "r7", "--keep-deleted", "--once")
    assert get(grid, f"{name}/r7?_time=[..]") == [(second, second) for second in range(100)]
    for side, days in (own, 1), (site, 30):
        assert {it.expires and round((it.expires.timestamp() - HOUR) / 3600) for it in side.list("*/*")} == {24 * days}


def test_a_repartition_keeps_every_sample_with_a_timestamp_or_a_new_value(node: Node, grid: odgm.Grid, name: str) -> None:
    series = grid.create_collection(name, partitions=1, capture={"keys": f"{name}/*", "series": "1d"})
    sent = 0

    def send(count: int) -> None:
        nonlocal sent
        for second in range(sent, sent := sent + count):
            publish(grid, f"{name}/stamped", 1, HOUR + second)
            publish(grid, f"{name}/plain", second)
            time.sleep(0.01)

    send(50)
    with node.command("collection", "repartition", name, "2") as process:
        while process.poll() is None:
            send(1)
    assert process.returncode == 0
    send(20)
    until(lambda: series.count("stamped/*") == sent == len({item.value for item in series.list("plain/*")}))
    summary = {"count": sent, "min": 1, "max": 1, "mean": 1}
    assert get(grid, f"{name}/stamped?_time=[..];step=36500d;of=") == [(-HOUR, summary)]


def test_a_new_leader_stores_the_samples_of_the_election_once(tmp_path: Path) -> None:
    series = {"name": "s", "partitions": 1, "capture": [{"keys": "s/*", "series": "1h"}]}
    with running(prepare_cluster(tmp_path, series)) as nodes:
        serving = nodes[0].run("shard", "status", "s/0")["serving"]
        other, _, leader = sorted(nodes, key=lambda node: node.name == serving)
        with odgm.connect(other.endpoint, timeout=30) as grid:
            for _ in range(500):
                publish(grid, "s/constant", 1)
            until(lambda: grid.collection("s").count("constant/*") == 500)
            for number in range(300):
                publish(grid, "s/counter", number)
                if number == 150:
                    leader.kill()
            until(lambda: grid.collection("s").max("", "counter/*") == 299)
            assert sorted(item.json() for item in grid.collection("s").list("counter/*")) == list(range(300))
            assert grid.collection("s").count("constant/*") == 500


@pytest.mark.parametrize(("series", "kept"), [(None, 1), ("1d", 2)])
def test_a_transient_local_topic_outlives_its_publisher(
    node: Node, grid: odgm.Grid, name: str, series: str | None, kept: int
) -> None:
    key = f"{kept}/map/std_msgs::msg::dds_::UInt32_/RIHS01_{'5a' * 32}"
    topics = grid.create_collection(name, capture={"keys": f"{kept}/map/*/*", "series": series})
    # CDR, and the sequence number, the source timestamp and the GID.
    messages = [(b"\0\1\0\0" + struct.pack("<I", n), struct.pack("<qqB16s", n, HOUR, 16, b"gid")) for n in range(3)]

    def cached() -> int:
        query = grid.session.get(
            f"{key}/@adv/**?_max=2;_anyke", target=zenoh.QueryTarget.ALL, consolidation=zenoh.ConsolidationMode.NONE
        )
        return len(list(query))

    with odgm.connect(node.endpoint) as talker:
        publisher = zenoh.ext.declare_advanced_publisher(
            talker.session,
            key,
            cache=zenoh.ext.CacheConfig(1),
            publisher_detection=True,
            sample_miss_detection=zenoh.ext.MissDetectionConfig(heartbeat=None, sporadic_heartbeat=0.5),
        )
        for payload, attachment in messages:
            publisher.put(payload, attachment=attachment)
        until(lambda: any(item.value == messages[-1][0] for item in topics.list("**")))
        assert cached() == 1
    until(lambda: not list(grid.session.liveliness().get(f"{key}/@adv/**")) and cached() == kept)
    history = zenoh.ext.HistoryConfig(detect_late_publishers=True, max_samples=2)
    with zenoh.ext.declare_advanced_subscriber(grid.session, key, history=history) as subscriber:
        received = [subscriber.recv() for _ in range(kept)]
    assert [(it.payload.to_bytes(), it.attachment and it.attachment.to_bytes()) for it in received] == messages[-kept:]
