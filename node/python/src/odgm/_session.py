"""Opens a zenoh session in client mode."""

import contextlib
import json
import os
import re
import socket
import threading
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any, TypeAlias

import zenoh

from ._contexts import Context
from ._errors import ConnectError, InvalidParameter

File: TypeAlias = str | os.PathLike[str]

_REJECTED = "the port is open, but no session was established; check the user, password, protocol and certificates"
_LOGIN = "transport/auth/usrpwd"
# Nodes take the roles of this user from the certificate.
_CERTIFICATE_LOGIN = {"user": "certificate", "password": "certificate"}


def endpoints(given: str | Iterable[str]) -> list[str]:
    """Splits at commas, and adds the default protocol and port."""
    parts = [
        part.strip()
        for text in ([given] if isinstance(given, str) else given)
        for part in text.split(",")
    ]
    if not any(parts):
        raise InvalidParameter("at least one endpoint is required")
    return [_endpoint(part) for part in parts if part]


def _endpoint(text: str) -> str:
    if named := re.fullmatch(r"(tcp|tls|quic|udp)(?:://|/)([\w.-]+|\[[\w:.]+\])(:\d+)?/?", text):
        return f"{named[1]}/{named[2]}{named[3] or ':7447'}"
    if "/" in text:
        return text
    return f"tcp/{text}" if re.search(r":\d+$", text) else f"tcp/{text}:7447"


def login(
    user: str | None,
    password: str | None,
    cacert: File | None,
    cert: File | None,
    key: File | None,
    defaults: Context,
) -> dict[str, Any]:
    """Returns the zenoh settings for credentials."""
    user = user or defaults.user
    if user and password is None and defaults.password_file:
        password = Path(defaults.password_file).read_text().rstrip("\r\n")
    cacert, cert, key = _file(cacert or defaults.cacert), _file(cert or defaults.cert), _file(key or defaults.key)
    if bool(user) != (password is not None):
        raise InvalidParameter("user and password must be given together")
    if bool(cert) != bool(key):
        raise InvalidParameter("cert and key must be given together")
    settings: dict[str, Any] = {}
    if user:
        settings[_LOGIN] = {"user": user, "password": password}
    elif cert:
        settings[_LOGIN] = _CERTIFICATE_LOGIN
    if cacert:
        settings["transport/link/tls/root_ca_certificate"] = cacert
    if cert:
        settings["transport/link/tls/enable_mtls"] = True
        settings["transport/link/tls/connect_certificate"] = cert
        settings["transport/link/tls/connect_private_key"] = key
    return settings


def _file(path: File | None) -> str | None:
    if not path:
        return None
    # zenoh would report an unreadable file as a failed connection. It reads the file again when it reconnects.
    with open(path, "rb"):
        return os.path.abspath(path)


def open_session(
    endpoints: list[str], settings: Mapping[str, Any], timeout: float
) -> zenoh.Session:
    """Connects to the first endpoint that accepts the session within `timeout`."""
    config = zenoh.Config()
    defaults = {
        "mode": "client",
        "connect/endpoints": endpoints,
        "connect/retry": {
            "period_init_ms": 100,
            "period_max_ms": 400,
            "period_increase_factor": 2,
        },
        "scouting/multicast/enabled": False,
        "transport/unicast/open_timeout": round(timeout * 1000),
    }
    for name, value in {**defaults, **settings}.items():
        try:
            config.insert_json5(name, json.dumps(value))
        except zenoh.ZError as error:
            raise InvalidParameter(f"invalid zenoh setting {name}: {error}") from None
    started = time.monotonic()
    opened: Future[zenoh.Session] = Future()

    def run() -> None:
        try:
            opened.set_result(zenoh.open(config))
        except zenoh.ZError as error:
            opened.set_exception(error)

    # `zenoh.open` does not return on Ctrl-C. A session that opens after the caller has left is dropped, and closes.
    threading.Thread(target=run, name="odgm-connect", daemon=True).start()
    try:
        return opened.result()
    except zenoh.ZError as error:
        if settings.get(_LOGIN) == _CERTIFICATE_LOGIN:
            # A node that requires certificates, but has no access control, accepts no login.
            return open_session(endpoints, {name: value for name, value in settings.items() if name != _LOGIN}, timeout)
        took = time.monotonic() - started
        causes = {endpoint: _diagnose(endpoint, took, timeout) for endpoint in endpoints}
        failure = ConnectError("failed to connect to " + "; ".join(f"{to}: {cause}" for to, cause in causes.items()))
        failure.retry = _REJECTED not in causes.values()
        raise failure from error


def _diagnose(endpoint: str, took: float, timeout: float) -> str:
    """Tells an unreachable node from a rejected session, for which zenoh reports the same error."""
    address = re.match(r"(?:tcp|tls)/\[?([^\]?#]+)\]?:(\d+)", endpoint)
    if not address or int(address[2]) > 65535:
        return "no session was established; endpoints have the form tcp/HOST:PORT, tls/HOST:PORT or quic/HOST:PORT"
    try:
        with socket.create_connection((address[1], int(address[2])), timeout=1) as connection:
            if took >= timeout:
                return "the port is open, but no node responds"
            # A node waits for the handshake. A proxy without a node closes the connection, as it did the last one.
            connection.settimeout(took + 0.2)
            with contextlib.suppress(TimeoutError):
                if not connection.recv(1):
                    return "the port is open, but closes each connection"
    except (OSError, UnicodeError) as error:
        return str(error)
    return _REJECTED
