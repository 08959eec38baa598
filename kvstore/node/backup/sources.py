"""Reads the rows and the log of one replica for a backup. `core/backup_data.py` has their formats.

A page shows a range of keys at one position of the log. A backup later applies to this range exactly the writes that
come after that position. So, unlike a change feed, a log here never repeats or anticipates a write.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from hashlib import blake2b
from typing import Any, Final

from msgspec.msgpack import encode

from kvstore.core import causality
from kvstore.core.backup_data import BackupAnswer, LoggedWrite
from kvstore.core.causality import Context, Versions, descends, encode_context
from kvstore.core.change_feed import ACTOR_KEY
from kvstore.core.commands import Command, Kind, Status
from kvstore.core.errors import FeedCompacted, NotReady
from kvstore.core.hybrid_clock import COUNTER_BITS
from kvstore.core.ids import GroupId, NodeId
from kvstore.core.log_entries import Entry
from kvstore.core.session_token import LOG, decode_position
from kvstore.core.transaction_messages import PLAIN_BATCHES, Decision, LogBatch, PrepareRequest, decode_logged
from kvstore.node.causal.client_records import decode_rows
from kvstore.node.feeds.causal_feeds import ENTRIES_AT_ONCE
from kvstore.node.feeds.decoded_entries import LogReader, StretchEnd
from kvstore.node.feeds.leader_feed import LogFeed
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leaderless.log import read_payload
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.leaderless.state import CausalState
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.replicas.replica_factory import AnyPartition
from kvstore.node.requests.cluster_requests import BackupPageRequest
from kvstore.node.storage.client_table import Answer
from kvstore.placement.keyspace_table import Place
from kvstore.replication.leaderless.messages import Record
from kvstore.replication.leaderless.record_store import merge_versions, new_writes_in
from kvstore.storage.feed_archive import LoggedWrites

PAGE_BYTES: Final = 512 << 10
"""A page, or a part of a log, ends after this many bytes. Small rows of this size take a node some 10 ms."""
LOG_STEPS_MAX: Final = 2_000
"""Entries and writes that are examined for one answer."""
STRETCHES_MAX: Final = 2
"""An answer passes so many stretches of a log (`feeds/decoded_entries.py`) that has little of its partition."""
LATE_FRACTION: Final = 4
"""A request is late if it reaches back further than this fraction of the entries that a log keeps."""
_WRITTEN: Final = int(Status.WRITTEN)


class Source(ABC):
    """One replica. The constructor raises NotReady if its state is incomplete; all methods raise Corruption."""

    def __init__(self, me: NodeId, position: Context, stamp: int) -> None:
        self._me, self._position, self._stamp = me, position, stamp

    def mark(self) -> BackupAnswer:
        """Return the present position."""
        return BackupAnswer(encode_context(self._position), self._stamp)

    def check_applied(self, after: bytes) -> None:
        """Raise NotReady unless the replica has reached a position."""
        if after and not descends(self._position, decode_position(after)):
            raise NotReady(f"{self._me} has not yet applied all writes that the backup has seen", is_behind=1)

    def page(self, request: BackupPageRequest) -> BackupAnswer:
        """Return the next rows; only their digest if the client has them from another replica. Raises NotReady."""
        self.check_applied(request.after)
        rows, upto = self._rows(request.start, request.end, min(request.bytes_max or PAGE_BYTES, PAGE_BYTES))
        data = encode(rows)
        digest = self._digest(data)
        if digest and digest == request.digest:
            data = b""
        return BackupAnswer(encode_context(self._position), self._stamp, data, len(rows), upto, digest=digest)

    def _digest(self, rows: bytes) -> bytes:
        return b""

    @abstractmethod
    def _rows(self, start: bytes, end: bytes, bytes_max: int) -> tuple[Sequence[Any], bytes]:
        """Return rows, and the key before which they are complete; b"": up to `end`."""

    @abstractmethod
    def log(self, after: bytes) -> BackupAnswer:
        """Return the next writes after a position. Raises FeedCompacted or NotReady."""


def source_of(host: AnyPartition, me: NodeId, place: Place, reader_of: Callable[[GroupId], LogReader]) -> Source:
    """Return the source of a replica, by its mode. Raises NotReady."""
    if isinstance(host, LeaderPartition):
        return RaftSource(host, me, place, reader_of(host.carrier.group))
    return MultileaderSource(host, me) if isinstance(host, MultileaderPartition) else LeaderlessSource(host, me)


def _catching_up(me: NodeId) -> NotReady:
    return NotReady(f"the replica on {me} is catching up with the others")


# ── leader mode ───────────────────────────────────────────────────────────────────────────────────────────────────────


class RaftSource(Source):
    """A leader or a follower. Both apply only committed entries, so all have the same rows at the same position."""

    def __init__(self, host: LeaderPartition, me: NodeId, place: Place, reader: LogReader) -> None:
        state, group = host.state, host.carrier.state
        if state is None or group is None or not host.carrier.is_healthy:  # without a leader it may fall far behind
            raise NotReady(f"the replica on {me} has no leader, or is catching up with it")
        if not state.is_consistent or state.has_applied(group.applied.index + 1):
            raise _catching_up(me)
        super().__init__(me, {LOG: state.applied.index}, state.stamp)
        self._host, self._state, self._writes = host, state, ExecutedWrites(host, me, place, reader)

    def _rows(self, start: bytes, end: bytes, bytes_max: int) -> tuple[Sequence[Any], bytes]:
        return self._state.page(start, end, 0, bytes_max, keys_only=False, may_be_empty=True)

    def log(self, after: bytes) -> BackupAnswer:
        self.check_applied(after)
        index, reached = decode_position(after).get(LOG, 0), int(self._state.applied.index)
        writes: list[LoggedWrite] = []
        size = steps = 0
        for logged in self._writes.logged_after(index):
            if isinstance(logged, StretchEnd):
                logged, steps = logged.entry, steps + LOG_STEPS_MAX // STRETCHES_MAX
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
        carrier = self._host.carrier
        is_far = self._state.applied.index - position > carrier.compaction.entries_kept // LATE_FRACTION
        return is_far and (has_writes or not carrier.archive.has(self._host.group))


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
            stamp, wall = share.first_stamp, share.first_stamp >> COUNTER_BITS
            for batch in map(decode_logged, share.batches):
                writes += [
                    LoggedWrite(each.key, position, own, at, each.kind, each.value, _expiry_of(each, own, wall))
                    for each, own, at in self._executed(batch, stamp)
                ]
                stamp += len(batch)
        return writes

    def _executed(self, batch: LogBatch, stamp: int) -> Iterator[tuple[Command, int, int]]:
        """Yield each command that was executed, its stamp, and the stamp at which it took effect."""
        recorded = self._state.client_table.recorded
        if isinstance(batch, PLAIN_BATCHES):
            for own, command in enumerate(batch.commands, stamp):
                answer = recorded(batch.client, command.sequence)
                if answer == (_WRITTEN, own) or self._was_written(command.key, answer, own):
                    yield command, own, stamp if batch.atomic else own
        elif isinstance(batch, PrepareRequest) and not batch.anchor and self._was_committed(batch, stamp):
            answer = recorded(batch.client, batch.sequence)
            assert answer is not None, "a committed transaction has an answer"
            yield from ((command, own, answer[1]) for own, command in enumerate(batch.commands, stamp))
        elif isinstance(batch, Decision) and batch.committed:
            for command in batch.commands:
                if self._may_have_version(command.key, stamp + command.sequence):
                    yield command, stamp + command.sequence, batch.committed

    def _was_written(self, key: bytes, answer: Answer | None, stamp: int) -> bool:
        """Return whether a command was executed at this stamp. If its answer is not kept, the row of the key
        decides.
        """
        if not self._may_be_removed(answer, stamp):
            return answer is not None and answer[0] == _WRITTEN and answer[1] == stamp
        newest = self._state.row_stamp(key)
        if not 0 < newest <= stamp:
            raise FeedCompacted("it is not known any more which writes of the log were executed")
        return newest == stamp


# ── the other modes ───────────────────────────────────────────────────────────────────────────────────────────────────


def _records(state: CausalState, start: bytes, end: bytes, bytes_max: int) -> tuple[list[Record], bytes]:
    """Return the next records, from as many pages of the state as fit."""
    records: list[Record] = []
    while True:
        page, start = state.page(start, end, 0, bytes_max)
        records += page
        bytes_max -= sum([len(key) + len(record) for key, record in page])
        if not start or bytes_max < PAGE_BYTES // 2:
            return records, start


class MultileaderSource(Source):
    """One leader. Any other one can continue its log from a vector."""

    def __init__(self, host: MultileaderPartition, me: NodeId) -> None:
        if host.replica.is_recovering or host.replica.state_transfer is not None:
            raise _catching_up(me)
        super().__init__(me, host.replica.vector, host.state.stamp)
        self._host = host

    def mark(self) -> BackupAnswer:
        self._position = self._host.replica.vector
        return super().mark()

    def _rows(self, start: bytes, end: bytes, bytes_max: int) -> tuple[Sequence[Any], bytes]:
        records, upto = _records(self._host.state, start, end, bytes_max)
        if self._host.replica.row_repair.damaged_keys(start, upto or end):
            raise _catching_up(self._me)
        return records, upto

    def log(self, after: bytes) -> BackupAnswer:
        """Return the commits that a vector does not cover, in causal order, and the vector with them."""
        log, has = self._host.replica.log, decode_position(after)
        lacking = [actor for actor, counter in self._position.items() if counter > has.get(actor, 0)]
        index = log.find_position(has, lacking, log.last) if lacking else log.last
        if index is None:
            raise FeedCompacted(f"the log of {self._me} does not reach back to the position of the backup")
        commits: list[bytes] = []
        size, count, stop = 0, 0, min(log.last, index + LOG_STEPS_MAX)
        while index < stop and size < PAGE_BYTES:
            for index, step in log.after(index, ENTRIES_AT_ONCE):  # noqa: B007, B020
                for commit in step.commits:
                    if commit.last > has.get(commit.origin, 0):
                        count += commit.last - has.get(commit.origin, 0)
                        has[commit.origin] = commit.last
                        commits.append(commit.data)
                        size += len(commit.data)
                if size >= PAGE_BYTES:
                    break
        return BackupAnswer(encode_context(has), self._stamp, encode(commits), count, more=index < log.last)


class LeaderlessSource(Source):
    """One replica. Its positions are valid only for itself, and until it restarts."""

    def __init__(self, host: LeaderlessPartition, me: NodeId) -> None:
        if host.replica.is_recovering:
            raise _catching_up(me)
        super().__init__(me, {LOG: host.replica.last.index, ACTOR_KEY: host.replica.log_id}, host.state.stamp)
        self._host = host

    def _rows(self, start: bytes, end: bytes, bytes_max: int) -> tuple[Sequence[Any], bytes]:
        return _records(self._host.state, start, end, bytes_max)

    def page(self, request: BackupPageRequest) -> BackupAnswer:
        """Return the next rows, or merge those of other replicas. Raises InvalidRequest."""
        if not request.others:
            return super().page(request)
        rows = [(key, self._merged(key, theirs)) for key, theirs in decode_rows(request.others, merges=False).items()]
        return BackupAnswer(b"", self._stamp, encode(rows), len(rows))

    def _merged(self, key: bytes, theirs: Versions) -> bytes:
        """Return a record without the twins of writes that were replaced here. Nothing is stored."""
        if not self._host.replica.row_repair.was_damaged(key):
            known = self._host.state.known(key)
            theirs = merge_versions(self._host.state, known, theirs, new_writes_in(theirs, known))
        return causality.encode(theirs)

    def _digest(self, rows: bytes) -> bytes:
        return blake2b(rows, digest_size=16).digest()

    def log(self, after: bytes) -> BackupAnswer:
        position, tail = decode_position(after), self._host.tail
        index = position.get(LOG, 0)
        if position.get(ACTOR_KEY) != self._position[ACTOR_KEY] or index < tail.begins:
            raise FeedCompacted(f"{self._me} has restarted, or does not keep the writes since the last request")
        records: list[Record] = []
        size = 0
        for entry in tail.after(index):
            records += read_payload(entry.payload)[0]
            size, index = size + len(entry.payload), entry.index
            if size >= PAGE_BYTES:
                break
        reached, more = encode_context({**position, LOG: index}), index < self._position[LOG]
        return BackupAnswer(reached, self._stamp, encode(records), len(records), more=more)
