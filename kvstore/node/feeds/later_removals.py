"""Finds the commands of a log that may have removed a key, for old puts whose rows are gone (`leader_feed.py`)."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

from kvstore.core.commands import CommandBatch, Kind
from kvstore.core.transaction_messages import Decision, LogBatch, PrepareRequest, decode_logged
from kvstore.storage.feed_archive import LoggedWrites


class Removal(NamedTuple):
    """A delete, an edit, an update or a put with a ttl: its stamp and its operation id."""

    stamp: int
    client: int
    sequence: int


class LaterRemovals:
    """An index of one stretch of the log. It reads ahead only as far as a search needs."""

    def __init__(self) -> None:
        self._by_key: defaultdict[bytes, list[Removal]] = defaultdict(list)
        self._start = self._end = 0
        """It has the entries after the first position, up to the second."""

    def of(self, key: bytes, after: int, writes_after: Callable[[int], Iterator[LoggedWrites]]) -> Iterator[Removal]:
        """Yield the removals of a key after a position, in any order, and maybe some earlier ones."""
        if not self._start <= after <= self._end:
            self._by_key.clear()
            self._start = self._end = after
        found = self._by_key[key]
        yield from reversed(found)
        for logged in writes_after(self._end):
            known = len(found)
            self._add(logged)
            yield from found[known:]

    def _add(self, logged: LoggedWrites) -> None:
        for share in logged.shares:
            stamp = share.first_stamp
            for batch in map(decode_logged, share.batches):
                self._add_batch(batch, stamp)
                stamp += len(batch)
        self._end = logged.position

    def _add_batch(self, batch: LogBatch, stamp: int) -> None:
        if isinstance(batch, CommandBatch | Decision) or (isinstance(batch, PrepareRequest) and not batch.anchor):
            for own, command in enumerate(batch.commands, stamp):
                if command.kind != Kind.PUT or command.ttl_ms:
                    sequence = command.sequence if isinstance(batch, CommandBatch) else batch.sequence
                    self._by_key[command.key].append(Removal(own, batch.client, sequence))
