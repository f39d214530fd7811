import contextlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import odgm
from nodes import DEADLINE, Node, Proxy, prepare_cluster, running, until


def test_a_lock_a_watch_and_a_cache_survive_the_loss_of_the_leader(
    tmp_path: Path,
) -> None:
    description = {"name": "things", "partitions": 1, "replicas": 3}
    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor())
        nodes = stack.enter_context(running(prepare_cluster(tmp_path, description)))
        with odgm.connect(nodes[0].endpoint, timeout=DEADLINE) as grid:
            until(lambda: len(grid.admin("shards/things/0")["voters"]) == 3)
            serving = grid.admin("shards/things/0")["serving"]
        # The client loses its connection together with the leader.
        nodes.sort(key=lambda node: node.name != serving)
        grid = stack.enter_context(
            odgm.connect([node.endpoint for node in nodes], timeout=DEADLINE)
        )
        things = grid.collection("things")
        watch, cache = things.watch("counter"), things.cache()

        with things.lock("dock", ttl=12) as lock:
            waiter = pool.submit(things.lock("dock", ttl=12).acquire)
            counted = pool.submit(
                lambda: [things.increment("counter") for _ in range(40)]
            )
            until(lambda: "counter" in cache)
            nodes[0].kill()
            assert counted.result(DEADLINE) == list(range(1, 41))
            renewals = len(things.history("dock"))
            until(lambda: len(things.history("dock")) > renewals)
            assert lock.held and not waiter.done()
        assert waiter.result(DEADLINE).token > lock.token

        events = [watch.poll(DEADLINE) for _ in range(40)]
        assert [event and event.json() for event in events] == list(range(1, 41))
        cache.sync()
        assert (
            cache["counter"].json() == 40
            and cache["dock"].created_revision == waiter.result().token
        )
        waiter.result().release()

        until(lambda: cache.is_current)
        nodes[1].kill()
        until(lambda: not cache.is_current)


def test_a_grid_leaves_a_node_that_is_frozen_or_cut_off(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        nodes = prepare_cluster(tmp_path, {"name": "things", "partitions": 1, "replicas": 3})
        wires = {(a, b): stack.enter_context(contextlib.closing(Proxy(b))) for a in nodes for b in nodes if a is not b}
        for node in nodes:
            node.config["zenoh"] |= {
                "connect": [wire.endpoint for (source, _), wire in wires.items() if source is node],
                # With this lease, zenoh itself never leaves a frozen node during the test.
                "config": {"scouting/gossip/enabled": False, "transport/link/tx/lease": 600_000},
            }
        stack.enter_context(running(nodes))
        with odgm.connect(nodes[0].endpoint, timeout=DEADLINE) as grid:
            until(lambda: len(grid.admin("shards/things/0")["voters"]) == 3)
            serving = grid.admin("shards/things/0")["serving"]
        nodes.sort(key=lambda node: node.name == serving)

        def connect() -> odgm.Grid:
            return stack.enter_context(odgm.connect([node.endpoint for node in nodes], timeout=DEADLINE))

        def check(*faults: contextlib.AbstractContextManager[None]) -> None:
            grid, watch = connect(), connect().collection("things").watch("counter")
            things, session = grid.collection("things"), grid.session
            count = things.increment("counter")
            with contextlib.ExitStack() as active, things.lock("dock", ttl=30):
                for fault in faults:
                    active.enter_context(fault)
                assert things.increment("counter") == count + 1
                assert connect().collection("things").increment("counter") == count + 2
                events = [watch.poll(DEADLINE) for _ in range(3)]
                assert [event and event.json() for event in events] == [count, count + 1, count + 2]
                until(lambda: things.increment("counter") and (event := watch.poll(1)) and event.source == "live")
            assert grid.session is session
            session.put("still/open", "")

        check(*(wire.cut() for pair, wire in wires.items() if nodes[0] in pair))
        nodes[:2] = nodes[1], nodes[0]
        check(nodes[0].frozen())


def test_a_large_value_crosses_a_slow_link_once(node: Node, things: odgm.Collection, proxy: Proxy) -> None:
    things.put("large", value := bytes(1_000_000))
    proxy.reply_bytes_per_second = 400_000
    with odgm.connect([proxy.endpoint] * 2, timeout=DEADLINE, attempt_timeout=DEADLINE) as grid:
        item = grid.collection(things.name).get("large")
    assert item is not None and item.value == value
    assert proxy.reply_bytes < 1.1 * len(value)
