"""Slow readers, ended subscriptions and stock peers at the client ports of three nodes."""

import re
import threading
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import zenoh
from nodes import DEADLINE, Node, Proxy, free_port, prepare_cluster, running, until
from stock import SETUPS, await_put, configure, connect, let_first_serve, silent_peer, succeeds

pytestmark = pytest.mark.needs("openssl")
COLLECTION = {"name": "default", "partitions": 1, "replicas": 3}
MIB = 1 << 20


@pytest.fixture(scope="module", params=SETUPS, ids="-".join)
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    # With a capture, the nodes exchange ticks, which must not keep their connections from being idle.
    nodes = prepare_cluster(directory, COLLECTION | {"capture": [{"keys": "fleet/**"}]})
    transport = configure(nodes, directory, *request.param)
    for node in nodes:
        node.config["zenoh"]["backlog_bytes"] = "16MiB"
        # Only the node may end the connection of a stalled client, and only by its budget.
        node.config["zenoh"].setdefault("config", {})["transport/link/tx"] = {
            "lease": 600_000,
            "queue/congestion_control/block/wait_before_close": 600_000_000,
        }
        node.config["raft"] = {"election": "2s..3s"}
    with running(nodes):
        yield nodes, lambda to: connect(to.endpoint.replace("tcp", request.param[1]), transport=transport)


def metric(node, name):
    return next(float(line.split()[-1]) for line in node.http("/metrics").splitlines() if line.startswith(name))


def test_stalled_readers_cost_other_clients_no_reply_and_no_event(cluster):
    (_, node, _), open_session = cluster
    with open_session(node) as other, ExitStack() as stack, closing(Proxy(node)) as wire:
        events = []
        other.declare_subscriber("odgm/@ev/default/0/small", lambda event: events.append(event.payload.to_string()))
        let_first_serve(other)
        assert succeeds(other, "odgm/@cmd/default/0/large?op=put", bytes(4 * MIB), DEADLINE)
        readers = [stack.enter_context(open_session(wire)) for _ in range(10)]
        with wire.stalled_replies():
            for number, reader in enumerate(readers * 2):
                reader.get("odgm/default/0/large", lambda _: None, timeout=DEADLINE)
                assert succeeds(other, "odgm/@cmd/default/0/small?op=put", str(number), DEADLINE)
                assert metric(node, "odgm_client_backlog_bytes") < 18 * MIB
            until(lambda: "19" in events)
            assert events == [str(number) for number in range(20)]
            until(lambda: metric(node, "odgm_slow_clients_total") > 0)
            log = (node.directory / "log").read_text().splitlines()
            assert any("slow client" in line and str(reader.zid()) in line for line in log for reader in readers)
    until(lambda: metric(node, "odgm_client_backlog_bytes") == 0)


def test_a_slow_link_gets_its_whole_reply(cluster):
    (_, node, _), open_session = cluster
    with closing(Proxy(node)) as wire, open_session(wire) as robot:
        assert succeeds(robot, "odgm/@cmd/default/0/map?op=put", bytes(3 * MIB), DEADLINE)
        wire.reply_bytes_per_second = 125_000
        replies = robot.get("odgm/default/0/map", timeout=DEADLINE)
        until(lambda: metric(node, "odgm_client_backlog_bytes") > MIB)
        wire.reply_bytes_per_second = 2_000_000
        assert [len(reply.ok.payload) for reply in replies] == [3 * MIB]


def test_readers_beyond_the_budget_get_an_error_instead_of_making_others_wait(cluster):
    (_, node, _), open_session = cluster
    with open_session(node) as other, ExitStack() as stack, closing(Proxy(node)) as wire:
        let_first_serve(other)
        assert succeeds(other, "odgm/@cmd/default/0/image?op=put", bytes(7 * MIB), DEADLINE)
        readers = [stack.enter_context(open_session(wire)) for _ in range(6)]
        # They keep reading, and would take longer than the deadline to free the budget.
        wire.reply_bytes_per_second = 100_000
        before = metric(node, "odgm_slow_clients_total")
        gets = [reader.get("odgm/default/0/image", timeout=10 * DEADLINE) for reader in readers]
        until(lambda: metric(node, "odgm_slow_clients_total") >= before + 3)
        # A client does not know of its eviction yet, and must not take the end of a query for an empty result.
        later = [reader.get("odgm/default/0/image?keys=1", timeout=DEADLINE) for reader in readers]
        assert succeeds(other, "odgm/default/0/image", timeout=DEADLINE)
        wire.reply_bytes_per_second = float("inf")
        assert all(list(get) for get in later)
        results = [[len(reply.ok.payload) if reply.ok else bytes(reply.err.payload) for reply in get] for get in gets]
        assert set(map(tuple, results)) == {(7 * MIB,), (b"Timeout",)}


@pytest.mark.parametrize("leaving", ["closes", "vanishes"])
def test_a_subscriber_that_leaves_during_a_large_sample_does_not_stall_its_publisher(tmp_path, leaving):
    node = Node(tmp_path)
    patient = {"queue/congestion_control/block/wait_before_close": 600_000_000}
    node.config["zenoh"] |= {"relay_tcp": True, "config": {"transport/link/tx": patient}}
    with running([node]), connect(node.endpoint) as writer, closing(Proxy(node)) as wire:
        await_put(writer)
        for _ in range(20):
            with connect(wire.endpoint) as reader:
                samples = reader.declare_subscriber("video", zenoh.handlers.RingChannel(1))
                await_put(reader)
                for _ in range(3):
                    writer.put("video", bytes(4 * MIB), congestion_control=zenoh.CongestionControl.BLOCK)
                samples.recv()
                if leaving == "vanishes":
                    with wire.cut():
                        reader.close()
            assert succeeds(writer, "odgm/@cmd/default/*/key?op=put", "value", DEADLINE)


def end_subscriptions(session, count):
    for number in range(count):
        session.declare_subscriber(f"odgm/@ev/default/0/{number // 900}/{number // 30 % 30}/{number % 30}").undeclare()


def test_ended_subscriptions_renew_the_connections_between_nodes(cluster):
    """Without a renewal, zenoh frees the ids of keys itself: delete relay/protection/key_ids.rs."""
    nodes, open_session = cluster
    with open_session(nodes[1]) as session:
        let_first_serve(session)
        events = session.declare_subscriber("odgm/@ev/default/*/key")
        end_subscriptions(session, 4_300)
        until(lambda: sum(metric(node, "odgm_renewed_connections_total") for node in nodes) >= 2)
        until(lambda: await_put(session) or events.try_recv())


@pytest.mark.parametrize("setup", SETUPS, ids="-".join)
def test_ended_subscriptions_leave_no_branches_in_any_key_tree(tmp_path, setup):
    nodes = prepare_cluster(tmp_path, COLLECTION)
    transport = configure(nodes, tmp_path, *setup)
    for node in nodes:
        node.environment["RUST_LOG"] = "zenoh::net::routing::dispatcher::resource=debug"

    def freed(node):
        return len(set(re.findall(r"Unregister resource odgm/@ev/default/0/(job\d+)\s", (node.directory / "log").read_text())))

    with running(nodes), connect(nodes[1].endpoint, transport=transport) as session:
        for key in (f"odgm/@ev/default/0/job{number}/{entry}" for number in range(100) for entry in "ab"):
            session.declare_subscriber(key).undeclare()
        end_subscriptions(session, 4_100)
        # Closing discards the declarations that a slow node has not read within 10 s.
        until(lambda: "Register resource odgm/@ev/default/0/4/16/19" in (nodes[1].directory / "log").read_text())
        session.close()
        until(lambda: [freed(node) for node in nodes] == [100] * 3)


def test_closed_clients_that_shared_a_key_leave_no_memory(tmp_path):
    node = Node(tmp_path)
    node.config["zenoh"]["relay_tcp"] = True
    # Only what is allocated stays resident.
    node.environment["_RJEM_MALLOC_CONF"] = "narenas:1,tcache:false,dirty_decay_ms:0"

    def subscribe(session):
        subscribers = [session.declare_subscriber(f"fleet/*/alarm{number}") for number in range(300)]
        assert succeeds(session, "odgm/@admin/collections", timeout=DEADLINE)
        return subscribers

    def kibibytes_after(clients):
        for _ in range(clients):
            with connect(node.endpoint) as session:
                _until_closed = subscribe(session)
        return int(Path(f"/proc/{node.pid}/status").read_text().split("RssAnon:")[1].split()[0])

    with running([node]), connect(node.endpoint) as lasting:
        _until_closed = subscribe(lasting)
        before = kibibytes_after(10)
        # Without the relay, zenoh keeps 7 MiB.
        assert kibibytes_after(100) - before < 2_048


def test_a_closed_client_leaves_no_branch_above_a_wildcard(tmp_path):
    node = Node(tmp_path)
    node.config["zenoh"]["relay_tcp"] = True
    node.environment["RUST_LOG"] = "zenoh::net::routing::dispatcher::resource=debug"
    with running([node]):
        with connect(node.endpoint) as session:
            _subscribers = [session.declare_subscriber(f"robot/*/{topic}") for topic in ("goal", "stop")]
            assert succeeds(session, "odgm/@admin/collections", timeout=DEADLINE)
        until(lambda: "Unregister resource robot\n" in (node.directory / "log").read_text())


def test_a_client_is_never_renewed_and_sees_no_token_vanish_in_a_renewal(tmp_path):
    with running(prepare_cluster(tmp_path, COLLECTION)) as nodes, ExitStack() as stack:
        robot, *watchers = [stack.enter_context(connect(nodes[at].endpoint)) for at in (1, 0, 2)]
        # A session that both queries and follows tokens can confuse them.
        probes = [stack.enter_context(connect(nodes[at].endpoint)) for at in (0, 2)]
        tokens = [robot.liveliness().declare_token("robots/early")]
        until(lambda: all(list(probe.liveliness().get("robots/*")) for probe in probes))
        seen = [[], []]
        for watcher, samples in zip(watchers, seen, strict=True):
            watcher.liveliness().declare_subscriber("robots/*", samples.append)
            watcher.liveliness().declare_subscriber("jobs/**", lambda _: None)
            await_put(watcher)
        tokens.append(robot.liveliness().declare_token("robots/late"))
        for _ in range(2):
            before = sum(metric(node, "odgm_renewed_connections_total") for node in nodes)
            for number in range(4_300):
                robot.liveliness().declare_token(f"jobs/{before}/{number // 64}/{number % 64}").undeclare()
            until(lambda before=before: sum(metric(it, "odgm_renewed_connections_total") for it in nodes) >= before + 2)
            until(lambda: all(len(list(probe.liveliness().get("robots/*"))) == 2 for probe in probes))
        assert [len(samples) for samples in seen] == [1, 1]
        for token in tokens:
            token.undeclare()
        until(lambda: all(len(samples) >= 3 for samples in seen))
        for samples in seen:
            changes = [(str(sample.key_expr), sample.kind == zenoh.SampleKind.PUT) for sample in samples]
            assert sorted(changes) == [("robots/early", False), ("robots/late", False), ("robots/late", True)]
        logs = "".join((node.directory / "log").read_text() for node in nodes).splitlines()
        assert not [line for line in logs for watcher in watchers if "renewing" in line and str(watcher.zid()) in line]


def test_nodes_dial_the_peers_of_gossip_through_the_relay(tmp_path):
    nodes = prepare_cluster(tmp_path, COLLECTION)
    passive = {"multicast": {"enabled": False}, "delay": 0, "gossip": {"autoconnect": []}}
    with running(nodes), ExitStack() as stack:
        peers = []
        for node in nodes:
            listen = {"endpoints": [f"tcp/127.0.0.1:{free_port()}"]}
            peers.append(stack.enter_context(connect(node.endpoint, mode="peer", listen=listen, scouting=passive)))
        until(lambda: all(len(peer.info.peers_zid()) == 3 for peer in peers))
        client = stack.enter_context(connect(nodes[1].endpoint))
        await_backlog(nodes[1], peers[0], client)


def await_backlog(node, reader, writer):
    """Only the relay keeps one."""
    released = threading.Event()
    reader.declare_subscriber("video", zenoh.handlers.Callback(lambda _: released.wait(), indirect=False))
    try:
        until(
            lambda: writer.put("video", bytes(MIB), congestion_control=zenoh.CongestionControl.BLOCK)
            or metric(node, "odgm_client_backlog_bytes") > 4 * MIB
        )
    finally:
        released.set()


@pytest.mark.parametrize("setup", SETUPS, ids="-".join)
def test_scouting_and_socket_options_lead_to_the_relay(tmp_path, setup):
    node = Node(tmp_path)
    transport = configure([node], tmp_path, *setup)
    group = {"enabled": True, "address": f"224.0.0.224:{free_port()}", "interface": "127.0.0.1", "ttl": 0}
    node.config["zenoh"] |= {"relay_tcp": True, "listen": [f"{node.endpoint}#iface=lo;so_sndbuf=65000"]}
    node.config["zenoh"].setdefault("config", {})["scouting"] = {"multicast": group}
    scouting = {"multicast": group, "timeout": int(1000 * DEADLINE)}
    with running([node]), connect(node.endpoint, transport=transport) as writer:
        with connect(scouting=scouting, transport=transport) as client:
            await_put(client)
            assert succeeds(client, "odgm/default/*/key", timeout=DEADLINE)
            if not transport:
                await_backlog(node, client, writer)
        until(lambda: metric(node, "odgm_client_backlog_bytes") == 0)
        if setup == ("peer", "tcp"):
            passive = {"multicast": group | {"autoconnect": []}, "delay": 0}
            with connect(mode="peer", listen={"endpoints": [f"tcp/127.0.0.1:{free_port()}"]}, scouting=passive) as peer:
                await_backlog(node, peer, writer)
        assert node.stop() == 0


@pytest.mark.parametrize("protocol", ["tls", "quic"])
def test_an_encrypted_mesh_without_logins_is_completed_through_the_relay(tmp_path, protocol):
    nodes = prepare_cluster(tmp_path, COLLECTION)
    transport = {"link": configure(nodes, tmp_path, "peer", protocol)["link"]}
    for node in nodes:
        del node.config["access"], node.config["cluster"]["secret_file"]
        node.config["zenoh"]["connect"] = [nodes[1].endpoint]
    with running(nodes), connect(nodes[2].endpoint, transport=transport) as client:
        let_first_serve(client)
        with connect(nodes[0].endpoint, mode="peer", transport=transport) as peer:
            until(lambda: len(peer.info.peers_zid()) == 3)
            await_backlog(nodes[2], peer, client)


@pytest.mark.parametrize("is_node", [True, False])
def test_a_peer_that_stalls_while_it_connects_delays_queries_only_in_stock_zenoh(tmp_path, is_node):
    """Once the second case fails, delete zenoh/workarounds/newcomer.rs."""
    with ExitStack() as stack:
        if is_node:
            port = stack.enter_context(running(prepare_cluster(tmp_path, COLLECTION)))[0].port
        else:
            port = free_port()
            stack.enter_context(connect(mode="peer", listen={"endpoints": [f"tcp/127.0.0.1:{port}"]}))
        client = stack.enter_context(connect(f"tcp/127.0.0.1:{port}"))
        stack.enter_context(silent_peer(port))
        until(lambda: bool(list(client.get("nothing", timeout=1))) != is_node)


def test_a_stock_peer_finds_all_nodes_by_gossip_and_again_after_a_renewal(tmp_path):
    with running(prepare_cluster(tmp_path, COLLECTION)) as nodes, connect(nodes[1].endpoint, mode="peer") as peer:
        until(lambda: len(peer.info.peers_zid()) == 3)
        let_first_serve(peer)
        with connect(nodes[0].endpoint) as client:
            end_subscriptions(client, 8_400)
            log = nodes[0].directory / "log"
            until(lambda: any("renewing" in line and str(peer.zid()) in line for line in log.read_text().splitlines()))
        await_put(peer)


def test_nodes_that_list_only_a_router_find_each_other(tmp_path):
    nodes, endpoint = prepare_cluster(tmp_path, COLLECTION), f"tcp/127.0.0.1:{free_port()}"
    for node in nodes:
        node.config["zenoh"]["connect"] = [endpoint]
    with connect(mode="router", listen={"endpoints": [endpoint]}), running(nodes), connect(endpoint, mode="peer") as peer:
        until(lambda: len(peer.info.peers_zid()) == 3)
        await_put(peer)


def test_without_the_relay_a_stalled_reader_blocks_others(tmp_path):
    """Once this fails, zenoh no longer waits for a reader: delete relay/protection/backlog.rs."""
    nodes = prepare_cluster(tmp_path, COLLECTION)
    nodes[1].config["zenoh"]["relay_tcp"] = False
    with running(nodes), connect(nodes[1].endpoint) as other, closing(Proxy(nodes[1])) as wire:
        let_first_serve(other)
        assert succeeds(other, "odgm/@cmd/default/0/large?op=put", bytes(8 * MIB), DEADLINE)
        with connect(wire.endpoint) as reader, wire.stalled_replies():
            for _ in range(3):
                reader.get("odgm/default/0/large", lambda _: None, timeout=DEADLINE)
            until(lambda: not succeeds(other, "odgm/default/0/key", timeout=3))
