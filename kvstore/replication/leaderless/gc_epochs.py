"""The round numbers by which a replica recognises records from before a removed tombstone (`tombstone_gc.py`)."""

from typing import Final

from kvstore.core.ids import Index

CHANGE_ROUND_BITS: Final = 36
"""The rounds after a change begin at its number, shifted by this many bits."""


class GcEpochs:
    """The round numbers of one replica. A step that changes them (`changed`) logs them as well."""

    def __init__(self, voted: int, collected: int, *, needs_floor: bool) -> None:
        self.voted = voted
        self.collected = collected
        self.voted_on_disk = voted
        """The last vote that is on disk: records read from the table now are at least as new as that."""
        self.needs_floor = needs_floor
        """Whether the disk was lost and the rounds that this replica may have voted in are still unknown."""
        self.changed = False
        self._unpersisted: list[tuple[Index, int]] = []

    def accepts(self, gc_epoch: int) -> bool:
        """Return whether records with this GC epoch are certainly no older than any tombstone removed here."""
        return gc_epoch >= self.collected and not self.needs_floor

    def vote(self, number: int) -> bool:
        """Vote in a round, or skip it. Return False, and change nothing, if it is too late for that round."""
        if number <= self.voted:
            return False
        self.voted = number
        self.changed = True
        return True

    def complete_round(self, number: int) -> None:
        """Complete a round: drop older records from now on."""
        self.vote(number)
        if number > self.collected:
            self.collected = number
            self.changed = True

    def set_floor(self, number: int) -> None:
        """Set the floor: before its disk was lost, this replica may have voted in rounds up to this one."""
        self.complete_round(number)
        self.needs_floor = False

    def on_logged(self, index: Index) -> tuple[int, int]:
        """Return the numbers to be logged in this entry."""
        self.changed = False
        self._unpersisted.append((index, self.voted))
        return self.voted, self.collected

    def on_persisted(self, index: Index) -> None:
        """Update `voted_on_disk` when the log is on disk up to this entry."""
        while self._unpersisted and self._unpersisted[0][0] <= index:
            self.voted_on_disk = self._unpersisted.pop(0)[1]
