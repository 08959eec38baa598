"""Operation ids as one replica copies them from another, in leaderless and multi-leader mode (`operation_copy.py`)."""

from collections.abc import Sequence
from typing import Final, Protocol

from kvstore.core.errors import Corruption

Operation = tuple[int, int, int]
"""(client, sequence, timestamp)."""
OperationRun = tuple[int, int, int, int]
"""Writes of one client: (client, first sequence, count, first timestamp); sequences and timestamps are consecutive."""

OPERATIONS_PER_PAGE: Final = 2_000


class CopyingTable(Protocol):
    """What the copy needs of a table."""

    @property
    def timestamp(self) -> int:
        """The largest timestamp that was ever remembered."""
        ...

    def operation_runs(self, start: bytes, bound: int, limit: int) -> tuple[list[OperationRun], bytes]:
        """Return about `limit` operations that were recorded below the timestamp `bound`, and the next `start` (b"":
        the end).
        """
        ...

    def keep_copied(self, timestamp: int) -> None:
        """Forget no operation from this timestamp on, until all replicas have been heard."""
        ...

    def outcome(self, client: int, sequence: int) -> Sequence[int] | None:
        """Return (status, timestamp) of a remembered operation. Raise Corruption."""
        ...

    def remember(self, client: int, sequence: int, timestamp: int) -> None:
        """Remember that the operation was written with this timestamp."""
        ...


def remember_new(table: CopyingTable, runs: list[OperationRun]) -> list[Operation]:
    """Remember and return those of these copied operations that the table lacks. The caller logs them."""
    new = []
    for client, first, count, timestamp in runs:
        table.keep_copied(timestamp)
        for offset in range(count):
            try:
                is_known = table.outcome(client, first + offset) is not None
            except Corruption:
                is_known = False
            if not is_known:
                table.remember(client, first + offset, timestamp + offset)
                new.append((client, first + offset, timestamp + offset))
    return new
