import contextlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import odgm
from nodes import DEADLINE, prepare_cluster, running, until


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
