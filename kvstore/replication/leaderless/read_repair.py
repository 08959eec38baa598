"""Read repair: a read that finds different records merges them, and writes the result to the replicas that lacked it.

`reads.py` calls `merge_and_repair` when it has the responses of R replicas. The repair is blocking, as in Cassandra:
the client gets its answer only when the repaired replicas have the merged records on disk. With R more than half of N,
no later read can miss them, so reads never go back in time.

A read repairs only the replicas that it has queried. Hints and anti-entropy repair the others. While the replicas
change, a quorum of the pending replicas (which get writes but no reads) may have to store the result as well, even if
all responses were equal (`configuration.py`).

`tests/scripts/leaderless/read_repair.txt` shows a repair message by message.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING

from kvstore.clocks.causality import EMPTY_VERSIONS, Versions, covers, decode, encode, merged
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.ids import Instant, NodeId
from kvstore.replication.leaderless.configuration import copies_in_both, count_among
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import Record
from kvstore.replication.leaderless.read_state import Read
from kvstore.replication.leaderless.record_store import new_writes_in
from kvstore.replication.leaderless.staleness import Staleness
from kvstore.replication.leaderless.write_acks import ReplicatedRecords

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica


def merge_and_repair(replica: "LeaderlessReplica", now: Instant, read: Read, out: Effects) -> None:
    """Merge all records, and send the result to the replicas that lacked something.

    The coordinator stores it too, unless its own records did not count: a result from R replicas is not enough to
    replace a damaged row. `QuorumReads.repair_row` queries enough.
    """
    is_row_repair = not read.requests
    lacking: dict[NodeId, list[Record]] = {}
    ours: list[Record] = []
    for position, key in enumerate(read.keys):
        known = replica.known_or_unknown(key)
        before = encode(known) if known.context else b""
        answers = {peer: answers[position] for peer, answers in read.full_records.items()}
        record, versions = _merge_answers(replica, key, known, before, list(answers.values()))
        read.records.append(record)

        was_damaged = is_row_repair and replica.row_repair.on_repaired(key)
        if was_damaged and not record:
            record = encode(EMPTY_VERSIONS)  # the damaged row must be replaced by something
        if was_damaged or (record != before and (read.counts_self or is_row_repair)):
            ours.append((key, record))
            replica.store(key, record, versions, new_writes_in(versions, known))

        # The digests that are left match the coordinator's, so their replicas have what it had before the merge.
        answers.update(dict.fromkeys(read.digests, before))
        for peer, answer in answers.items():
            if answer != record:
                lacking.setdefault(peer, []).append((key, record))

        if read.answered_by > 1 and not is_row_repair:
            compared = [before, *answers.values()] if read.counts_self else list(answers.values())
            behind = [answer for answer in compared if answer != record]
            _record_staleness(replica.reads.staleness, now, versions, behind)

    replica.step_log.log(ours)
    _repair(replica, now, read, ours, lacking, out)


def _merge_answers(
    replica: "LeaderlessReplica", key: bytes, known: Versions, before: bytes, answers: list[bytes]
) -> tuple[bytes, Versions]:
    """Merge all answers into `known`, whose encoded form is `before`. Return the result encoded and decoded."""
    theirs = EMPTY_VERSIONS
    for answer in answers:
        if answer and answer != before:
            theirs = merged(theirs, decode(answer))
    if theirs is EMPTY_VERSIONS:
        return before, known
    both = replica.merge_versions(key, known, theirs, new_writes_in(theirs, known))
    return encode(both), both


def _repair(
    replica: "LeaderlessReplica",
    now: Instant,
    read: Read,
    ours: list[Record],
    lacking: dict[NodeId, list[Record]],
    out: Effects,
) -> None:
    """Replicate the merged records. `ReadRepair.on_progress` answers when they are on the disks that need them."""
    read.repaired = tuple(sorted([*lacking, replica.me] if ours else lacking))
    replica.reads.repairs += sum(map(len, lacking.values())) + len(ours)

    # One message serves all targets, so it has every record that any of them lacks.
    records = dict(ours)
    for missed in lacking.values():
        records.update(missed)
    repair = ReadRepair(read, must_store={replica.me, *lacking})
    targets = tuple(lacking)

    if read.pending_quorum:
        repair.holders = [peer for peer in read.responders if peer not in lacking]
        found = {key: record for key, record in zip(read.keys, read.records, strict=True) if record}
        if not found:
            read.pending_quorum = 0  # there is nothing to store
        elif not repair.is_stored_on(replica, repair.must_store):
            # The other pending replicas have not responded, so they may lack any of the records.
            records = found
            targets += tuple(node for node in replica.pending_replicas if node not in (replica.me, *read.responders))

    replica.write_replicator.begin(replica, now, list(records.items()), targets, repair, out)


class ReadRepair:
    """Holds back the answer to a read until the replicas have acknowledged the merged records."""

    __slots__ = ("holders", "must_store", "read")
    is_write = False

    def __init__(self, read: Read, must_store: set[NodeId]) -> None:
        self.read = read
        self.must_store = must_store
        """Replicas that must have the merged records on disk before the answer."""
        self.holders: Collection[NodeId] = ()
        """The replicas that had them already; only if there are pending replicas."""

    def request_ids(self) -> list[int]:
        """See `write_acks.Waiter`."""
        return self.read.request_ids()

    def on_progress(
        self, replica: "LeaderlessReplica", now: Instant, replicated: ReplicatedRecords, out: Effects
    ) -> bool:
        """Finish the read when the repaired replicas have stored the merged records (see `write_acks.Waiter`)."""
        read = self.read
        if not replica.reads.is_open(read):
            return True
        if self.is_stored_on(replica, replicated.stored):
            if read.pending_quorum:
                holders = self._holders_with(replica, replicated.stored)
                read.answered_by = copies_in_both(replica.configuration, read.answered_by, holders)
            replica.reads.finish(read, out)
            return True

        may_still_store = replicated.stored | replicated.unacknowledged
        if not self.is_stored_on(replica, may_still_store):
            replica.reads.fail(read, len(replicated.stored), sorted(replicated.stored), out)
            return True

        if now.monotonic >= read.deadline:
            replica.reads.drop(read)
            return True
        return False

    def is_stored_on(self, replica: "LeaderlessReplica", stored: set[NodeId]) -> bool:
        """Return whether the read may be answered if these replicas have acknowledged the result."""
        if not self.must_store <= stored:
            return False
        if not self.read.pending_quorum:
            return True
        return count_among(self._holders_with(replica, stored), replica.pending_replicas) >= self.read.pending_quorum

    def _holders_with(self, replica: "LeaderlessReplica", stored: set[NodeId]) -> set[NodeId]:
        """Return all replicas with the result. The coordinator does not store it unless its own records count."""
        return {*self.holders, *(node for node in stored if self.read.counts_self or node != replica.me)}


def _record_staleness(staleness: Staleness, now: Instant, versions: Versions, behind: list[bytes]) -> None:
    """Record the age of the oldest write that one of these answers lacks."""
    contexts = [decode(answer).context if answer else {} for answer in behind]
    missing_timestamps = [
        each.timestamp for each in versions.siblings for context in contexts if not covers(context, each.dot)
    ]
    if missing_timestamps:
        staleness.stale(now.monotonic, now.wall - wall_of(Timestamp(min(missing_timestamps))))
