"""Keeps the log of a leader for a peer that fetches its state, as long as that peer makes progress.

The log exceeds its size limit for this, because a large state would otherwise be outdated whenever its transfer ends.
A peer that is down, or whose disk is full or stalled, must not fill the disk of its source. So it loses the log after
`STALLED_MS`, and may have to fetch the state again.
"""

from typing import Final

from kvstore.clocks.causality import Context
from kvstore.core.ids import Index, Millis

STALLED_MS: Final = 60_000


class FetchHold:
    """The peer needs the log after `entry`, until it has applied `vector` and serves again."""

    def __init__(self, entry: Index, vector: Context) -> None:
        self.entry = entry
        self.vector = vector
        self.next_key = b""
        """The start of the furthest page that the peer has requested."""
        self._progress: tuple[bytes, int] | None = None
        self._progressed_at = Millis(0)

    def is_stalled(self, now: Millis, applied_writes: int) -> bool:
        """Return whether the peer has neither requested a new page nor applied another leader's write for too long."""
        progress = (self.next_key, applied_writes)
        if progress != self._progress:
            self._progress = progress
            self._progressed_at = now
        return now - self._progressed_at >= STALLED_MS
