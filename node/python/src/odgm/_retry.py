"""Decides whether and when a failed attempt is retried. The Rust client passes the same cases, in `retries.json`."""

import time

from ._errors import Error, OutcomeUnknown

_FIRST_PAUSE, _LONGEST_PAUSE = 0.01, 0.4
_CONFIRMATIONS = 3
_VERDICTS: dict[str | None, str] = {
    # Retried a few times, because another replica may reply differently.
    **dict.fromkeys(("NO_COLLECTION", "READ_ONLY", "QUOTA"), "confirm"),
    # An earlier attempt may have been applied before a repartition, or before a permission was revoked.
    **dict.fromkeys(("WRONG_PARTITION", "FORBIDDEN"), "stop"),
    "LOCKED": "final",
}
"""Other refusals, including those of later versions, are classified by their fields."""


def _verdict(refusal: Error) -> str:
    default = "retry" if refusal.retry else "stop" if isinstance(refusal, OutcomeUnknown) else "final"
    return _VERDICTS.get(refusal.code, default)


class Retry:
    """The retries of one request. With a `rid`, the request changes something."""

    def __init__(self, key: str, rid: str | None, timeout: float, started: float | None = None) -> None:
        self.key, self._rid = key, rid
        self._started = time.monotonic() if started is None else started
        self.deadline = self._started + timeout
        self._pause, self._confirmations = _FIRST_PAUSE, 0
        self._is_unknown = False
        self._last: Error | None = None

    def unanswered(self) -> None:
        self._is_unknown = True

    def after(self, refusal: Error | None) -> float:
        """Returns the delay before the next attempt, or raises the error of the request.

        `refusal` is the reply to the last attempt, or the reason why it got none.
        """
        if refusal is not None:
            self._is_unknown |= isinstance(refusal, OutcomeUnknown)
            self._last = refusal
            match _verdict(refusal):
                case "confirm" if self._confirmations < _CONFIRMATIONS:
                    self._confirmations += 1
                case "stop" if self._rid is not None:
                    raise self._give_up()
                case "confirm" | "stop" | "final":
                    raise refusal
        pause, self._pause = self._pause, min(self._pause * 2, _LONGEST_PAUSE)
        if time.monotonic() + pause >= self.deadline:
            raise self._give_up()
        return pause

    def _give_up(self) -> Error:
        last = self._last
        if last is not None and not self._is_unknown:
            return last
        silence = "no node replied; the nodes are unreachable, have another root, or do not serve the partition now"
        message = f"no decisive reply to {self.key} after {time.monotonic() - self._started:.1f} s: {last or silence}"
        error = OutcomeUnknown(message)
        if isinstance(last, OutcomeUnknown):
            error = type(last)(message, last.details)
            error.code, error.retry = last.code, last.retry
        error.rid = self._rid
        return error
