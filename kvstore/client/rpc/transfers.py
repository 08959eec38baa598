"""Tells whether a large message is on its way over a slow link. Calls that wait behind it are not overdue."""

from asyncio import get_running_loop
from typing import Final

STALLED_S: Final = 1.0
"""A transfer has stalled if it has not advanced for this many seconds."""
TRANSFER_BYTES_MIN: Final = 8 << 10
"""With this many unacknowledged bytes, a connection is still sending."""


class TransferProgress:
    """Compares the unfinished bytes of one connection with those of the last check."""

    def __init__(self) -> None:
        self._unfinished = (0, 0)
        self._advanced_at = 0.0

    def is_advancing(self, received: int, unsent: int) -> bool:
        """Return whether a message is partly received or partly sent, and has not stalled."""
        now = get_running_loop().time()
        (was_received, was_unsent) = self._unfinished
        if received != was_received or unsent < was_unsent or was_unsent < TRANSFER_BYTES_MIN <= unsent:
            self._advanced_at = now
        self._unfinished = received, unsent
        return (received > 0 or unsent >= TRANSFER_BYTES_MIN) and now - self._advanced_at < STALLED_S
