"""The shared scenarios with `odgm.aio`. They mostly wait, so they run concurrently."""

import asyncio
import contextlib
from typing import Any

import pytest
from nodes import DEADLINE, Node, Proxy
from odgm import aio
from shared_scenarios import FIRST_STEP, THIS_PROCESS, cases, inject


async def test_scenarios(node: Node, name: str) -> None:
    scenarios = {f"{name}-{number}": scenario for number, scenario in enumerate(cases("scenarios.json"))}
    async with aio.connect(node.endpoint, timeout=30) as grid, contextlib.AsyncExitStack() as stack:
        for collection, scenario in scenarios.items():
            await (await grid.create_collection(collection, **scenario["collection"])).count()
            stack.push_async_callback(grid.delete_collection, collection)
        await asyncio.gather(*(play(node, *pair) for pair in scenarios.items()))


async def play(node: Node, collection: str, scenario: dict[str, Any]) -> None:
    kept: dict[str, Any] = {}
    with contextlib.closing(Proxy(node)) as proxy:
        async with contextlib.AsyncExitStack() as stack:
            for step in [FIRST_STEP, *scenario["steps"]]:
                if step["do"] == "connect":
                    opening = aio.connect(proxy.endpoint, timeout=5, wait=step["wait"] / 1000)
                    remote = kept["grid"] = await stack.enter_async_context(opening)
                    continue
                try:
                    given = await run(step, remote.collection(collection), proxy, kept)
                except aio.Error as error:
                    assert error.code == step.get("fails", "success"), (scenario["name"], step)
                else:
                    assert "fails" not in step and given == step.get("gives", given), (scenario["name"], step)


async def run(step: dict[str, Any], things: aio.Collection, proxy: Proxy, kept: dict[str, Any]) -> object:
    key, name, seconds = step.get("key", ""), step.get("id", "watch"), step.get("ms", 0) / 1000
    times = {"ttl": step.get("ttl", 600_000) / 1000, "wait": step.get("wait", 0) / 1000}
    match step["do"]:
        case "put":
            await things.put(key, step["value"])
        case "get":
            return (item := await things.get(key)) and item.text
        case "increment":
            return await things.increment(key)
        case "lock":
            kept[name] = await things.lock(key, **times).acquire()
        case "touch":
            await things.touch(key, None)
        case "locks":
            kept[key] = [await things.lock(f"{key}{number}", **times).acquire() for number in range(step["count"])]
        case "is_own":
            return (item := await things.get(key)) and item.text == THIS_PROCESS
        case "cancel":
            with contextlib.suppress(asyncio.CancelledError):
                async with kept[name]:
                    raise asyncio.CancelledError
        case "shut_down":
            await asyncio.wait_for(kept["grid"].close(), DEADLINE)
        case "cancel_lock":
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(things.lock(key, ttl=times["ttl"]).acquire(), seconds)
        case "claim":
            options = {option: step[option] for option in ("max_attempts", "renew") if option in step}
            claim = kept[name] = await things.claim(retry_delay=step.get("retry_delay", 1000) / 1000, **times, **options)
            return claim and [claim.key, claim.attempt]
        case "held":
            return kept[name].held
        case "finish" | "finish_eventually" | "release" as method:
            await getattr(kept[name], method)()
        case "fail":
            await kept[name].fail("no pallets")
        case "failed":
            return [list(failure) async for failure in things.failed()]
        case "put_back":
            await things.put_back(key)
        case "watch":
            kept[name] = await things.watch(initial=True)
        case "next":
            event = await anext(kept[name])
            return [event.key, event.text]
        case _:
            inject(step, proxy)
    return None
