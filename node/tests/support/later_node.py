"""A stand-in for a node of a later version: a relay before a real node that adds to all JSON of the protocol."""

import json
import threading
from typing import Any

import zenoh
from nodes import DEADLINE, REPOSITORY, Node, free_port

FIELD = "of_a_later_version"
REFUSAL = {"code": "LATER", "message": "a later cause", "applied": "no", "retry": False}
SCENARIOS = [
    scenario
    for scenario in json.loads((REPOSITORY / "shard/client/tests/scenarios.json").read_text())
    if scenario["name"].startswith(("a lock is neither", "an item is set aside", "a watch returns"))
]
"""Short shared scenarios that together read, write, list, lock, claim and watch."""


def without_field(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name != FIELD}


def _session(mode: str, direction: str, endpoint: str) -> zenoh.Session:
    config = {"mode": mode, direction: {"endpoints": [endpoint]}, "scouting": {"multicast": {"enabled": False}}}
    return zenoh.open(zenoh.Config.from_json5(json.dumps(config)))


class LaterNode:
    """Each JSON object of a reply gets `FIELD`, which is also accepted as a setting."""

    def __init__(self, node: Node) -> None:
        self.port = free_port()
        self.endpoint = f"tcp/127.0.0.1:{self.port}"
        self.values = {"version": "99.0.0"}
        """Replaces the texts of the fields with these names."""
        self.refusal: dict[str, object] | None = None
        """The reply to every request."""
        self.next_refusals: list[dict[str, object]] = []
        """The replies to the next commands."""
        self.bodies: dict[str, Any] = {}
        """The last payload of each administrative operation."""
        self._name = node.name
        self._inner = _session("client", "connect", node.endpoint)
        self._outer = _session("router", "listen", self.endpoint)
        self._declared = [
            self._inner.declare_subscriber("odgm/@ev/**", self._publish),
            self._outer.liveliness().declare_token(f"odgm/@live/node/{node.name}"),
            *(
                self._outer.declare_queryable(f"odgm/{plane}**", self._accept, complete=True)
                for plane in ("", "@access/", "@admin/", "@cmd/", "@ev/", "@meta/", "@near/")
            ),
        ]

    def close(self) -> None:
        sessions: list[Any] = [self._inner, self._outer]
        for session in sessions:
            session.close()

    def _publish(self, sample: zenoh.Sample) -> None:
        self._send(sample, sample.payload.to_bytes(), self._outer.put, self._outer.delete)

    def _accept(self, query: zenoh.Query) -> None:
        threading.Thread(target=self._answer, args=[query], daemon=True).start()

    def _answer(self, query: zenoh.Query) -> None:
        with query:
            is_next = self.next_refusals and "/@cmd/" in str(query.key_expr)
            if refusal := self.next_refusals.pop(0) if is_next else self.refusal:
                query.reply_err(json.dumps(refusal), encoding=zenoh.Encoding.APPLICATION_JSON)
            else:
                self._forward(query)

    def _forward(self, query: zenoh.Query) -> None:
        plane = str(query.key_expr).split("/")[1]
        op = query.parameters.get("op") or ""
        body = None if query.payload is None else query.payload.to_bytes()
        if plane == "@admin" and body:
            self.bodies[op] = json.loads(body)
            body = json.dumps(json.loads(body, object_hook=without_field)).encode()
        for reply in self._inner.get(
            query.selector,
            payload=body,
            encoding=query.encoding,
            attachment=query.attachment,
            target=zenoh.QueryTarget.ALL,
            consolidation=zenoh.ConsolidationMode.NONE,
            timeout=DEADLINE,
        ):
            if isinstance(result := reply.result, zenoh.ReplyError):
                query.reply_err(self._extended(result), encoding=result.encoding)
            elif plane in ("@access", "@admin", "@meta") or op in ("txn", "claim"):
                self._send(result, self._extended(result), query.reply, query.reply_del)
            else:
                self._send(result, result.payload.to_bytes(), query.reply, query.reply_del)

    def _extended(self, reply: zenoh.Sample | zenoh.ReplyError) -> bytes:
        def extend(fields: dict[str, Any]) -> dict[str, Any]:
            if self._name in fields:  # The keys are the names of nodes.
                return fields
            replaced = {name: value for name, value in self.values.items() if isinstance(fields.get(name), str)}
            return fields | replaced | {FIELD: [1]}

        if reply.encoding != zenoh.Encoding.APPLICATION_JSON:
            return reply.payload.to_bytes()
        return json.dumps(json.loads(reply.payload.to_bytes(), object_hook=extend)).encode()

    @staticmethod
    def _send(sample: zenoh.Sample, payload: bytes, put: Any, delete: Any) -> None:
        details = {"attachment": sample.attachment, "timestamp": sample.timestamp}
        if sample.kind == zenoh.SampleKind.DELETE:
            delete(sample.key_expr, **details)
        else:
            put(sample.key_expr, payload, encoding=sample.encoding, **details)
