"""Stock routers that come, declare, withdraw and go beside a node in `router` mode."""

import random
import time
from contextlib import ExitStack

import pytest
import zenoh
from nodes import Node, free_port, running, until
from stock import await_put, connect, succeeds

# Some are the prefixes of others. The last two do not fit into a small batch.
KEYS = ["fleet/**", "fleet/**/battery", "fleet/*", "fleet/*/pose", "fleet/*/" + "x" * 900, "fleet/*/" + "x" * 900 + "/y"]
TRANSPORTS = {
    "plain": {},
    "compressed": {"unicast": {"compression": {"enabled": True}}},
    "small batches without priorities": {"unicast": {"qos": {"enabled": False}}, "link": {"tx": {"batch_size": 512}}},
}


def prepare(directory, *routers):
    node = Node(directory)
    node.config["zenoh"] |= {"mode": "router", "connect": routers, "config": {"transport": TRANSPORTS["compressed"]}}
    return node


def serve(router, key):
    return router.declare_queryable(key, lambda query: query.reply(query.key_expr, "stored"))


def withdraw_an_undeclared_key(stack, node, endpoint, transport):
    """A router forgets to declare a queryable to later routers once another one has withdrawn the same key."""
    first = stack.enter_context(connect(mode="router", listen={"endpoints": [endpoint]}, transport=transport))
    second = stack.enter_context(connect(endpoint, mode="router"))
    key, request = KEYS[4], KEYS[4].replace("*", "a")
    storage, twin = serve(first, key), serve(second, key)
    serve(first, key + "/y")
    until(lambda: len(list(first.get(request, consolidation=zenoh.ConsolidationMode.NONE))) == 2)
    twin.undeclare()
    serve(second, "withdrawn")
    until(lambda: succeeds(first, "withdrawn"))
    stack.enter_context(running([node]))
    client = stack.enter_context(connect(node.endpoint))
    until(lambda: succeeds(client, request + "/y"))
    storage.undeclare()
    serve(first, "later")
    return client


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_node_survives_the_withdrawal_of_an_undeclared_key(tmp_path, transport):
    node = prepare(tmp_path, endpoint := f"tcp/127.0.0.1:{free_port()}")
    with ExitStack() as stack:
        client = withdraw_an_undeclared_key(stack, node, endpoint, TRANSPORTS[transport])
        until(lambda: node.is_ready() and succeeds(client, "later"))


def test_without_the_relay_zenoh_panics_at_that_withdrawal(tmp_path):
    """Once this fails, delete the withdrawals from relay/protection/declarations.rs."""
    node = prepare(tmp_path, (endpoint := f"tcp/127.0.0.1:{free_port()}") + "#retry_period_init_ms=100")
    with ExitStack() as stack:
        withdraw_an_undeclared_key(stack, node, endpoint, {})
        assert node.wait() == 70


@pytest.mark.parametrize("seed", range(2))
def test_no_sequence_of_routers_ends_a_node(tmp_path, seed):
    """Each router is a node too, because a stock router would itself panic."""
    chance = random.Random(seed)
    nodes = [prepare(tmp_path / str(number)) for number in range(4)]
    for number, node in enumerate(nodes):
        node.directory.parent.mkdir()
        node.config["cluster"]["root"] = f"odgm{number or ''}"
        node.config["zenoh"]["connect"] = [other.endpoint for other in chance.sample(nodes[:number], min(number, 2))]
    with running(nodes), connect(nodes[0].endpoint) as observer:
        with ExitStack() as stack:
            clients, declared = [stack.enter_context(connect(node.endpoint)) for node in nodes], []
            for step in range(1, 400):
                client, key = chance.choice(clients), chance.choice(KEYS)
                kinds = [client.declare_queryable, client.declare_subscriber, client.liveliness().declare_token]
                declared.append(chance.choice(kinds)(key))
                if len(declared) > 12:
                    declared.pop(chance.randrange(len(declared))).undeclare()
                if step % 100 == 0:
                    assert all(node.is_ready() for node in nodes)
                    (node := chance.choice(nodes[1:])).kill()
                    until(node.__enter__().is_ready)
                time.sleep(chance.random() / 100)
        await_put(observer)
        assert all(node.is_ready() for node in nodes)
