"""Delays a split for watches that are catching up, because the children inherit only the end of the parent's feed.

Right after a bulk load, a healthy watch is further behind than that. Nodes do not know their watches, so one counts as
catching up for a short time after each answer that has ended before the feed did.
"""

from typing import Final, NamedTuple

from kvstore.core.ids import Millis, PartitionId
from kvstore.node.feeds.watchers import Feeds
from kvstore.partitioning.split import Split, SplitStage


class Patience(NamedTuple):
    """How long a stage waits for the next request of such a watch, and in total."""

    request_ms: int
    total_ms: int


PATIENCE: Final = {
    SplitStage.COPYING: Patience(request_ms=3_000, total_ms=30_000),
    SplitStage.FENCED: Patience(request_ms=200, total_ms=400),
}
"""Behind the fence, a watch can catch up with a writer that is faster. But all other clients wait, too."""


class LaggingWatches:
    """A watch that needs longer gets FeedCompacted."""

    def __init__(self, feeds: Feeds) -> None:
        self._feeds = feeds
        self._split: Split | None = None
        """The stage and attempt that were last delayed."""
        self._gives_up_at = Millis(0)

    def delays(self, now: Millis, split: Split, parent: PartitionId) -> bool:
        """Return whether a parent that is done with its stage has to wait before it reports that."""
        patience = PATIENCE.get(split.stage)
        behind_at = self._feeds.last_behind_at(parent)
        if patience is None or behind_at is None or now - behind_at >= patience.request_ms:
            return False
        if split != self._split:
            self._split = split
            self._gives_up_at = Millis(now + patience.total_ms)
        return now < self._gives_up_at
