"""Estimates the round trip to a peer from its heartbeats, without messages of its own.

A heartbeat has an *echo*: the receiver's monotonic clock as the sender knows it from the receiver's last heartbeat
(`clocks/remote_clock.py`). The echo is behind by the way there when it is sent, and by the whole round trip when it
arrives. `Liveness` has one estimate for each peer.
"""

from collections import deque
from typing import Final

from kvstore.core.ids import Millis

SAMPLES_MIN: Final = 5
SAMPLES_MAX: Final = 50
"""The estimate is the minimum of this many heartbeats: load delays some of them, but distance delays all."""
NEAR_MS: Final = 10
"""All peers with at most this round trip are equally near."""
SAMPLE_MS_MAX: Final = 2_000
"""Longer samples count as this. An echo may belong to the clock from before a restart of this machine."""
TOLERANCE: Final = 0.1
"""The estimate ignores a change by less than this fraction, so that the order of the peers is stable."""


class RoundTrip:
    """The round trip to one peer."""

    __slots__ = ("_samples", "ms")

    def __init__(self) -> None:
        self._samples: deque[int] = deque(maxlen=SAMPLES_MAX)
        self.ms = 0
        """0 if the peer is near, or if its release sends no echo."""

    def on_echo(self, echo: int, now: Millis) -> None:
        if not echo:
            return
        self._samples.append(min(now - echo, SAMPLE_MS_MAX))
        shortest = min(self._samples)
        if shortest <= NEAR_MS or len(self._samples) < SAMPLES_MIN:
            self.ms = 0
        elif abs(shortest - self.ms) > TOLERANCE * self.ms:
            self.ms = shortest
