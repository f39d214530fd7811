"""A stand-in for a ROS 2 process, with the session settings, keys and attachments that rmw_zenoh has by default.

The arguments are the zenoh mode and further zenoh settings as JSON. Each line of the input is a command as a JSON
list, and gets one line of JSON in reply. All topics are reliable and transient_local, and their type is a string.
"""

import json
import os
import struct
import sys
import time
from typing import Any

import zenoh
from zenoh import ext


def key_of(topic: str) -> str:
    return f"0/{topic}/std_msgs::msg::dds_::String_/RIHS01_{'5a' * 32}"


def serialize(text: str) -> bytes:
    return b"\0\1\0\0" + struct.pack("<I", len(text) + 1) + text.encode() + b"\0"


def text_of(message: bytes) -> str:
    return message[8:-1].decode().rstrip()


def settings(mode: str) -> dict[str, Any]:
    is_router = mode == "router"
    gossip = {
        "target": {"router": ["router", "peer"], "peer": ["router"]},
        "autoconnect_strategy": {"peer": {"to_router": "always", "to_peer": "greater-zid"}},
    }
    return {
        "mode": mode,
        "connect": {"endpoints": [] if is_router else ["tcp/localhost:7447"]},
        "listen": {"endpoints": ["tcp/0.0.0.0:7447" if is_router else "tcp/localhost:0"]},
        "scouting": {"multicast": {"enabled": False}, "gossip": gossip},
        "routing": {"router": {"peers_failover_brokering": False}},
        "timestamping": {"enabled": True},
        "transport": {"link": {"tx": {"lease": 60_000, "keep_alive": 2}}, "shared_memory": {"enabled": False}},
    }


class RosNode:
    def __init__(self, session: zenoh.Session) -> None:
        self.session = session
        self.publishers: dict[str, ext.AdvancedPublisher] = {}
        self.gid = os.urandom(16)
        self.sequence = 0
        self.asked: set[str] = set()

    def publish(self, topic: str, text: str, size: int = 0, depth: int = 1) -> None:
        if topic not in self.publishers:
            self.publishers[topic] = ext.declare_advanced_publisher(
                self.session,
                key_of(topic),
                cache=ext.CacheConfig(depth),
                publisher_detection=True,
                congestion_control=zenoh.CongestionControl.DROP,
                sample_miss_detection=ext.MissDetectionConfig(heartbeat=None, sporadic_heartbeat=0.5),
            )
        self.sequence += 1
        attachment = struct.pack("<qqB", self.sequence, time.time_ns(), 16) + self.gid
        self.publishers[topic].put(serialize(text.ljust(size)), attachment=attachment)

    def announce(self, topic: str) -> None:
        """Declares the token of a publisher that has no cache, as zenoh can keep after its process has gone."""
        token = f"{key_of(topic)}/@adv/pub/{self.session.zid()}/99/_"
        self.token = self.session.liveliness().declare_token(token)

    def observe(self, topic: str) -> None:
        """Notes whether the cache of this process is queried from now on."""
        cache = f"{key_of(topic)}/@adv/pub/{self.session.zid()}/**"
        self.session.declare_queryable(cache, lambda _: self.asked.add(topic))

    def was_asked(self, topic: str) -> bool:
        return topic in self.asked

    def history(self, topic: str, depth: int = 1) -> list[str]:
        """Returns the replies to the query of a new subscriber. ROS discards those without its attachment."""
        replies = self.session.get(
            f"{key_of(topic)}/@adv/**?_max={depth};_anyke",
            target=zenoh.QueryTarget.ALL,
            consolidation=zenoh.ConsolidationMode.NONE,
        )
        samples = [reply.ok for reply in replies if reply.ok]
        return sorted(text_of(it.payload.to_bytes()) for it in samples if it.attachment and len(it.attachment) == 33)


def main() -> None:
    config = zenoh.Config.from_json5(json.dumps(settings(sys.argv[1]) | json.loads(sys.argv[2])))
    with zenoh.open(config) as session:
        node = RosNode(session)
        print("null", flush=True)
        for line in sys.stdin:
            command, *arguments = json.loads(line)
            print(json.dumps(getattr(node, command)(*arguments)), flush=True)


if __name__ == "__main__":
    main()
