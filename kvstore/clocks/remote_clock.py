"""Estimates the monotonic clock of a node from the readings in its messages, so that a sender can name a time on it."""

from typing import Final

from kvstore.core.ids import Millis

RATE_MIN: Final = 0.9995
"""The node's clock is assumed to run at least this fast, relative to the local one."""


class RemoteClock:
    """A lower bound of a node's clock. It is too low by the time that the node's last message took.

    >>> clock = RemoteClock()
    >>> clock.observe(70_000, local_ms=500)
    >>> clock.at(600)
    70099
    """

    __slots__ = ("_observed",)

    def __init__(self) -> None:
        self._observed = (0, 0.0)
        """The last reading and its local time. They change together, because a client has two threads."""

    def observe(self, reading: int, local_ms: float) -> None:
        """Record the reading in a message that arrived at this local time; 0: the node sends none."""
        self._observed = (reading, local_ms)

    def at(self, local_ms: float) -> Millis:
        """Return a time that the node's clock has reached at this local time; 0 if that clock is unknown."""
        reading, observed_ms = self._observed
        return Millis(reading and max(1, int(reading + (local_ms - observed_ms) * RATE_MIN)))
