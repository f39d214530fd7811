#!/usr/bin/env python3
"""client.py ENDPOINT: every key form, parameter and operation of the contract, as a user's program has them.

Needs eclipse-zenoh alone. Prints one line of JSON for each question: {"ask", "replies"}. The node is fresh: one node odgm-0, collection
"default" with 4 partitions. crc32("alice") is in partition 3 of 4, "bob" in 0.
"""
import json
import queue
import sys
import time
import zlib

import zenoh
from zenoh.ext import HistoryConfig, UInt8, UInt64, declare_advanced_subscriber, z_deserialize

config = zenoh.Config()
for key, value in {"mode": "client", "connect/endpoints": sys.argv[1:2], "scouting/multicast/enabled": False}.items():
    config.insert_json5(key, json.dumps(value))
KINDS = {dict: "object", list: "list", str: "text", int: "number", float: "number", bool: "bool", type(None): "null"}


def shape(value):
    """The names and kinds of a JSON value's fields."""
    if isinstance(value, dict):
        return {name: shape(inner) for name, inner in sorted(value.items())}
    if isinstance(value, list):
        return [shape(inner) for inner in value[:1]]
    return KINDS[type(value)]


def numbers(attachment):
    """Section 5's tuple; what differs between two runs is told by its kind."""
    if attachment is None:
        return None
    form, revision, created, version, expires, incarnation, user = z_deserialize(tuple[UInt8, UInt64, UInt64, UInt64, UInt64, bytes, bytes], attachment)
    return {"format": form, "revision": revision, "created": created, "version": version, "expires": expires > 0, "incarnation": len(incarnation),
            "user": user.decode()}


def told(sample) -> dict:
    value, encoding = bytes(sample.payload), str(sample.encoding)
    shown = {"fields": shape(json.loads(value))} if encoding == "application/json" and sample.attachment is None else {"value": value.decode("latin-1")}
    return {"key": str(sample.key_expr), "kind": str(sample.kind), "encoding": encoding, "numbers": numbers(sample.attachment),
            "timestamp": sample.timestamp is not None} | shown


def refusal(payload) -> dict:
    facts = json.loads(bytes(payload))
    told = {name: facts[name] for name in ("code", "applied", "retry", "partition", "partitions", "revision", "count", "entries", "oldest") if name in facts}
    return told | {"fields": shape(facts)}


def show(ask: str, replies: list) -> None:
    print(json.dumps({"ask": ask, "replies": sorted(replies, key=lambda r: (r.get("key", "~"), r.get("numbers") and r["numbers"]["revision"] or 0, r.get("partition", 0)))}), flush=True)


with zenoh.open(config) as session:
    def get(selector: str, payload=None, quiet: bool = False, **more) -> list:
        replies = list(session.get(selector, payload=payload, timeout=20, consolidation=zenoh.ConsolidationMode.NONE, **more))
        if not quiet:
            show(selector, [told(r.ok) if r.ok else refusal(r.err.payload) for r in replies])
        return replies

    def create(name: str, **fields) -> None:
        get(f"odgm/@admin/collections/{name}?op=create;rid=create-{name}", json.dumps(fields), encoding="application/json")
        for _ in range(100):  # until somebody serves each of its partitions
            if all(s["serving"] for s in json.loads(bytes(get(f"odgm/@meta/{name}", quiet=True)[0].ok.payload))["shards"]):
                return
            time.sleep(0.2)
    alice, bob = "odgm/@cmd/default/3/alice", "odgm/@cmd/default/*/bob"
    live = queue.Queue()
    events = session.declare_subscriber("odgm/@ev/default/**", live.put)
    time.sleep(0.5)
    # commands
    get(f"{alice}?op=put;rid=one;timeout=10s", "hello", encoding="text/plain", attachment="mine")
    get(f"{alice}?op=put;rid=one;timeout=10s", "hello", encoding="text/plain", attachment="mine")
    get(f"{alice}?op=put;rid=one", "another")
    get(f"{alice}?op=put;if_absent=1", "x")
    get(f"{alice}?op=put;if_present=1;ttl=1h", "again")
    get(f"{alice}?op=put;if_revision=2", "third")
    get(f"{alice}?op=put;if_revision=2", "late")
    get(f"{alice}/email?op=put;if_absent=1", "a@example.org")
    get(f"{alice}/visits?op=increment")
    get(f"{alice}/visits?op=increment;by=-3")
    get(f"{alice}?op=increment;by=1")
    get(f"{alice}?op=touch;ttl=30s")
    get(f"{alice}?op=touch;ttl=none")
    get(f"{bob}?op=put;if_present=1", "x")
    get(f"{bob}?op=put", "percent%3Bencoded")
    get(f"{bob}?op=delete;if_revision=99")
    get(f"{bob}?op=delete;if_revision=1")
    get(f"{bob}?op=delete")
    get("odgm/@cmd/default/1/alice?op=put", "x")
    get("odgm/@cmd/default/*/a$*?op=delete")
    get(f"{alice}?op=frob")
    get(f"{alice}?op=put", b"x" * (8 * 1024 * 1024 + 1))
    names = [n for n in (f"n{i}" for i in range(100)) if zlib.crc32(n.encode()) % 4 == 3][:3]
    steps = [{"put": {"object": names[0], "value": "1", "encoding": "text/plain", "ttl": "1h"}}, {"put": {"object": names[1], "entry": "e", "value": {"base64": "AP8="}}},
             {"increment": {"object": names[2], "by": 2}}]
    conditions = [{"object": names[0], "absent": True}, {"object": "alice", "value": "third"}, {"object": "alice", "entry": "visits", "value": "-2"}]
    transaction = json.dumps({"if": conditions, "then": steps, "else": [{"delete": {"object": names[0]}}]})
    get("odgm/@cmd/default/3?op=txn;rid=txn-1", transaction, encoding="application/json")
    get("odgm/@cmd/default/3?op=txn;rid=txn-2", transaction, encoding="application/json")
    get("odgm/@cmd/default/3?op=txn", json.dumps({"if": [{"object": "alice", "revision": 1}], "then": []}))
    session.put("odgm/default/0/bob", "plain", encoding="text/plain", attachment="p")
    for _ in range(50):
        if get("odgm/default/0/bob", quiet=True)[0].ok:
            break
        time.sleep(0.1)
    get("odgm/default/0/bob")
    session.delete("odgm/default/*/bob")
    for _ in range(50):
        if get("odgm/default/0/bob", quiet=True)[0].err:
            break
        time.sleep(0.1)
    # reads
    incarnation = json.loads(bytes(get("odgm/@meta/default")[0].ok.payload))["incarnation"]
    for selector in ("odgm/default/3/alice", "odgm/default/*/alice", "odgm/default/3/alice/email", "odgm/default/*/alice/*", "odgm/default/*/alice/**", "odgm/default/*/*",
                     "odgm/default/*/al$*", "odgm/default/3/**", "odgm/@near/default/3/alice", "odgm/default/*/alice?cons=linearizable", "odgm/default/*/alice?cons=local",
                     "odgm/default/*/*?keys=1", "odgm/default/*/*?count=1", "odgm/default/*/*?end=1", "odgm/default/*/nobody", "odgm/default/*/nobody?missing=empty",
                     f"odgm/default/*/{names[1]}", "odgm/default/0/alice", "odgm/default/3/alice?frob=1", "odgm/default/3/alice?timeout=2s"):
        get(selector)
    get(f"odgm/default/3/*?end=1;incarnation={incarnation}", quiet=True) or show("a list of an incarnation", [])
    get(f"odgm/default/3/*?end=1;incarnation={'0' * 32}")
    following = json.loads(bytes([r for r in get("odgm/default/3/*?limit=1;end=1") if r.err][0].err.payload))["next"]
    show("the next page", [told(r.ok) for r in get(f"odgm/default/3/*?cursor={following};limit=2;keys=1", quiet=True)])
    # events
    get("odgm/@ev/default/3/**?from=1;end=1")
    get("odgm/@ev/default/3/alice?from=2;limit=2")
    get(f"odgm/@ev/default/3/**?from=1;incarnation={'0' * 32}")
    packed = get("odgm/@ev/default/3/**?from=1;pack=1;end=1", quiet=True)
    show("packed events: samples and END", [{"key": str(packed[0].ok.key_expr), "encoding": str(packed[0].ok.encoding)}, refusal(packed[-1].err.payload)])
    show("live events", [told(live.get(timeout=20)) for _ in range(16)])
    events.undeclare()
    history = queue.Queue()
    advanced = declare_advanced_subscriber(session, "odgm/@ev/default/3/**", history.put, history=HistoryConfig())
    show("zenoh's AdvancedSubscriber with history", [told(history.get(timeout=20)) for _ in range(12)])
    advanced.undeclare()
    # administration, indexes, the other kinds
    create("people", partitions=1, replicas=1, replication="raft", indexes=[{"name": "age", "path": "/age"}, {"name": "tag", "entry": "tag"}],
           events={"enabled": True, "retain": {"count": 5, "bytes": "1MiB", "age": "1h"}}, limits={})
    for age in (10, 20, 30):
        get(f"odgm/@cmd/people/0/p{age}?op=put", json.dumps({"age": age}), encoding="application/json")
    get("odgm/@cmd/people/0/p10/tag?op=put", "red")
    for query in ("index=age;eq=20", "index=age;ge=20", "index=age;ge=10;lt=30", "index=tag;eq=red", "index=none;eq=1"):
        get(f"odgm/people/0/*?{query}")
    for age in range(40, 46):
        get(f"odgm/@cmd/people/0/p{age}?op=put", "{}", quiet=True)
    get("odgm/@ev/people/0/**?from=1")
    get("odgm/@admin/collections/people?op=update", json.dumps({"indexes": [], "events": {"enabled": False}}), encoding="application/json")
    for kind in ("mst", "eventual", "none"):
        create(kind, partitions=1, replicas=1, replication=kind, **({"tombstones": {"retain": "2h"}} if kind == "eventual" else {}))
        for parameters in ("op=put", "op=put;if_absent=1", "op=increment;by=1"):
            get(f"odgm/@cmd/{kind}/0/a?{parameters}", "1")
        get(f"odgm/{kind}/0/a")
        get(f"odgm/{kind}/0/a?cons=linearizable")
    get("odgm/@admin/collections")
    get("odgm/@admin/collections/people")
    get("odgm/@admin/nodes")
    for op in ("status", "transfer", "snapshot", "compact"):
        get(f"odgm/@admin/shards/default/3?op={op}")
    for op in ("drain", "undrain", "remove", "replace"):
        get(f"odgm/@admin/nodes/odgm-0?op={op}")
    get("odgm/@admin/collections/people?op=delete")
    get("odgm/@meta/people")
    show("liveliness", [{"key": str(r.ok.key_expr)} for r in session.liveliness().get("odgm/@live/**", timeout=5) if r.ok])
