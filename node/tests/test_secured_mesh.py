"""The samples, events and replies that pass between nodes and their clients, mostly with logins."""

from contextlib import ExitStack

import pytest
import zenoh
from nodes import DEADLINE, Node, prepare_cluster, running, until
from stock import PASSWORD, SETUPS, await_put, configure, connect, let_first_serve, succeeds
from zenoh.ext import UInt8, UInt64, z_deserialize

pytestmark = pytest.mark.needs("openssl")
COLLECTIONS = [{"name": "default", "partitions": 3}, {"name": "plant", "capture": [{"keys": "plant/*", "series": "1d"}]}]


def heard(session, keys):
    samples = []
    session.declare_subscriber(keys, lambda sample: samples.append(sample.payload.to_string()))
    return samples


def payloads(session, selector):
    replies = session.get(selector, consolidation=zenoh.ConsolidationMode.NONE, target=zenoh.QueryTarget.ALL)
    return sorted(reply.ok.payload.to_string() if reply.ok else "error" for reply in replies)


@pytest.mark.parametrize("spliced", [3, 2], ids=["spliced", "mixed"])
def test_each_sample_event_and_reply_arrives_once_through_any_node(tmp_path, spliced):
    nodes = prepare_cluster(tmp_path, *COLLECTIONS)
    transport = configure(nodes, tmp_path, "peer", "tls")
    for node in nodes:
        node.config["access"]["users"]["guest"] = {"password": PASSWORD, "roles": ["guest"]}
        node.config["access"]["roles"] = {"guest": [{"collections": ["default"], "allow": ["read"]}]}
    # With this section, a node connects as one of version 0.4 does.
    for node in nodes[spliced:]:
        node.config["zenoh"]["config"]["connect"] = {"timeout_ms": -1}
    as_guest = transport | {"auth": {"usrpwd": {"user": "guest", "password": PASSWORD}}}
    with running(nodes):
        for turn in "ab":
            with ExitStack() as stack:
                sessions = [stack.enter_context(connect(node.endpoint, transport=transport)) for node in nodes]
                secret = heard(stack.enter_context(connect(nodes[0].endpoint, transport=as_guest)), "plant/*")
                samples, events = ([heard(it, keys) for it in sessions] for keys in ("plant/*", "odgm/@ev/default/**"))

                def is_joined(number, sessions=sessions, samples=samples, events=events):
                    sessions[number].put("plant/probe", f"probe{number}")
                    await_put(sessions[number])
                    is_heard = number >= spliced or all(f"probe{number}" in it for it in samples[:spliced])
                    return is_heard and all(events) and f"probe{number}" in payloads(sessions[0], "plant/probe")

                for number in range(3):
                    until(lambda number=number: is_joined(number))
                sent = [f"{turn}{number}" for number in range(3)]
                for session, text in zip(sessions, sent):
                    session.put(f"plant/{turn}", text)
                    assert succeeds(session, f"odgm/@cmd/default/*/{text}?op=put", text, 10)
                for number, session in enumerate(sessions):
                    series = f"plant/{turn}?_time=[..]"
                    until(lambda it=session, series=series: len(payloads(it, series)) >= 3)
                    assert payloads(session, series) == payloads(session, f"odgm/default/*/{turn}$*") == sent
                    wanted = sent[:spliced] if number < spliced else [sent[number]]
                    for received, expected in (samples[number], wanted), (events[number], sent):
                        until(lambda received=received, expected=expected: set(expected) <= set(received))
                        assert sorted(it for it in received if it in sent) == expected
                assert not secret
            if turn == "a":
                nodes[1].kill()
                nodes[1].__enter__()
                until(lambda: all(node.is_ready() for node in nodes))


def test_a_router_with_logins_goes_on_routing_when_another_cluster_takes_its_root(tmp_path):
    site, robot = prepare_cluster(tmp_path, *COLLECTIONS), Node(tmp_path, "robot")
    robot.config["collections"] = COLLECTIONS
    transport = configure([*site, robot], tmp_path, "router", "tls")
    for node in site:
        node.config["zenoh"]["connect"] = [other.endpoint for other in [*site, robot] if other is not node]

    def is_routed():
        try:
            with connect(robot.endpoint, transport=transport) as one, connect(robot.endpoint, transport=transport) as other:
                samples = heard(one, "plant/*")
                refusals = [reply.err and reply.err.payload.to_string() for reply in one.get("odgm/@cmd/default/*/a?op=put")]
                other.put("plant/pose", "here")
                list(other.get("odgm/default/0/a"))
                list(one.get("odgm/default/0/a"))
                return samples == ["here"] and len(refusals) == 1 and "cluster.root" in str(refusals[0])
        except zenoh.ZError:
            return False

    with running(site), robot, connect(site[0].endpoint, transport=transport) as at_site:
        until(lambda: "is not serving clients" in (robot.directory / "log").read_text())
        until(is_routed)
        assert not succeeds(at_site, "odgm/default/*/a") and not robot.is_ready()
        with pytest.raises(zenoh.ZError):
            connect(robot.endpoint, transport=transport | {"auth": {"usrpwd": {"user": "admin", "password": "wrong"}}})
        assert robot.stop() == 0


@pytest.mark.parametrize("setup", SETUPS, ids="-".join)
def test_a_new_subscriber_gets_the_event_of_its_next_write(tmp_path, setup):
    """A node publishes only the events that its index of subscriptions selects."""
    nodes = prepare_cluster(tmp_path, {"name": "default", "partitions": 1})
    transport = configure(nodes, tmp_path, *setup)
    patterns = ["0/{}", "*/{}", "*/{}$*/**", "**/{}", "0/$*{}", "*/{}/@key", "0/{}/**/@commit"]
    with running(nodes), ExitStack() as stack:
        with connect(nodes[0].endpoint, transport=transport) as session:
            let_first_serve(session)
        # In `router` mode, other nodes learn of a subscription only after their next computation of routes.
        for number, node in enumerate(nodes[:1] if setup[0] == "router" else nodes):
            session = stack.enter_context(connect(node.endpoint, transport=transport))
            await_put(session)
            declared = session.declare_keyexpr("odgm/@ev/default")
            for turn, pattern in enumerate(patterns * 3):
                name, events = f"k{number}-{turn}", []
                keys = declared.join(pattern.format(name)) if turn % 2 else f"odgm/@ev/default/{pattern.format(name)}"
                with session.declare_subscriber(keys, events.append):
                    session.declare_subscriber(keys, lambda _: None).undeclare()
                    assert succeeds(session, f"odgm/@cmd/default/0/{name}?op=put", "value", DEADLINE)
                    until(lambda events=events: events)


def test_packs_of_events_need_a_role_for_the_whole_collection(tmp_path):
    node = Node(tmp_path)
    node.config["collections"] = [{"name": "default", "partitions": 1}]
    transport = configure([node], tmp_path, "peer", "tls")
    grant = {"collections": ["default"], "allow": ["read", "events"]}
    node.config["access"]["roles"] = {"whole": [grant], "part": [grant | {"objects": ["a"]}]}
    node.config["access"]["users"] |= {name: {"password": PASSWORD, "roles": [name]} for name in ("whole", "part")}
    change = tuple[str, UInt64, UInt64, UInt64, UInt64, UInt64, bool, str, bytes, bytes]
    packs = {(user, scope): [] for user in ("whole", "part") for scope in ("keys", "objects")}

    def keys(*case):
        return [it[0] for pack in packs[case] for it in z_deserialize(tuple[UInt8, list[change]], pack.payload)[1]]

    with running([node]), ExitStack() as stack:
        for (user, scope), received in packs.items():
            login = {"auth": {"usrpwd": {"user": user, "password": PASSWORD}}}
            session = stack.enter_context(connect(node.endpoint, transport=transport | login))
            session.declare_subscriber(f"odgm/@ev/default/*/@pack/{scope}", received.append)
            payloads(session, "odgm/default/0/a")
        admin = stack.enter_context(connect(node.endpoint, transport=transport))
        singles = heard(admin, "odgm/@ev/default/**")
        for key in "a", "a/entry", "b":
            assert succeeds(admin, f"odgm/@cmd/default/0/{key}?op=put", key, DEADLINE)
        until(lambda: keys("whole", "keys") == ["a", "a/entry", "b"] == singles)
        until(lambda: keys("whole", "objects") == ["a", "b"])
        assert keys("part", "keys") == keys("part", "objects") == []


def test_a_watch_subscribes_to_single_events_if_access_rules_keep_packs_away(tmp_path):
    node = Node(tmp_path)
    node.config["collections"] = [{"name": "default", "partitions": 1}]
    rule = {"id": "packs", "permission": "deny", "messages": ["put"], "key_exprs": ["odgm/@ev/**/@pack/*"]}
    policy = {"rules": [rule], "subjects": [{"id": "all"}], "policies": [{"rules": ["packs"], "subjects": ["all"]}]}
    node.config["zenoh"]["config"] = {"access_control": {"enabled": True, "default_permission": "allow", **policy}}
    with running([node]), connect(node.endpoint) as session:
        packs, singles = (session.declare_publisher(f"odgm/@ev/default/0/{key}") for key in ("@pack/keys", "a"))
        watch = node.command("watch", "default")
        try:
            until(lambda: packs.matching_status.matching)
            assert not singles.matching_status.matching
            until(lambda: node.run("put", "default/a", "1") and singles.matching_status.matching)
        finally:
            watch.kill()
            watch.communicate()
