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

    __slots__ = ("_local_ms", "_reading")

    def __init__(self) -> None:
        self._reading = 0
        self._local_ms = 0.0

    def observe(self, reading: int, local_ms: float) -> None:
        """Record the reading in a message that arrived at this local time; 0: the node sends none."""
        self._reading = reading
        self._local_ms = local_ms

    def at(self, local_ms: float) -> Millis:
        """Return a time that the node's clock has reached at this local time; 0 if that clock is unknown."""
        return Millis(self._reading and max(1, int(self._reading + (local_ms - self._local_ms) * RATE_MIN)))
