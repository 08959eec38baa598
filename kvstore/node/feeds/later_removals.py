"""Finds the later commands of a log that may have removed a key.

`LogFeed` needs this for a put that is so old that its result is forgotten, and whose key has no row. Either the put was
executed and a later command removed the key, or it was a retry that had no effect. A watch must get it only in the
first case. Many old puts ask about the same part of the log, so the removals that were read are indexed by key.

Positions here name whole entries (`leader/state/partition_state.py`).
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

from kvstore.core.errors import FeedCompacted
from kvstore.data_model.commands import CommandBatch, Kind
from kvstore.storage.feed_archive import LoggedWrites
from kvstore.transactions.messages import Decision, LogBatch, PrepareRequest, decode_logged

COMMANDS_MAX = 4_000
"""Commands that are read ahead for one answer, so that a step of the node stays short."""


class SearchPaused(Exception):
    """The search has read enough for one answer. It continues when the client asks again."""


class Removal(NamedTuple):
    """A delete, an edit, an update or a put with a ttl: its timestamp and its operation id."""

    timestamp: int
    client: int
    sequence: int


class LaterRemovals:
    """An index of the removals in one range of the log. It reads ahead only as far as a search needs."""

    def __init__(self) -> None:
        self._by_key: defaultdict[bytes, list[Removal]] = defaultdict(list)
        self._start = 0
        self._end = 0
        """It has the entries after the first position, up to the second."""
        self._is_paused = False
        """Whether a search has yet to continue. Later cursors then extend the index, so that it does not start over."""
        self._commands_left = COMMANDS_MAX

    def begin_answer(self) -> None:
        self._commands_left = COMMANDS_MAX

    def of(
        self, key: bytes, after: int, writes_after: Callable[[int], Iterator[LoggedWrites | int]]
    ) -> Iterator[Removal]:
        """Yield the removals of a key after a position, in any order, and maybe some earlier ones. Raises SearchPaused.

        `writes_after` also yields the position whenever it has passed as much of the log as one answer may.
        """
        if after < self._start or (after > self._end and not self._is_paused):
            self._restart(after)

        # The removals that are indexed come first. Then the log is read on from where the index ends.
        found = self._by_key[key]
        yield from reversed(found)
        self._is_paused = False
        try:
            for logged in writes_after(self._end):
                if isinstance(logged, int) or self._commands_left <= 0:
                    if isinstance(logged, int):
                        self._end = logged
                    self._is_paused = True
                    raise SearchPaused

                known = len(found)
                self._add(logged)
                yield from found[known:]
        except FeedCompacted:
            if self._end >= after:
                raise
            raise SearchPaused from None  # the log has lost the place of an abandoned search; the next one restarts

    def _restart(self, position: int) -> None:
        self._by_key.clear()
        self._start = self._end = position

    def _add(self, logged: LoggedWrites) -> None:
        for subentry in logged.subentries:
            timestamp = subentry.first_timestamp
            for batch in map(decode_logged, subentry.batches):
                self._add_batch(batch, timestamp)
                timestamp += len(batch)
                self._commands_left -= len(batch)
        self._end = logged.position

    def _add_batch(self, batch: LogBatch, timestamp: int) -> None:
        if isinstance(batch, CommandBatch | Decision) or (isinstance(batch, PrepareRequest) and not batch.primary):
            for own_timestamp, command in enumerate(batch.commands, timestamp):
                if command.kind != Kind.PUT or command.ttl_ms:
                    sequence = command.sequence if isinstance(batch, CommandBatch) else batch.sequence
                    self._by_key[command.key].append(Removal(own_timestamp, batch.client, sequence))
