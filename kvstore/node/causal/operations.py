"""Remembers the recent writes of a leaderless or multileader replica, so that a retry is not executed twice.

An *operation* is one write of a client, named by the client's id and a sequence number. The replication protocols
record operations and look them up through `CausalState`, which also flushes them. They are stored in a `ClientTable`,
as in leader mode. If a caller of gRPC has chosen the id, a fingerprint (a hash of the write) is stored with it, which
tells a retry from a reuse of the id.

Writes of other replicas arrive in any order of their timestamps. So the age of an operation is counted from the largest
timestamp that was ever recorded. Clients can retry and look up an operation until the age of `WINDOW_TIMESTAMPS`.

A replica that is away may have another attempt of the operation, which must not bring a deleted value back. So the
operation is forgotten only when it is that much older than the *horizon*: the time up to which this replica has the
writes of all others (`horizon.py` of both protocols).
"""

from contextlib import suppress

from kvstore.clocks.causality import Sibling
from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX
from kvstore.core.errors import Corruption
from kvstore.core.write_status import Status
from kvstore.data_model.commands import StoredResult, WriteBatch, encode
from kvstore.node.storage.answers import STATUS, TIMESTAMP, CommandAnswer
from kvstore.node.storage.client_table import WINDOW_TIMESTAMPS, ClientTable, expired
from kvstore.replication.copied_operations import OperationRun

_WRITTEN = int(Status.WRITTEN)
_UNDONE = int(Status.NOT_EXECUTED)


class RecentOperations:
    """The operations that one replica has accepted. Lookups in a damaged row raise Corruption."""

    def __init__(self, client_table: ClientTable, timestamp: int) -> None:
        self._client_table = client_table
        self.timestamp = timestamp
        """The largest timestamp that was ever recorded."""
        self.horizon: int = TIMESTAMP_MAX
        self.oldest_copied: int = TIMESTAMP_MAX
        """The earliest timestamp that was passed to `keep_copied`."""

    @property
    def _oldest(self) -> int:
        """The timestamp before which operations are forgotten."""
        return min(self.timestamp, self.horizon) - WINDOW_TIMESTAMPS

    @property
    def held_bytes(self) -> int:
        """The size of the operations on disk while the horizon keeps them much longer than usual; otherwise 0."""
        return self._client_table.kept_bytes if self.horizon < self.timestamp - WINDOW_TIMESTAMPS else 0

    def remember(self, client: int, sequence: int, timestamp: int) -> None:
        """Record an operation whose write was accepted. Until the next flush, the log must have it, too."""
        window = self._client_table.window(client)
        if timestamp > self.timestamp:
            self.timestamp = timestamp
            if sequence > window.sequence_max:  # it has arrived in order, and can be stored in a compact run
                window.written(sequence, 1, timestamp)
                return
        elif timestamp < self._oldest:
            return  # outdated already
        # It has arrived out of order. The table keeps answers in the order of their third field, the time of their
        # decision, so this answer gets the latest timestamp there.
        window.record_answer(sequence, (_WRITTEN, timestamp, self.timestamp))

    def forget(self, client: int, sequence: int) -> None:
        """Withdraw an operation whose write was undone. Until the next flush, the log must say so, too."""
        self._client_table.window(client).record_answer(sequence, (_UNDONE, 0, self.timestamp))

    def keep_copied(self, timestamp: int) -> None:
        """Move the horizon back to an operation that the source of this replica still keeps for one that is away."""
        self.oldest_copied = min(self.oldest_copied, timestamp)
        self.horizon = min(self.horizon, timestamp)

    def draw_bound(self) -> int:
        """Return a timestamp below which all operations so far are recorded, and no later ones; 0 if there are none.

        Operations that have arrived out of order, or were copied, are recorded with the largest timestamp itself.
        """
        if self.timestamp:
            self.timestamp += 1
        return self.timestamp

    def remember_all(self, client: int, sequence: int, count: int, timestamp: int) -> None:
        """Record `count` operations that are new (`is_new`), at consecutive timestamps."""
        if timestamp <= self.timestamp:
            for offset in range(count):
                self.remember(client, sequence + offset, timestamp + offset)
            return
        self.timestamp = timestamp + count - 1
        self._client_table.window(client).written(sequence, count, timestamp)

    def remember_once(self, client: int, sequence: int, timestamp: int) -> None:
        """Record an operation, unless an interrupted flush has written it."""
        try:
            is_known = self.outcome(client, sequence) is not None
        except Corruption:
            is_known = False
        if is_known:
            self.timestamp = max(self.timestamp, timestamp)
        else:
            self.remember(client, sequence, timestamp)

    def remember_fingerprint(self, write: Sibling) -> None:
        """Record the fingerprint of a write whose operation was just remembered. The first one of an id stays."""
        is_recent = write.timestamp >= self._oldest
        if is_recent and not self.fingerprint(write.client, write.sequence):
            self._client_table.record_fingerprint(write.client, write.sequence, write.fingerprint, self.timestamp)

    def fingerprint(self, client: int, sequence: int) -> int:
        """Return the fingerprint of an operation; 0 if none is known."""
        return self._client_table.fingerprint_since(client, sequence, self._oldest)

    def encode_outcome(self, client: int, sequence: int, outcome: CommandAnswer | None) -> bytes:
        """Encode an outcome for a client, with the fingerprint if there is one."""
        if outcome is None or not (fingerprint := self.fingerprint(client, sequence)):
            return encode(outcome)
        status, timestamp = outcome
        return encode(StoredResult(status, timestamp, fingerprint=fingerprint))

    def is_new(self, client: int, sequence: int) -> bool:
        """Return whether no operation of the client is recorded from this one on."""
        return sequence > self._client_table.window(client).sequence_max

    def outcome(self, client: int, sequence: int) -> CommandAnswer | None:
        """Return (status, timestamp) of an accepted operation; None if unknown or forgotten. Raises Corruption."""
        if sequence > self._client_table.window(client).sequence_max:
            return None  # the usual case
        answer = self._written(client, sequence)
        if answer is None:
            return None
        status, timestamp = answer[:2]
        return (status, timestamp) if timestamp >= self._oldest else None

    def _written(self, client: int, sequence: int) -> CommandAnswer | None:
        answer = self._client_table.recorded(client, sequence)
        return None if answer is None or answer[STATUS] == _UNDONE else answer

    def runs_below(self, start: bytes, bound: int, limit: int) -> tuple[list[OperationRun], bytes]:
        """Return a page of the operations below the timestamp `bound`, and the `start` of the next page."""
        return self._client_table.written_runs(start, min(bound, self.horizon) - WINDOW_TIMESTAMPS, bound, limit)

    def known_outcome(self, client: int, sequence: int) -> CommandAnswer | None:
        """Like `outcome`, but None means that it was not executed. Raises OperationExpired if that is unknown."""
        answer = self.outcome(client, sequence)
        if answer is not None and answer[TIMESTAMP] < self.timestamp - WINDOW_TIMESTAMPS:
            raise expired(client, sequence)  # what a client gets must not depend on the horizon
        if answer is None and not self.is_new(client, sequence):
            if self._written(client, sequence) is not None:
                raise expired(client, sequence)
            self._client_table.check_age(client, sequence, self.timestamp - WINDOW_TIMESTAMPS)
        return answer

    def check_age(self, batch: WriteBatch) -> None:
        """Refuse a retry whose first answer is forgotten: it could be executed twice. Raises OperationExpired."""
        if not self.is_new(batch.client, batch.first):
            with suppress(Corruption):  # found again when the batch is executed
                self.known_outcome(batch.client, batch.first)
