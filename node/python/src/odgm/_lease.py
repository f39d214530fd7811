"""What locks and claims have in common: a holder, renewals, and an end that outlasts an outage.

A node starts the time to live after it receives a request. The client counts from when it sent the request, and gives
up a tenth earlier, so it never believes that it holds something that has expired.
"""

import abc
import os
import socket
from collections.abc import Awaitable, Callable

from . import _encode, _uptime
from ._client import Client
from ._ending import RETRY_PAUSE, Ending
from ._errors import Error
from ._values import Value
from ._waiting import Signal


class _ThisProcess(str):
    """Stands for `HOST:PID`, which a fork changes."""


THIS_PROCESS: str = _ThisProcess()


def holder_payload(holder: Value) -> tuple[bytes, str]:
    return _encode.payload(f"{socket.gethostname()}:{os.getpid()}" if holder is THIS_PROCESS else holder)


class Lease(abc.ABC):
    """A lock or a claim that was granted in reply to a request at the time `sent`."""

    def __init__(self, client: Client, subject: str, ttl: float, sent: float) -> None:
        self.client, self.subject, self._ttl, self._sent = client, subject, ttl, sent
        self.ended = Signal()
        """Set when the renewals end."""
        client.channel.shutdown.is_in_outage = False

    @property
    def held_until(self) -> float:
        return self._sent + self._ttl * 0.9

    @property
    def is_running(self) -> bool:
        return not self.ended.is_set() and _uptime.now() < self.held_until

    def start(self, *, renew: bool) -> None:
        """From now on, closing the grid ends the lease."""
        channel = self.client.channel
        channel.cleanups.add(self.abandon)
        for abandon, expiry in channel.shutdown.lapsing.copy().items():
            if _uptime.now() >= expiry:
                channel.cleanups.discard(abandon)
                channel.shutdown.lapsing.pop(abandon, None)
        if renew:
            channel.spawn("renewals", self._keep)

    def lapse(self) -> None:
        """Lets the lease expire, unless the grid closes first. The garbage collector may call this."""
        self.ended.set()
        if self.abandon in self.client.channel.cleanups:
            self.client.channel.shutdown.lapsing[self.abandon] = _uptime.now() + self._ttl

    async def renew(self, timeout: float) -> None:
        sent = _uptime.now()
        await self._touch(timeout)
        self._sent, self.client.channel.shutdown.is_in_outage = sent, False

    async def _keep(self) -> None:
        """Renews after each third of the time to live, until the lease ends or that is refused."""
        try:
            due = self._sent + self._ttl / 3
            while not await _uptime.wait(self.ended, due):
                try:
                    # A request to a stalled node must leave time for another.
                    await self.renew(min(self.client.attempt_timeout, self._ttl / 4))
                    due = self._sent + self._ttl / 3
                except Error as error:
                    if not error.retry:
                        return
                    due = _uptime.now() + RETRY_PAUSE
        finally:
            self.ended.set()

    def _end(self, request: Callable[[float], Awaitable[object]]) -> Ending:
        self.ended.set()
        ending = Ending(self.client, self.subject, self._ttl, request)
        self.client.channel.cleanups.discard(self.abandon)
        return ending

    @abc.abstractmethod
    async def _touch(self, timeout: float) -> None:
        """Sends a renewal."""

    @abc.abstractmethod
    def abandon(self) -> None:
        """Ends the lease because the grid is closing, which then sends the request."""
