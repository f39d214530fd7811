"""The named contexts of the command line: the endpoints and credentials of clusters, in a file of the user."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ._errors import InvalidParameter

_FILES = ("password_file", "cacert", "cert", "key")
_NULLS = ("", "~", "null")


@dataclass(frozen=True, kw_only=True)
class Context:
    """The defaults of `connect`."""

    connect: str | None = None
    root: str | None = None
    user: str | None = None
    password_file: str | None = None
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None


def of_environment() -> Context:
    return Context(**{name: os.environ.get(f"ODGM_{name.upper()}") for name in ("connect", "user", *_FILES)})


def named(name: str) -> Context:
    """Returns a context, with its paths resolved against the directory of the file."""
    file = _file()
    contexts = _read(file)
    if name not in contexts:
        raise InvalidParameter(f"{file} has no context {name!r:.80}; available: {', '.join(sorted(contexts))}")
    if not isinstance(contexts[name], dict):
        raise InvalidParameter(f"{file}: contexts.{name} must be a mapping")
    settings: dict[str, str] = {}
    for key, value in contexts[name].items():
        if key == "connect" and isinstance(value, list) and all(isinstance(endpoint, str) for endpoint in value):
            value = ",".join(value)
        if key not in Context.__annotations__:
            raise InvalidParameter(f"{file}: unknown key contexts.{name}.{key}")
        if not isinstance(value, str):
            raise InvalidParameter(f"{file}: contexts.{name}.{key} must be text")
        if value not in _NULLS:
            settings[key] = str(file.parent / value) if key in _FILES else value
    return Context(**settings)


def _file() -> Path:
    if file := os.environ.get("ODGM_CONTEXTS"):
        return Path(file)
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "odgm", "contexts.yaml")


def _read(file: Path) -> dict[str, Any]:
    try:
        import yaml
    except ImportError as error:
        raise ImportError("contexts need PyYAML: install odgm[contexts]") from error

    try:
        # This loader keeps each scalar as text, so that a user can be named `007` or `no`.
        document = yaml.load(file.read_bytes(), yaml.BaseLoader)
    except OSError as error:
        raise InvalidParameter(f"{file}: {error.strerror} (ODGM_CONTEXTS can name another file)") from None
    except yaml.YAMLError as error:
        raise InvalidParameter(f"{file}: invalid YAML: {error}") from None
    match document:
        case {"contexts": dict(contexts)}:
            return contexts
    raise InvalidParameter(f"{file} has no contexts")
