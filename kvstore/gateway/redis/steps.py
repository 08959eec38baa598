"""Lets one transaction commit the writes of several commands, so that each keeps its version and its event.

A transaction normally commits only the last write of each key. But the commands of a pipeline, and the scripts that
share a commit, are acknowledged one by one, so watches, the history and WATCH must see each of them. Each is a *step*
of the transaction, and the commit has the last write of each key in each step.

The log gets values and not edits. So the event of an INCR has its own sum, however few versions the history keeps.
"""

from collections.abc import Iterable

from kvstore.client.transactions.read_write_set import ReadWriteSet, RoutedKey, size_of
from kvstore.data_model.commands import Command


class SteppedWrites(ReadWriteSet):
    """The reads and writes of a transaction with steps. It supports no savepoints."""

    __slots__ = ("_ended", "_present", "_rewritten_bytes")

    def __init__(self) -> None:
        super().__init__()
        self._ended: list[tuple[RoutedKey, Command]] = []
        """The writes of the steps that have ended, in their order."""
        self._present: dict[RoutedKey, Command] = {}
        self._rewritten_bytes = 0

    def end_step(self) -> int:
        """Keep the writes so far. Return the size of the earlier writes whose keys this step has written again."""
        rewritten_bytes = self._rewritten_bytes
        self._ended += self._present.items()
        self._present = {}
        self._rewritten_bytes = 0
        return rewritten_bytes

    def _store(self, key: RoutedKey, command: Command) -> None:
        if key in self.writes and key not in self._present:
            # The earlier write stays in the commit, so it continues to count towards the limits.
            size = size_of(self.writes[key])
            self._grow(1, size)
            self._rewritten_bytes += size
        super()._store(key, command)
        self._present[key] = command

    def _writes_to_commit(self) -> Iterable[tuple[RoutedKey, Command]]:
        return [*self._ended, *self._present.items()] if self.writes else ()  # a rollback discards `writes`
