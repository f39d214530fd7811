"""Many tasks on one grid, and loops that end before it."""

import asyncio
from collections.abc import Awaitable
from typing import Any

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, python
from odgm import aio
from odgm._turns import MAX_IN_FLIGHT


async def start(*calls: Awaitable[Any]) -> list["asyncio.Task[Any]"]:
    tasks = [asyncio.ensure_future(call) for call in calls]
    await asyncio.sleep(0)
    return tasks


async def test_a_burst_waits_in_the_client_and_delays_no_other_partition(things: odgm.Collection, proxy: Proxy) -> None:
    other = next(key for key in "abcdefgh" if things.partition(key) != things.partition("n"))
    async with aio.connect(proxy.endpoint, timeout=DEADLINE, attempt_timeout=DEADLINE) as grid:
        mine = grid.collection(things.name)
        await mine.get("n")
        with things.watch(other) as watch:
            with proxy.stalled():
                tasks = await start(*(mine.increment("n") for _ in range(3 * MAX_IN_FLIGHT)), mine.put(other, ""))
            assert watch.poll(DEADLINE)  # This blocks the loop, so no further request starts.
        assert things.increment("n", 0) <= MAX_IN_FLIGHT
        for task in tasks[MAX_IN_FLIGHT : 2 * MAX_IN_FLIGHT]:
            task.cancel()
        await asyncio.wait(tasks)
        assert await mine.increment("n", 0) == 2 * MAX_IN_FLIGHT


async def test_waiting_calls_time_out_in_an_outage(proxy: Proxy) -> None:
    async with aio.connect(proxy.endpoint, timeout=0.5) as grid:
        with proxy.stalled():
            calls = (grid.collection("default").get("a") for _ in range(3 * MAX_IN_FLIGHT))
            errors = await asyncio.gather(*calls, return_exceptions=True)
    assert {type(error) for error in errors} == {aio.OutcomeUnknown}


async def test_a_poll_times_out_beside_another_reader(node: Node, things: odgm.Collection) -> None:
    async with aio.connect(node.endpoint, timeout=30) as grid, grid.collection(things.name).watch() as watch:
        readers = await start(anext(watch), anext(watch))
        assert await watch.poll(0.01) is None
        things.put_many({"a": "", "b": ""})
        assert {event.key for event in await asyncio.gather(*readers)} == {"a", "b"}


async def test_close_releases_all_locks_at_once(things: odgm.Collection, proxy: Proxy) -> None:
    async with aio.connect(proxy.endpoint, timeout=30) as grid:
        locks = [await grid.lock(f"{things.name}/{name}", ttl=600).acquire() for name in "abc"]
        with proxy.stalled():
            closing = await start(grid.close(), grid.close())
            while not any(lock.lost for lock in locks):
                await asyncio.sleep(0)
            assert all(lock.lost for lock in locks)
        await asyncio.gather(*closing)
    assert things.count() == 0


def test_a_cache_unsubscribes_when_its_loop_ends(grid: odgm.Grid, things: odgm.Collection) -> None:
    borrowed = asyncio.run(aio.connect(grid.session, timeout=30))
    cache = asyncio.run(borrowed.collection(things.name).cache())
    assert isinstance(cache.error, aio.Closed) and cache._follower.closed
    asyncio.run(borrowed.close())


@pytest.mark.parametrize(
    ("waiters", "ending"),
    [
        (3, "threading.Thread(target=asyncio.run, args=[main()], daemon=True).start(); ready.wait()"),
        # An exit that waited for each task of the stopped loop would exceed the deadline.
        (40, "loop = asyncio.new_event_loop(); task = loop.create_task(main(loop.stop)); loop.run_forever()"),
    ],
    ids=["running", "stopped"],
)
def test_the_exit_releases_the_locks_of_an_unfinished_loop(
    node: Node, things: odgm.Collection, waiters: int, ending: str
) -> None:
    program = f"""
import asyncio, odgm.aio, threading
ready = threading.Event()
async def main(report=ready.set):
    async with odgm.aio.connect(timeout=30) as grid, grid.lock("{things.name}/dock", ttl=600):
        things = grid.collection("{things.name}")
        tasks = [asyncio.create_task(things.lock("dock", ttl=600).acquire()) for _ in range({waiters})]
        await things.count()
        report()
        await asyncio.sleep(600)
{ending}
"""
    with python(node.endpoint, "-c", program) as process:
        errors = process.communicate(timeout=DEADLINE)[1]
    assert process.returncode == 0 and things.get("dock") is None, errors
