"""Reads the rows and the log of a partition in leader mode, for `BackupService`.

The log is that of the partition's *carrier*, a Raft group that it may share with others. A *position* is the number of
an entry, and a *stamp* is the timestamp of one command.

The log also has commands that were refused or were retries, which a restore must not apply. `ExecutedWrites` leaves
them out by their results in the client table. Where a change feed would send a write in doubt, it raises FeedCompacted,
and the backup reads the rows again.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgspec.msgpack import encode

from kvstore.core.backup_data import BackupAnswer, LoggedWrite
from kvstore.core.causality import encode_context
from kvstore.core.commands import Command, Kind, Status
from kvstore.core.errors import FeedCompacted, NotReady
from kvstore.core.hybrid_clock import COUNTER_BITS
from kvstore.core.ids import NodeId
from kvstore.core.log_entries import Entry
from kvstore.core.session_token import LOG, decode_position
from kvstore.core.transaction_messages import PLAIN_BATCHES, Decision, LogBatch, PrepareRequest, decode_logged
from kvstore.node.backup.sources import LOG_STEPS_MAX, PAGE_BYTES, Source, catching_up
from kvstore.node.feeds.leader_feed import LogFeed
from kvstore.node.feeds.log_reader import LogReader, StretchEnd
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.storage.answers import STAMP, STATUS, Answer
from kvstore.placement.keyspace_table import Place
from kvstore.storage.feed_archive import LoggedWrites

STRETCHES_MAX: Final = 2
"""An answer passes so many stretches of a log (`feeds/log_reader.py`) that has little of its partition."""
LATE_FRACTION: Final = 4
"""A request is late if it reaches back further than this fraction of the entries that a log keeps."""
_WRITTEN: Final = int(Status.WRITTEN)


class RaftSource(Source):
    """A leader or a follower. Both apply only committed entries, so all have the same rows at the same position."""

    def __init__(self, partition: LeaderPartition, me: NodeId, place: Place, reader: LogReader) -> None:
        state = partition.state
        group_state = partition.carrier.state
        if (
            state is None or group_state is None or not partition.carrier.is_healthy
        ):  # without a leader it may fall far behind
            raise NotReady(f"the replica on {me} has no leader, or is catching up with it")
        if not state.rows.is_consistent or state.has_applied(group_state.applied.index + 1):
            raise catching_up(me)
        super().__init__(me, {LOG: state.applied.index}, state.stamp)
        self._partition = partition
        self._state = state
        self._writes = ExecutedWrites(partition, me, place, reader)

    def _rows(self, start: bytes, end: bytes, bytes_max: int) -> tuple[Sequence[Any], bytes]:
        return self._state.rows.page(start, end, 0, bytes_max, keys_only=False, may_be_empty=True)

    def log(self, after: bytes) -> BackupAnswer:
        self.check_applied(after)
        index = decode_position(after).get(LOG, 0)
        reached = int(self._state.applied.index)
        writes: list[LoggedWrite] = []
        size = 0
        steps = 0
        for logged in self._writes.logged_after(index):
            if isinstance(logged, StretchEnd):
                logged = logged.entry
                steps = steps + LOG_STEPS_MAX // STRETCHES_MAX
            else:
                found = self._writes.in_entry(logged)
                writes += found
                size += sum([len(each.key) + len(each.value) for each in found])
                steps += 1 + len(found)
            if size >= PAGE_BYTES or steps >= LOG_STEPS_MAX:
                reached = self._writes.position_of(logged)
                break
        return BackupAnswer(
            encode_context({LOG: reached}),
            self._stamp,
            encode(writes),
            len(writes),
            more=reached < self._state.last_change,
            is_late=self._is_late(index, has_writes=bool(writes)),
        )

    def _is_late(self, position: int, *, has_writes: bool) -> bool:
        """Return whether the log may be cut beyond a request that reaches back a few times as far.

        That does not matter for a quiet keyspace, whose writes go to the archive.
        """
        carrier = self._partition.carrier
        is_far = self._state.applied.index - position > carrier.compaction.entries_kept // LATE_FRACTION
        return is_far and (has_writes or not carrier.archive.has(self._partition.group))


def _expiry_of(command: Command, stamp: int, wall: int) -> int:
    """Return `LoggedWrite.expires`. The time of an edit is that of its own stamp, not that of its share."""
    return command.expiry(stamp >> COUNTER_BITS if command.kind == Kind.EDIT else wall)


class ExecutedWrites(LogFeed):
    """Finds the commands of a log entry that were executed, and when they took effect."""

    def in_entry(self, logged: LoggedWrites | Entry) -> list[LoggedWrite]:
        """Return the writes of an entry. Raises FeedCompacted if they are not known any more."""
        position, _, shares = self._writes_in(logged)
        writes = []
        for share in shares:
            stamp = share.first_stamp
            wall = share.first_stamp >> COUNTER_BITS
            for batch in map(decode_logged, share.batches):
                writes += [
                    LoggedWrite(
                        each.key,
                        position,
                        own_stamp,
                        effective_stamp,
                        each.kind,
                        each.value,
                        _expiry_of(each, own_stamp, wall),
                    )
                    for each, own_stamp, effective_stamp in self._executed(batch, stamp)
                ]
                stamp += len(batch)
        return writes

    def _executed(self, batch: LogBatch, stamp: int) -> Iterator[tuple[Command, int, int]]:
        """Yield each command that was executed, its stamp, and the stamp at which it took effect."""
        recorded = self._state.client_table.recorded
        if isinstance(batch, PLAIN_BATCHES):
            for own_stamp, command in enumerate(batch.commands, stamp):
                answer = recorded(batch.client, command.sequence)
                if answer == (_WRITTEN, own_stamp) or self._was_written(command.key, answer, own_stamp):
                    yield command, own_stamp, stamp if batch.atomic else own_stamp
        elif isinstance(batch, PrepareRequest) and not batch.anchor and self._was_committed(batch, stamp):
            answer = recorded(batch.client, batch.sequence)
            assert answer is not None, "a committed transaction has an answer"
            yield from ((command, own_stamp, answer[STAMP]) for own_stamp, command in enumerate(batch.commands, stamp))
        elif isinstance(batch, Decision) and batch.committed:
            for command in batch.commands:
                if self._may_have_version(command.key, stamp + command.sequence):
                    yield command, stamp + command.sequence, batch.committed

    def _was_written(self, key: bytes, answer: Answer | None, stamp: int) -> bool:
        """Return whether a command was executed at this stamp. If its answer is not kept, the row of the key
        decides.
        """
        if not self._may_be_forgotten(answer, stamp):
            return answer is not None and answer[STATUS] == _WRITTEN and answer[STAMP] == stamp
        newest = self._state.rows.row_stamp(key)
        if not 0 < newest <= stamp:
            raise FeedCompacted("it is not known any more which writes of the log were executed")
        return newest == stamp
