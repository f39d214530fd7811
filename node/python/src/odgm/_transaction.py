"""The checks and steps of a transaction."""

import base64
import json
from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, TypeAlias, TypeVar

from . import _encode, _names
from ._attempt import Request
from ._client import Client
from ._errors import InvalidParameter
from ._values import Duration, Json, Value


@dataclass(frozen=True, slots=True)
class Check:
    """A condition on a key. Give exactly one of the keyword arguments."""

    key: str
    _: KW_ONLY
    revision: int | None = None
    """The object has this revision, 0 if it does not exist."""
    created_revision: int | None = None
    """The object has this first revision, such as the token of a lock; 0 if it does not exist."""
    value: Value = None
    """The key has exactly the bytes that `put` stores for this value."""
    absent: bool | None = None
    """Whether the entry, or the whole object, is absent."""
    claim: int | None = None
    """The object has the claim with this token, and still has the claimed value."""


@dataclass(frozen=True, slots=True)
class Put:
    """Sets a value."""

    key: str
    value: Value
    _: KW_ONLY
    encoding: str | None = None
    ttl: Duration | None = None


@dataclass(frozen=True, slots=True)
class Delete:
    """Deletes an object with its entries, or one entry."""

    key: str


@dataclass(frozen=True, slots=True)
class Increment:
    """Adds to an integer."""

    key: str
    by: int = 1


@dataclass(frozen=True, slots=True)
class Touch:
    """Sets a new time to live, or removes it with `None`."""

    key: str
    ttl: Duration | None


@dataclass(frozen=True, slots=True)
class Merge:
    """Applies a JSON merge patch."""

    key: str
    patch: Json
    _: KW_ONLY
    ttl: Duration | None = None


Step: TypeAlias = Put | Delete | Increment | Touch | Merge
_Part = TypeVar("_Part", Check, Step)


@dataclass(frozen=True, slots=True)
class StepResult:
    """The state of an object after a step."""

    object: str
    revision: int
    created_revision: int
    version: int
    value: int | None
    """The new value, if the step is an `Increment`."""


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """The outcome of a transaction. It is true if all checks held."""

    succeeded: bool
    revision: int
    """The last revision that was assigned, or the partition's revision if nothing changed."""
    results: tuple[StepResult, ...]

    def __bool__(self) -> bool:
        return self.succeeded


async def run(
    client: Client,
    collection: str,
    checks: Iterable[Check],
    then: Iterable[Step],
    otherwise: Iterable[Step],
    *,
    timeout: float | None = None,
    **parameters: str | None,
) -> TransactionResult:
    async def resolved(part: _Part) -> _Part:
        if not hasattr(part, "key"):
            return part
        key, _ = await _names.locate(client, collection, part.key, is_put=isinstance(part, Put), replaces=False)
        return replace(part, key=key)

    checks = [await resolved(check) for check in checks]
    then, otherwise = [await resolved(step) for step in then], [await resolved(step) for step in otherwise]
    body = {
        "if": [*map(_check, checks)],
        "then": [*map(_step, then)],
        "else": [*map(_step, otherwise)],
    }
    parts: list[Check | Step] = [*checks, *then, *otherwise]
    if not parts:
        raise InvalidParameter("a transaction needs at least one check or step")
    request = Request({"op": "txn", **parameters}, _encode.to_json(body).encode())
    reply = await client.command(collection, _encode.split_key(parts[0].key)[0], "", request, timeout=timeout)
    done = json.loads(reply.payload.to_bytes())
    return TransactionResult(
        done["branch"] == "then", done["revision"], tuple(map(_result, done["results"]))
    )


def _result(result: dict[str, Any]) -> StepResult:
    value = int(result["value"]) if result.get("value") is not None else None
    return StepResult(
        result["object"],
        result["revision"],
        result["created_revision"],
        result["version"],
        value,
    )


def _check(check: Check) -> dict[str, object]:
    if not isinstance(check, Check):
        raise TypeError(f"a check must be a Check, not {type(check).__name__}")
    value = None if check.value is None else _bytes(_encode.payload(check.value)[0])
    return _on(
        check.key,
        revision=check.revision,
        created_revision=check.created_revision,
        value=value,
        absent=check.absent,
        claim=check.claim,
    )


def _step(step: Step) -> dict[str, object]:
    match step:
        case Put():
            value, encoding = _encode.payload(step.value, step.encoding)
            return {
                "put": _on(
                    step.key,
                    value=_bytes(value),
                    encoding=encoding,
                    ttl=_encode.ttl(step.ttl),
                )
            }
        case Delete():
            return {"delete": _on(step.key)}
        case Increment():
            return {"increment": _on(step.key, by=step.by)}
        case Touch():
            return {"touch": _on(step.key, ttl=_encode.ttl(step.ttl) or "none")}
        case Merge():
            return {
                "merge": _on(step.key, ttl=_encode.ttl(step.ttl))
                | {"patch": step.patch}
            }
    raise TypeError(
        f"a step must be a Put, Delete, Increment, Touch or Merge, not {type(step).__name__}"
    )


def _on(key: str, **fields: object) -> dict[str, object]:
    name, entry = _encode.split_key(key)
    return {
        field: value
        for field, value in {"object": name, "entry": entry, **fields}.items()
        if value is not None
    }


def _bytes(value: bytes) -> dict[str, str]:
    return {"base64": base64.b64encode(value).decode()}
