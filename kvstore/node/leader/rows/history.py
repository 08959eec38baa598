"""The limits of a partition's history: the replaced versions that it keeps for reads of the past.

They come from the keyspace's `history_versions` and `history_seconds`. Reads, flushes and the removal of outdated rows
all use this class, so they agree on what is kept.
"""

from kvstore.clocks.hybrid_clock import COUNTER_BITS
from kvstore.core.errors import HistoryGone
from kvstore.node.leader.rows.meta_rows import AlteredSettings


class HistoryLimits:
    """How much history a partition keeps: up to `versions` of a key, each for `seconds` after it was replaced.

    Versions that exceed the count cannot be read any more; `flush.py` describes when they are deleted. Before the
    timestamp `start`, earlier settings may have kept less.
    """

    __slots__ = ("seconds", "start", "versions")

    def __init__(self, versions: int, seconds: int, start: int = 0) -> None:
        self.versions = versions
        self.seconds = seconds
        self.start = start

    def with_settings(self, altered: AlteredSettings | None) -> "HistoryLimits":
        """Return the limits that `keyspace alter` has set; these ones if the keyspace was never altered."""
        if altered is None:
            return self
        return HistoryLimits(altered.history_versions, altered.history_seconds, altered.history_from)

    def complete_from(self, timestamp: int, versions: int) -> int:
        """Return the `start` for new settings that take effect at `timestamp`, and keep this many `versions`.

        What is kept already satisfies them, unless they ask for more versions.
        """
        return self.horizon(timestamp) if self.is_kept and versions <= self.versions else timestamp

    @property
    def is_kept(self) -> bool:
        return self.versions > 1 and self.seconds > 0

    @property
    def readable_versions(self) -> int:
        """How many versions of a key can be read, with the current one."""
        return self.versions if self.is_kept else 1

    def horizon(self, timestamp: int) -> int:
        """Return the timestamp before which superseded versions may be deleted."""
        return max(self.start, timestamp - ((self.seconds * 1000) << COUNTER_BITS))

    def error(self, why: str) -> HistoryGone:
        """Return the error for reads of history that is not kept."""
        return HistoryGone(
            f"{why}: this keyspace keeps history_versions={self.versions} of a key, and history_seconds={self.seconds} "
            "of each after it was replaced; `keyspace alter` keeps more from then on",
            history_versions=self.versions,
            history_seconds=self.seconds,
        )
