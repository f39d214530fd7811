"""Concurrent calls share batches, and behave as if each were sent alone."""

import asyncio
import contextlib
import gc
import os
import threading
import zlib
from typing import Any
from unittest.mock import Mock, patch

import odgm
import pytest
from later_node import REFUSAL, LaterNode
from nodes import DEADLINE, Node, Proxy, until
from odgm import aio
from test_aio_concurrency import start

KEYS = [f"k{number}" for number in range(40)]


async def opened(grid: aio.Grid, name: str) -> aio.Collection:
    """Returns a collection whose metadata is known."""
    await grid.collection(name).get("absent")
    return grid.collection(name)


async def test_each_call_of_a_batch_gets_its_own_result(node: Node, things: odgm.Collection) -> None:
    encodings = [None, "text/plain;utf-8", "my/own", "zenoh/bytes;x"]
    async with aio.connect(node.endpoint, timeout=30) as grid:
        mine = await opened(grid, things.name)
        for number, encoding in enumerate(encodings):
            await mine.put(f"alone{number}", b"", encoding=encoding)
        assert node.count("odgm_batches_total", things.name) == 0

        puts = (
            mine.put(key, bytes(number * 9), encoding=encodings[number % 4], attachment=bytes(number * 5), ttl=600)
            for number, key in enumerate(KEYS)
        )
        repeats = mine.increment("n", rid="a;b"), mine.increment("n", rid="a;b")
        *_, exists, first, second = await asyncio.gather(
            *puts, mine.put("k9", "", if_absent=True), *repeats, return_exceptions=True
        )
        assert isinstance(exists, aio.Exists) and first == second == 1
        await mine.get("k9")  # The first batches of reads are small, until the size of the values is known.
        items = await asyncio.gather(*map(mine.get, [*KEYS, "absent"]))
    assert 2 <= node.count("odgm_batches_total", things.name) <= 8
    assert items == [*map(things.get, KEYS), None]
    for number, item in enumerate(items[:-1]):
        assert item and (alone := things.get(f"alone{number % 4}"))
        assert (item.encoding, len(item.value), len(item.attachment)) == (alone.encoding, number * 9, number * 5)


async def test_writes_keep_their_order_and_a_cancelled_one_is_not_sent(node: Node, things: odgm.Collection) -> None:
    key = next(key for key in KEYS if things.partition(key))  # Its batches pass through another partition.
    sizes = [number + (20_000 if number % 30 == 20 else 0) for number in range(100)]
    async with aio.connect(node.endpoint, timeout=DEADLINE, attempt_timeout=DEADLINE) as grid:
        mine = await opened(grid, things.name)
        tasks = await start(*(mine.put(key, bytes(size)) for size in sizes))
        tasks[1].cancel()  # It has opened a batch.
        await asyncio.wait(tasks)
    assert [len(event.value) for event in things.history(key)] == [size for size in sizes if size != 1]


async def test_values_that_exceed_one_reply_all_arrive(node: Node, things: odgm.Collection) -> None:
    things.put("large", value := os.urandom(1 << 20))
    async with aio.connect(node.endpoint, timeout=DEADLINE, attempt_timeout=DEADLINE) as grid:
        items = await asyncio.gather(*map((await opened(grid, things.name)).get, ["large"] * 12))
    assert all(item and item.value == value for item in items)


async def test_a_batch_is_small_enough_for_a_slow_link(node: Node, things: odgm.Collection) -> None:
    async with aio.connect(node.endpoint, timeout=DEADLINE, attempt_timeout=DEADLINE) as grid:
        mine = await opened(grid, things.name)
        await asyncio.gather(*(mine.put(key, bytes(12_000)) for key in KEYS))
        await mine.get("k0")
        await asyncio.gather(*map(mine.get, KEYS))
    assert node.count("odgm_batches_total", things.name) >= 2 * len(KEYS) / 4


async def test_a_large_write_waits_for_a_cancelled_batch(
    things: odgm.Collection, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with aio.connect(proxy.endpoint, timeout=DEADLINE, attempt_timeout=DEADLINE) as grid:
        mine, channel = await opened(grid, things.name), grid._client.channel
        monkeypatch.setattr(channel, "send", send := Mock(wraps=channel.send))
        with proxy.stalled():
            small = await start(*map(mine.increment, ["n"] * 5))
            while send.call_count < 2:  # One lone request, and one batch.
                await asyncio.sleep(0.01)
            for task in small:
                task.cancel()
            (large,) = await start(mine.put("n", bytes(20_000)))
            await asyncio.sleep(0.3)
            assert send.call_count == 2
        assert (await large).version == 6


async def test_a_batch_whose_reply_is_lost_runs_once(things: odgm.Collection, proxy: Proxy) -> None:
    things.put("n", 777_000_000)
    async with aio.connect(proxy.endpoint, timeout=30) as grid:
        mine, proxy.lose_reply_with = await opened(grid, things.name), b"777000009"
        counts = await asyncio.gather(*(mine.increment("n") for _ in range(10)))
    assert proxy.lose_reply_with is None and counts == list(range(777_000_001, 777_000_011))


async def test_a_refused_batch_is_sent_one_by_one(node: Node, things: odgm.Collection) -> None:
    with contextlib.closing(LaterNode(node)) as relay:
        async with aio.connect(relay.endpoint, timeout=30) as grid:
            mine = await opened(grid, things.name)
            await asyncio.gather(*map(mine.increment, ["n"] * 10))
            relay.next_refusals = [REFUSAL | {"code": "INVALID_PARAMETER"}]
            assert sorted(await asyncio.gather(*map(mine.increment, ["n"] * 10))) == list(range(11, 21))
        assert not relay.next_refusals


async def test_batches_follow_a_repartition(node: Node, things: odgm.Collection) -> None:
    async with aio.connect(node.endpoint, timeout=30) as grid:
        mine = await opened(grid, things.name)
        await asyncio.gather(*map(mine.increment, KEYS), *map(mine.get, KEYS))
        node.run("collection", "repartition", things.name, "2")
        await mine.get(next(key for key in KEYS if zlib.crc32(key.encode()) % 6 == 0))  # It stays in partition 0.
        counts, items = map(mine.increment, ["n"] * 10), map(mine.get, KEYS)
        assert (await asyncio.gather(*counts, *items))[10:] == [*map(things.get, KEYS)]
        assert await mine.increment("n") == 11


async def test_reads_without_raft_come_to_be_sent_once(node: Node, grid: odgm.Grid, name: str) -> None:
    grid.create_collection(name, replication="mst", partitions=2).put_many(dict.fromkeys(KEYS, "x"))
    async with aio.connect(node.endpoint, timeout=30) as own:
        mine, channel = await opened(own, name), own._client.channel
        with patch.object(channel, "send", wraps=channel.send) as send:
            while not 0 < send.call_count < len(KEYS) / 4:
                send.reset_mock()
                assert all(await asyncio.gather(*map(mine.get, KEYS)))


@pytest.mark.parametrize("is_shared", [False, True])
async def test_the_loop_sends_only_into_an_empty_queue(
    things: odgm.Collection, proxy: Proxy, monkeypatch: pytest.MonkeyPatch, is_shared: bool
) -> None:
    def send(*arguments: Any) -> Any:
        on_loop.append(threading.current_thread() is threading.main_thread())
        return original(*arguments)

    async with aio.connect(proxy.endpoint, timeout=DEADLINE, attempt_timeout=DEADLINE) as grid:
        mine, channel, on_loop = await opened(grid, things.name), grid._client.channel, list[bool]()
        until(lambda: channel.cannot_block(0))
        if is_shared:
            grid.session.put("of/the/application", "")
        original = channel.send
        monkeypatch.setattr(channel, "send", send)
        with proxy.stalled():
            for sent in range(5):
                (task,) = await start(mine.put("a", ""))
                while len(on_loop) == sent:
                    await asyncio.sleep(0.001)
                task.cancel()
        await mine.get("a")
        await mine.put("a", bytes(10_000))
        assert on_loop[0] != is_shared and not any(on_loop[1:])


def test_no_pipe_outlives_its_grid_or_its_loop(grid: odgm.Grid) -> None:
    def descriptors() -> int:
        gc.collect()
        return len(os.listdir("/dev/fd"))

    async def use_many_grids() -> None:
        for _ in range(20):
            async with aio.connect(grid.session) as brief:
                await opened(brief, "default")
        until(lambda: descriptors() < before + 10)

    before, borrowed = descriptors(), asyncio.run(aio.connect(grid.session))
    for _ in range(20):
        asyncio.run(opened(borrowed, "default"))
    asyncio.run(use_many_grids())
    asyncio.run(borrowed.close())
