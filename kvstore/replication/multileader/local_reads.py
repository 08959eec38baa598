"""Local reads: answers that wait until the log entries that changed their keys are on disk."""

from collections import deque

from kvstore.core.ids import Index
from kvstore.replication.multileader.effects import Answer, Effects


class LocalReads:
    """Changes that are not on disk yet, and results that wait for them."""

    def __init__(self) -> None:
        self._changed: dict[bytes, Index] = {}
        self._steps: deque[tuple[Index, list[bytes]]] = deque()
        self._waiting: list[tuple[Index, int, Answer]] = []
        self._index_min = Index(0)

    def __len__(self) -> int:
        return len(self._waiting)

    def request_ids(self) -> list[int]:
        return [request_id for _, request_id, _ in self._waiting]

    def delay_until(self, index: Index) -> None:
        """Delay all reads until this entry is on disk: a crash before that would restart the state transfer."""
        self._index_min = index

    def on_changed(self, index: Index, keys: list[bytes]) -> None:
        """Record that this log entry changes these keys."""
        self._steps.append((index, keys))
        self._changed.update(dict.fromkeys(keys, index))

    def answer(self, request_id: int, answer: Answer, keys: list[bytes], out: Effects) -> None:
        """Answer a read when all changes of its keys are on disk."""
        changed = self._changed
        index = max((changed[key] for key in keys if key in changed), default=Index(0)) if changed else Index(0)
        self.answer_after(max(index, self._index_min), request_id, answer, out)

    def answer_after(self, index: Index, request_id: int, answer: Answer, out: Effects) -> None:
        """Answer a read when this entry is on disk."""
        # `_steps` begins with the oldest entry that is not on disk yet.
        if self._steps and index >= self._steps[0][0]:
            self._waiting.append((index, request_id, answer))
        else:
            out.replies.append((request_id, answer))

    def on_persisted(self, index: Index, out: Effects) -> None:
        """Answer the reads that waited for the log to be on disk up to this entry."""
        while self._steps and self._steps[0][0] <= index:
            at, keys = self._steps.popleft()
            for key in keys:
                if self._changed.get(key) == at:
                    del self._changed[key]
        if self._waiting:
            out.replies += [(request_id, answer) for at, request_id, answer in self._waiting if at <= index]
            self._waiting = [each for each in self._waiting if each[0] > index]
