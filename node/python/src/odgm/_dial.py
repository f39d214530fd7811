"""Opens sessions in the background, so that a silent endpoint delays no other."""

import contextlib
import logging
import threading
import time
from collections.abc import Awaitable, Callable
from typing import TypeAlias, TypeVar

import zenoh

from ._background import in_background
from ._errors import ConnectError, Error
from ._waiting import Signal

_T = TypeVar("_T")
Opener: TypeAlias = Callable[[list[str]], zenoh.Session]

_STAGGER = 0.25
"""Delay after which a new client also tries its next endpoint, as in RFC 8305."""
_RETRY_PAUSE = 0.5
_POLL = 0.001
_MAX_REJECTIONS = 3
"""A single rejection may only mean that the port opened between the attempt and its diagnosis."""
_LOG_INTERVAL = 10.0
_log = logging.getLogger("odgm")


def is_connected(session: zenoh.Session) -> bool:
    return bool(session.info.peers_zid() or session.info.routers_zid())


class Dial:
    """Connects to one endpoint until that succeeds. `end` closes the session, unless it was taken."""

    def __init__(self, opener: Opener, endpoint: str) -> None:
        self.session: zenoh.Session | None = None
        self.error: Exception | None = None
        self._ended = threading.Event()
        in_background("dial", lambda: self._run(opener, endpoint))

    def _run(self, opener: Opener, endpoint: str) -> None:
        while not self._ended.is_set():
            try:
                self.session = opener([endpoint])
                self._ended.wait()
            except (Error, RuntimeError, TypeError, ValueError) as error:
                self.error = error
                self._ended.wait(_RETRY_PAUSE)
        if self.session is not None:
            with contextlib.suppress(zenoh.ZError):
                self.session.close()  # type: ignore[no-untyped-call]

    def take(self) -> zenoh.Session:
        session, self.session = self.session, None
        assert session is not None
        return session

    def end(self) -> None:
        self._ended.set()


def first(opener: Opener, endpoints: list[str]) -> tuple[int, zenoh.Session]:
    """Returns the first endpoint that accepts a session, with that session. Fails when each has failed once."""
    dials: list[Dial] = []
    due = time.monotonic()
    try:
        while len(dials) < len(endpoints) or not all(dial.error for dial in dials):
            if len(dials) < len(endpoints) and (time.monotonic() >= due or dials[-1].error):
                dials.append(Dial(opener, endpoints[len(dials)]))
                due = time.monotonic() + _STAGGER
            time.sleep(_POLL)
            for number, dial in enumerate(dials):
                if dial.session is not None:
                    return number, dial.take()
                if dial.error is not None and not isinstance(dial.error, ConnectError):
                    raise dial.error
        failure = ConnectError("; ".join(str(dial.error) for dial in dials))
        failure.retry = all(isinstance(dial.error, Error) and dial.error.retry for dial in dials)
        raise failure
    finally:
        for dial in dials:
            dial.end()


async def until_connected(connect: Callable[[], Awaitable[_T]], wait: float) -> _T:
    """Repeats `connect` for `wait` seconds, unless a node keeps rejecting the session."""
    started = logged = time.monotonic()
    rejections = 0
    while True:
        try:
            return await connect()
        except ConnectError as error:
            rejections, now = 0 if error.retry else rejections + 1, time.monotonic()
            if rejections == _MAX_REJECTIONS or now >= started + wait:
                raise
            if now >= logged + _LOG_INTERVAL:
                _log.warning("waiting for a node: %s", error)
                logged = now
        await Signal().wait(_STAGGER)
