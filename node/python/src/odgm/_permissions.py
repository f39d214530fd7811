"""The permissions of a login. A node drops a forbidden request without replying, so the client checks its roles."""

import json
from typing import Any, Literal, TypeAlias

import zenoh

from ._channel import Channel
from ._errors import Forbidden

Action: TypeAlias = Literal["query", "subscribe"]
_Roles: TypeAlias = dict[str, dict[Action, list[zenoh.KeyExpr]]]

_TIMEOUT = 1.0


class Permissions:
    """The cached roles of a session."""

    def __init__(self, channel: Channel, root: str) -> None:
        self._channel, self._root = channel, root
        self._is_fetched = False
        self.is_unrestricted = False
        """Whether `check` would allow anything without asking."""
        self._roles: _Roles | None = None
        """`None` if the node did not reply, usually because it has no access control."""

    async def check(self, action: Action, key: str) -> None:
        """Raises `Forbidden` unless the action is allowed. Asks the node on first use, and again before refusing."""
        if not self._is_fetched or not _allows(self._roles, action, key):
            await self.recheck(action, key)

    async def recheck(self, action: Action, key: str, timeout: float = _TIMEOUT) -> None:
        """Like `check`, but always asks the node, because the roles may have changed."""
        roles = self._roles = await self._fetch(min(timeout, _TIMEOUT))
        self._is_fetched = True
        self.is_unrestricted = roles is None
        if not _allows(roles, action, key):
            verb = "query" if action == "query" else "subscribe to"
            reason = (
                f"none of its roles ({', '.join(sorted(roles))}) covers all of it"
                if roles
                else "it has no role"
            )
            raise Forbidden(f"this login may not {verb} {key}: {reason}")

    async def batch_key(self, partition: str, path: str) -> str:
        """Returns the widest allowed key for a batch with `path`, given its partition's key. Raises `Forbidden`."""
        await self.check("query", key := f"{partition}/{path}")
        if self._roles is None or _allows(self._roles, "query", partition):
            return partition
        # A grant of some objects has the form `{collection}/*/{pattern}`.
        prefix = partition.rpartition("/")[0] + "/*/"
        for role in self._roles.values():
            for granted in role["query"]:
                if str(granted).startswith(prefix) and granted.includes(key):
                    return f"{partition}/{str(granted).removeprefix(prefix)}"
        return key

    async def _fetch(self, timeout: float) -> _Roles | None:
        roles: _Roles = {}
        with self._channel.call():
            replies = self._channel.get(f"{self._root}/@access/*", timeout)
            while (reply := await replies.next()) is not None:
                if reply.ok is None:
                    break
                name = str(reply.ok.key_expr).rpartition("/")[2]
                if name == "end":
                    return roles
                role = json.loads(reply.ok.payload.to_bytes())
                roles[name.removeprefix("role-")] = {
                    "query": _keys(role, "query"),
                    "subscribe": _keys(role, "subscribe"),
                }
        return None


def _keys(role: dict[str, Any], action: Action) -> list[zenoh.KeyExpr]:
    return [zenoh.KeyExpr.autocanonize(key) for key in role.get(action, ())]


def _allows(roles: _Roles | None, action: Action, key: str) -> bool:
    """Applies zenoh's rule: a single key expression must include the entire key."""
    return roles is None or any(
        granted.includes(key) for role in roles.values() for granted in role[action]
    )
