"""Confirms with one query that the idle partitions of a watch have not changed."""

import time
from collections.abc import Mapping

from . import _decode
from ._client import Client
from ._track import Place, Track


class Survey:
    """Asks for the current revisions. A track that is not confirmed sends its own replay, which finds the cause."""

    def __init__(
        self, client: Client, collection: str, pattern: str, tracks: Mapping[int, Track], partitions: int
    ) -> None:
        self.sent = time.monotonic()
        self._channel, self._partitions = client.channel, partitions
        self._unconfirmed = {number: track for number, track in tracks.items() if track.is_idle}
        first = client.key("@ev", collection, min(self._unconfirmed), pattern)
        key = first if len(self._unconfirmed) == 1 else f"{client.root}/@ev/{collection}/*/{pattern}"
        self._pending = self._channel.monitor(first, client.attempt_timeout)
        self._replies = self._channel.get(f"{key}?from=now;end=1", client.attempt_timeout)

    def poll(self) -> bool:
        """Passes the replies to the tracks, and returns whether the survey has ended."""
        with self._channel.call():
            while (reply := self._replies.poll()) is not None:
                end = None if reply.err is None else _decode.error_body(reply.err)
                if end is None or end["code"] != "END" or end["partitions"] != self._partitions:
                    continue
                if track := self._unconfirmed.pop(end["partition"], None):
                    track.confirm(Place(end["revision"] + 1, end["incarnation"]), self.sent)
        if self._unconfirmed and not self._replies.is_exhausted:
            return False
        self._channel.settle(self._pending, is_served=not self._unconfirmed)
        while self._unconfirmed:
            self._unconfirmed.popitem()[1].check(self.sent)
        return True
