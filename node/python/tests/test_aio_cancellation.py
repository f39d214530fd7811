"""Cancels calls at each point at which they wait."""

import asyncio
import itertools
import sys
import threading
import types
from collections.abc import Awaitable, Generator
from typing import Any, TypeVar

import odgm
import pytest
from nodes import Node, Proxy, until
from odgm import aio
from test_coordination import waiters

_T = TypeVar("_T")


async def cancelled_at(point: int, call: Awaitable[_T], *, late: bool = False, again: bool = False) -> _T | None:
    """Returns the result if the call has fewer waits. With `late`, the wait is cancelled when it has just succeeded."""

    @types.coroutine
    def drive() -> Generator[Any, None, Any]:
        steps = call.__await__()
        try:
            awaited = next(steps)
            for number in itertools.count():
                if (number == point and not late) or (number > point and again):
                    task.cancel()
                try:
                    yield awaited
                    if number == point:
                        raise asyncio.CancelledError
                except asyncio.CancelledError as error:
                    cancellations.append(error)
                    awaited = steps.throw(error)
                else:
                    awaited = next(steps)
        except StopIteration as stop:
            assert not cancellations, "the cancellation was swallowed"
            return stop.value

    async def main() -> Any:
        return await drive()

    cancellations: list[BaseException] = []
    task: asyncio.Task[_T] = asyncio.create_task(main())
    await asyncio.wait([task])
    return None if task.cancelled() else task.result()


@pytest.mark.parametrize("wanted", ["lock", "object"])
async def test_a_cancelled_call_takes_nothing(grid: odgm.Grid, name: str, wanted: str) -> None:
    things = grid.create_collection(name, partitions=1)
    for late, again in itertools.product([False, True], repeat=2):
        for point in itertools.count():
            # The node delays a job from its fourth delivery on.
            things.delete("order")
            things.put("order", "x")
            async with aio.connect(grid.session, timeout=30) as borrowed:
                mine = borrowed.collection(name)
                call: Awaitable[Any] = mine.lock("dock", ttl=600).acquire() if wanted == "lock" else mine.claim(ttl=600)
                if taken := await cancelled_at(point, call, late=late, again=again):
                    await cancelled_at(0, taken.release())
            assert [item.key for item in things.list("**")] == ["order"], (point, late, again)
            if taken:
                break


async def test_a_waiter_that_is_cancelled_after_its_grant_releases_it(node: Node, things: odgm.Collection) -> None:
    async with aio.connect(node.endpoint, timeout=30) as grid:
        lock = grid.lock(f"{things.name}/dock", ttl=600)
        with things.lock("dock", ttl=600):
            waiter = asyncio.create_task(lock.acquire())
            while not await asyncio.to_thread(waiters, odgm.connect(grid.session), things):
                pass
        assert things.get("dock") is not None and waiter.cancel()
        await asyncio.wait([waiter])
        assert things.get("dock") is None and not lock.held
        async with lock:
            assert lock.held


async def test_a_cancelled_block_releases_its_lock_and_its_object(node: Node, things: odgm.Collection) -> None:
    things.put("order", "x")
    async with aio.connect(node.endpoint, timeout=30) as grid:
        mine, entered = grid.collection(things.name), asyncio.Event()

        async def work() -> None:
            async with mine.lock("dock", ttl=600), await anext(mine.claims(ttl=600)):
                entered.set()
                await asyncio.Future()

        worker = asyncio.create_task(work())
        await entered.wait()
        worker.cancel()
        await asyncio.wait([worker])
        assert worker.cancelled() and [item.key for item in things.list("**")] == ["order"]


async def test_cancelled_reads_lose_no_event(things: odgm.Collection, proxy: Proxy) -> None:
    async with aio.connect(proxy.endpoint, timeout=30) as grid, grid.collection(things.name).watch() as watch:
        with proxy.cut():
            things.increment("n")
        ways = itertools.cycle(itertools.product(range(3), [False, True]))
        for expected in range(1, 30):
            things.increment("n")
            for point, late in ways:
                if event := await cancelled_at(point, anext(watch), late=late):
                    assert event.json() == expected
                    break


async def test_leaders_and_claims_continue_after_a_timeout(node: Node, things: odgm.Collection) -> None:
    async with aio.connect(node.endpoint, timeout=30) as grid:
        mine = grid.collection(things.name)
        leaders, claims = mine.leaders("chief"), mine.claims()
        assert await anext(leaders) is None
        for iterator in leaders, claims:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(iterator), 0.05)
        async with mine.lock("chief", holder="a"):
            assert (leader := await anext(leaders)) and leader.text == "a"
        await mine.put("order", "x")
        assert (await anext(claims)).attempt == 1


async def test_a_lost_lock_cancels_its_block(node: Node, things: odgm.Collection) -> None:
    async with aio.connect(node.endpoint, timeout=30) as grid:
        with pytest.raises(aio.LockLost):
            async with grid.lock(f"{things.name}/dock", ttl=2):
                things.delete("dock")
                await asyncio.Future()
        if sys.version_info >= (3, 11):
            assert (task := asyncio.current_task()) and not task.cancelling()


async def test_a_cancelled_connect_closes_its_session(proxy: Proxy) -> None:
    before = set(threading.enumerate())
    if grid := await cancelled_at(0, aio.connect([proxy.endpoint] * 2), late=True):
        await grid.close()
    until(lambda: set(threading.enumerate()) <= before)  # The proxy has threads for each connection.


async def test_a_cancelled_list_does_not_look_complete(node: Node, things: odgm.Collection) -> None:
    async with aio.connect(node.endpoint, timeout=30) as grid:
        mine = grid.collection(things.name)
        for items in mine.list(), mine.captured(), mine.failed():
            with node.frozen():
                await cancelled_at(0, anext(items))
            with pytest.raises(aio.Closed, match="cancelled"):
                await anext(items)


async def test_a_lock_that_was_never_requested_is_cancelled_without_the_cluster(proxy: Proxy) -> None:
    async with aio.connect(proxy.endpoint, timeout=3600) as grid:
        with proxy.stalled():
            assert await cancelled_at(0, grid.lock("default/dock").acquire()) is None
