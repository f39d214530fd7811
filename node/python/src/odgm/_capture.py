"""Maps captured zenoh keys to the keys under which a collection stores them, and back."""

import re
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote, unquote

import zenoh

_MAX_ID_BYTES = 255
_OWN_ENTRY = re.compile(r"claim(\.attempts|\.delay|\.failed)?|[0-9a-f]{16}|odgm\.chunk\.[0-9a-f]{64}")
"""The entries that odgm names."""


def _escape(text: str) -> str:
    return re.sub(r"[/%@\x00-\x1f\x7f-\x9f]", lambda found: quote(found[0], safe=""), text)


def may_be_name(key: object) -> bool:
    """Returns whether a key or a pattern could be the own name of a captured key."""
    return isinstance(key, str) and "/" in key and "*" not in key


def intersect(one: str, other: str) -> bool:
    try:
        return zenoh.KeyExpr(one).intersects(other)
    except zenoh.ZError:
        return False


class Capture:
    """A capture, as `@meta` describes it."""

    def __init__(self, description: Mapping[str, Any]) -> None:
        self.keys: str = description["keys"]
        self.is_series = bool(description.get("series"))
        self._prefix = self.keys.partition("*")[0].split("/")[:-1]
        self._id_prefix = "" if description.get("strip_prefix") else _escape("/".join(self._prefix) + "//")
        self._chunks: int | None = description.get("object_chunks")

    def stored_key(self, name: str) -> str | None:
        if "*" in name or not intersect(self.keys, name):
            return None
        path = name.split("/")[len(self._prefix) :]
        if self._chunks is not None and len(path) > self._chunks:
            return self._object(path) + "/" + _escape("/".join(path[self._chunks :]))
        return self._object(path) + ("%" if len(path) in (0, self._chunks) else "")

    def begins_like(self, keys: str) -> bool:
        """Returns whether a key expression names the first chunk of the captured keys, and matches some of them."""
        return self._prefix[:1] == keys.split("/")[:1] and intersect(self.keys, keys)

    def own_name(self, key: str) -> str | None:
        object_id, _, entry = key.partition("/")
        parts = *self._prefix, unquote(object_id.removeprefix(self._id_prefix).removesuffix("%")), unquote(entry)
        name = "/".join(filter(None, parts))
        return name if self.stored_key(name) == key else None

    def pattern(self, keys: str) -> str:
        """Returns a pattern that includes all stored keys that match `keys`, and possibly others, but no samples."""
        fixed = keys.partition("*")[0].split("/")[len(self._prefix) : -1]
        head = self._object(fixed).encode()[:_MAX_ID_BYTES].decode(errors="ignore")
        if self.is_series:
            # Without a wildcard, the list would be a get.
            return f"{self.stored_key(keys) or head}$*"
        return self.stored_key(keys) or f"{head}$*/**"

    def _object(self, path: list[str]) -> str:
        return self._id_prefix + _escape("/".join(path[: self._chunks]))


def resolve(collection: str, captures: Sequence[Capture], name: str) -> str | None:
    """Returns the key that a name means if it is the own name of a captured key. `docs/build/capture.md` has the rule."""
    first, _, rest = name.partition("/")
    is_key = "/" not in rest
    if not rest or (is_key and "%" in first):
        return None
    names = [name] if is_key and _is_stored_entry(rest) else [name, f"{collection}/{name}"]
    return next(filter(None, (capture.stored_key(whole) for whole in names for capture in captures)), None)


def earlier_key(collection: str, captures: Sequence[Capture], name: str) -> str | None:
    """Returns the key under which clients before version 0.5 stored an own name, if that has a spelling of two parts."""
    spelling = name.removeprefix(f"{collection}/") if name.count("/") == 2 else name
    first, _, rest = spelling.partition("/")
    if "/" in rest or "@" in (first[:1], rest[:1]) or _is_stored_entry(rest):
        return None
    stored = resolve(collection, captures, spelling)
    is_captured = any(capture.own_name(spelling) for capture in captures)
    return spelling if stored and not is_captured and stored == resolve(collection, captures, name) else None


def _is_stored_entry(entry: str) -> bool:
    return "%" in entry or _OWN_ENTRY.fullmatch(entry) is not None
