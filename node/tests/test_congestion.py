"""A connection that a node has dialed, while all its receiving threads wait for it."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import zenoh
from nodes import Node, Proxy, running, until
from stock import connect

# More than the node has receiving threads.
WRITERS = 24
PATIENT = {"lease": 600_000, "queue": {"congestion_control": {"block": {"wait_before_close": 600_000_000}}}}


@pytest.mark.parametrize("options", ["", "#iface=lo"])
def test_a_dialed_connection_resumes_after_it_has_blocked_all_receiving_threads(tmp_path, options):
    node, other, received = Node(tmp_path), Node(tmp_path, "never-started"), set()
    settings = {"transport": {"link": {"tx": PATIENT}}}
    alone = {"multicast": {"enabled": False}, "gossip": {"enabled": False}}
    with ExitStack() as stack, ThreadPoolExecutor(WRITERS) as pool:
        peer = connect(mode="peer", listen={"endpoints": [other.endpoint]}, scouting=alone, **settings)
        stack.enter_context(peer).declare_subscriber("images/*", lambda it: received.add(str(it.key_expr)))
        wire = stack.enter_context(closing(Proxy(other)))
        node.config["zenoh"] |= {"connect": [wire.endpoint + options], "config": settings}
        with running([node]):
            writers = [stack.enter_context(connect(node.endpoint, **settings)) for _ in range(WRITERS)]
            until(lambda: writers[0].put("images/first", "") or received)
            with wire.stalled():
                block = zenoh.CongestionControl.BLOCK
                for number, writer in enumerate(writers):
                    pool.submit(writer.put, f"images/{number}", bytes(4 << 20), congestion_control=block)
                time.sleep(2)
            until(lambda: len(received) == 1 + WRITERS)
