"""Slows bulk writers down while another leader catches up, by delaying the answers to their writes.

`replication/multileader/lagging_peers.py` decides when. The writes themselves are executed and shipped as usual, and
each answer leaves long before its client's timeout. So no call fails that would have succeeded.
"""

from typing import Final

from kvstore.core.ids import NEVER, Millis
from kvstore.replication.multileader.effects import Answer, WriteDone

BULK_BYTES_MIN: Final = 4 << 10
"""Smaller requests cost their leader more than its peers, so they cannot outrun those. They are never delayed."""
DELAY_MS_MAX: Final = 2_000
TIMEOUT_DIVISOR: Final = 4
"""A client repeats a write after half its timeout, so the delay is at most this part of it."""


class DelayedAnswers:
    """The bulk writes of one partition that arrived while writers were slowed, by their request ids."""

    def __init__(self) -> None:
        self.due_at: dict[int, Millis] = {}
        self._answers: dict[int, Answer] = {}

    @property
    def wake_at(self) -> Millis:
        return min(self.due_at.values(), default=NEVER)

    def add_write(self, request_id: int, size_bytes: int, now: Millis, deadline: Millis) -> None:
        if size_bytes >= BULK_BYTES_MIN:
            delay_ms = min(DELAY_MS_MAX, (deadline - now) // TIMEOUT_DIVISOR)
            self.due_at[request_id] = Millis(now + delay_ms)

    def hold(self, replies: list[tuple[int, Answer]]) -> None:
        """Take the answers that have to wait out of this list. Errors do not wait."""
        for request_id, answer in replies:
            if request_id in self.due_at and isinstance(answer, WriteDone):
                self._answers[request_id] = answer
        replies[:] = [(request_id, answer) for request_id, answer in replies if request_id not in self._answers]

    def release(self, until: Millis) -> list[tuple[int, Answer]]:
        """End the delays that last at most until this time, and return their answers."""
        ended = [request_id for request_id, due_at in self.due_at.items() if due_at <= until]
        for request_id in ended:
            del self.due_at[request_id]
        return [(request_id, self._answers.pop(request_id)) for request_id in ended if request_id in self._answers]
