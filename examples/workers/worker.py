"""Loads each order at the dock that it names: python worker.py ENDPOINTS"""

import logging
import signal
import sys
import time

import odgm

signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # Unwinds the blocks, which release what they hold.

with odgm.connect(sys.argv[1], wait=None) as grid:
    orders, locks = grid.collection("orders"), grid.collection("locks")
    for order in orders.claims(ttl=120, max_attempts=3):
        try:
            with order, locks.lock(order.item.text, ttl=120):
                time.sleep(0.2)  # the work
                print("loaded", order.key, "in attempt", order.attempt, flush=True)
                order.finish_eventually()
        except Exception:
            logging.getLogger("worker").exception("order %s", order.key)
