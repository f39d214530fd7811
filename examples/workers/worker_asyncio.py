"""Loads each order at the dock that it names: python worker_asyncio.py ENDPOINTS"""

import asyncio
import contextlib
import logging
import signal
import sys

import odgm.aio


async def work() -> None:
    async with odgm.aio.connect(sys.argv[1], wait=None) as grid:
        orders, locks = grid.collection("orders"), grid.collection("locks")
        async for order in orders.claims(ttl=120, max_attempts=3):
            try:
                async with order, locks.lock(order.item.text, ttl=120):
                    await asyncio.sleep(0.2)  # the work
                    print("loaded", order.key, "in attempt", order.attempt, flush=True)
                    await order.finish_eventually()
            except Exception:
                logging.getLogger("worker").exception("order %s", order.key)


async def main() -> None:
    worker = asyncio.create_task(work())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, worker.cancel)
    with contextlib.suppress(asyncio.CancelledError):
        await worker


asyncio.run(main())
