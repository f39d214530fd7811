"""What differs on an event loop. The tests of the blocking interface run the same coroutines."""

import asyncio
import contextlib
import inspect
import signal
import threading
from typing import Any

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, free_port, python, until
from odgm import aio


def test_both_interfaces_have_the_same_names_and_parameters() -> None:
    def shape(value: Any) -> object:
        if inspect.isfunction(value):
            return list(inspect.signature(value).parameters.values())
        if inspect.isclass(value):
            return {name: shape(getattr(value, name)) for name in dir(value) if not name.startswith("_")}
        return type(value)

    assert aio.__all__ == odgm.__all__
    own = [name for name in odgm.__all__ if getattr(aio, name) is not getattr(odgm, name)]
    assert own == ["Cache", "Claim", "Collection", "Grid", "Lock", "Watch", "connect"]
    for name in own:
        assert shape(getattr(aio, name)) == shape(getattr(odgm, name))


async def test_batches_lists_and_caches(node: Node, name: str) -> None:
    async with await asyncio.create_task(aio.connect(node.endpoint, timeout=30)) as grid:
        things = await grid.create_collection(name, partitions=2, indexes={"n": "/n"})
        async with things.cache() as cache:
            await things.put_many(values := {f"k{n}": {"n": n} for n in range(600)})
            await cache.sync()
            assert {key: item.json() for key, item in cache.items()} == values
        assert list(await things.get_many(values)) == list(values)
        assert [item.key async for item in things.list(index="n", page_size=20, limit=50)] == list(values)[:50]
        assert await things.sum("/n") == sum(range(600))
        async for event in things.watch("k7", initial=True):
            assert event.json() == {"n": 7}
            break


async def test_errors_reach_the_caller(node: Node) -> None:
    with pytest.raises(aio.ConnectError):
        await aio.connect(f"127.0.0.1:{free_port()}")
    with odgm.connect(node.endpoint) as owner:
        async with aio.connect(owner.session, timeout=30) as grid:
            with pytest.raises(TypeError):
                await grid.collection("default").put("a", "", attachment=7)  # type: ignore[arg-type]
            with pytest.raises(aio.NoCollection):
                await grid.collection("missing").watch()
            owner.close()
            with pytest.raises(aio.Closed):
                await grid.admin("cluster")


async def test_waits_take_no_threads_and_end_with_the_grid(node: Node, things: odgm.Collection) -> None:
    with things.lock("dock", ttl=600):
        before, tasks = set(threading.enumerate()), asyncio.all_tasks()
        async with aio.connect(node.endpoint, timeout=30) as grid:
            mine = grid.collection(things.name)
            waits: list[asyncio.Future[Any]] = []
            for _ in range(10):
                calls = (await mine.watch("a")).poll(None), mine.claim(wait=None), mine.lock("dock", ttl=600).acquire()
                waits += map(asyncio.ensure_future, calls)
            cache, lock = await mine.cache(), await mine.lock("other", ttl=600).acquire()
            counts = await asyncio.gather(*(mine.increment("n/n") for _ in range(100)))
            assert sorted(counts) == list(range(1, 101))
            until(lambda: [thread.name for thread in set(threading.enumerate()) - before] == ["odgm-send"] * 2)
        assert {type(error) for error in await asyncio.gather(*waits, return_exceptions=True)} == {aio.Closed}
        assert lock.lost and not cache.is_current
        await asyncio.gather(*asyncio.all_tasks() - tasks)
        until(lambda: set(threading.enumerate()) <= before)
    assert things.get_many(["dock", "other"]) == {}


async def test_a_blocked_link_stops_neither_the_loop_nor_the_failover(
    node: Node, things: odgm.Collection, proxy: Proxy
) -> None:
    patient = {"transport/link/tx/queue/congestion_control/block/wait_before_close": 20_000_000}
    with contextlib.closing(Proxy(node)) as second:
        before = set(threading.enumerate())
        with second.cut():
            grid = await aio.connect(
                [proxy.endpoint, second.endpoint], timeout=DEADLINE, attempt_timeout=DEADLINE, zenoh_config=patient
            )
        mine = grid.collection(things.name)
        async with grid, mine.watch("n") as watch, mine.lock("dock", ttl=600):
            with proxy.stalled():
                with second.cut():
                    large = bytes(8_000_000)
                    writes = [asyncio.create_task(mine.put("large", large)) for _ in range(8)]
                    writes.append(asyncio.create_task(mine.put("unsent", "")))
                    counted = asyncio.create_task(mine.increment("n"))
                    await asyncio.sleep(0.2)
                    assert all(write.cancel() for write in writes)
                assert await counted == 1 and (await anext(watch)).text == "1"
                while await mine.increment("n") and (await anext(watch)).source != "live":
                    pass
        # Cutting the link of a blocked sender can stall all sessions of this process for `wait_before_close`.
        until(lambda: set(threading.enumerate()) <= before)
    assert things.get_many(["dock", "unsent"]) == {}


def test_a_blocking_list_outlives_the_loop_in_which_it_began(things: odgm.Collection) -> None:
    things.put_many(dict.fromkeys("abc", ""))
    items = things.list()

    async def first() -> odgm.Item:
        return next(items)

    assert len([asyncio.run(first()), *items]) == 3


@pytest.mark.parametrize("session", ["", "odgm.connect().session"])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_exit_releases_locks_and_places(
    node: Node, things: odgm.Collection, session: str, is_interrupted: bool
) -> None:
    program = f"""
import asyncio, odgm, os, signal
async def main():
    global kept
    things = (await odgm.aio.connect({session})).collection("{things.name}")
    kept = [await things.cache(), await things.lock("dock", ttl=600).acquire()]
    calls = things.lock("dock", ttl=600).acquire(), things.claim(wait=None), (await things.watch()).poll(None)
    kept += map(asyncio.create_task, calls)
    await things.count()
    if {is_interrupted}:
        asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGINT)
        await asyncio.Future()
asyncio.run(main())
"""
    with python(node.endpoint, "-c", program) as process:
        errors = process.communicate(timeout=DEADLINE)[1]
    expected = (-signal.SIGINT, ["KeyboardInterrupt"]) if is_interrupted else (0, [])
    assert (process.returncode, errors.splitlines()[-1:]) == expected, errors
    assert things.get("dock") is None
