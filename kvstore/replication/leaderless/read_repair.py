"""Read repair: a read that finds different records merges them, and writes the result to the replicas that lacked it.

`reads.py` begins a `ReadRepair` when it has the responses of R replicas. The repair is blocking, as in Cassandra:
the client gets its answer only when the repaired replicas have the merged records on disk. With R more than half of N,
no later read can miss them, so reads never go back in time.

A read repairs only the replicas that it has queried. Hints and anti-entropy repair the others.

`tests/scripts/leaderless/read_repair.txt` shows a repair message by message.
"""

from functools import reduce

from kvstore.clocks.causality import Versions, merged
from kvstore.clocks.encoding import decode, encode
from kvstore.core.ids import Instant, NodeId
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import Record
from kvstore.replication.leaderless.read_state import OpenReads, Read
from kvstore.replication.leaderless.record_store import new_writes_in
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.leaderless.write_acks import ReplicatedRecords, WriteReplicator


class ReadRepair:
    """Merges the responses of one read, and holds back its answer until the stale replicas have stored the result."""

    is_write = False  # it is a `write_acks.Waiter`

    def __init__(self, state: ReplicaState, read: Read, open_reads: OpenReads) -> None:
        self._state = state
        self._read = read
        self._open_reads = open_reads
        self.lacking: dict[NodeId, list[Record]] = {state.me: []}
        """The merged records that each replica must store. The coordinator is listed even if it lacks none, because
        its own records may not be on its disk yet.
        """
        self.differences: list[tuple[Versions, list[bytes]]] = []
        """For each key, the merged versions and the responses that were behind them."""

    def request_ids(self) -> list[int]:
        return self._read.request_ids()

    def begin(self, now: Instant, replicator: WriteReplicator, out: Effects) -> None:
        """Merge the responses, and send the result to the stale replicas."""
        state = self._state
        read = self._read
        read.records = [self._merge(key, position) for position, key in enumerate(read.keys)]
        read.repaired = tuple(sorted(node for node, records in self.lacking.items() if records))

        state.step_log.log(self.lacking[state.me])
        records, peers = self._records_to_send()
        replicator.begin(state, now, records, peers, self, out)

    # ── finding the stale replicas ────────────────────────────────────────────────────────────────────────────────────

    def _merge(self, key: bytes, position: int) -> bytes:
        """Return the merged record of a key, and note the replicas that have another one."""
        state = self._state
        known = state.known_or_unknown(key)
        own_record = encode(known) if known.context else b""
        fetched = {peer: records[position] for peer, records in self._read.full_records.items()}

        versions = known
        merged_record = own_record
        differing = [decode(record) for record in fetched.values() if record and record != own_record]
        if differing:
            theirs = reduce(merged, differing)
            versions = state.merge_versions(key, known, theirs, new_writes_in(theirs, known))
            merged_record = encode(versions)

        # A replica that sent only a digest has the coordinator's record. Otherwise its own would have been fetched.
        responses = fetched | dict.fromkeys(self._read.digests, own_record)
        if self._read.counts_self:
            responses[state.me] = own_record
        self._repair_stale(key, responses, known, versions, merged_record)
        return merged_record

    def _repair_stale(
        self, key: bytes, responses: dict[NodeId, bytes], known: Versions, versions: Versions, merged_record: bytes
    ) -> None:
        """Note the merged record for each replica that responded with another one. The coordinator stores it now."""
        stale = {node: record for node, record in responses.items() if record != merged_record}
        self.differences.append((versions, list(stale.values())))

        for node in stale:
            self.lacking.setdefault(node, []).append((key, merged_record))
        if self._state.me in stale:
            self._state.store(key, merged_record, versions, new_writes_in(versions, known))

    def _records_to_send(self) -> tuple[list[Record], tuple[NodeId, ...]]:
        """Return the records and their receivers. One message serves all, so it has what any of them lacks."""
        records = {key: record for missed in self.lacking.values() for key, record in missed}
        peers = tuple(node for node in self.lacking if node != self._state.me)
        return list(records.items()), peers

    # ── waiting for their disks ───────────────────────────────────────────────────────────────────────────────────────

    def on_progress(self, state: ReplicaState, now: Instant, replicated: ReplicatedRecords, out: Effects) -> bool:
        """Answer the read if the merged records are on all disks that need them. Return whether it has ended."""
        read = self._read
        stored = replicated.stored
        may_still_store = stored | replicated.unacknowledged

        if self._is_enough(stored):
            self._finish(stored, out)
        elif not self._is_enough(may_still_store):
            self._open_reads.fail(read, len(stored), sorted(stored), out)
        elif now.monotonic >= read.deadline:
            self._open_reads.drop(read)
        return not self._open_reads.is_open(read)

    def _is_enough(self, stored: set[NodeId]) -> bool:
        """Return whether the read may be answered once these replicas have the result on disk."""
        return stored.issuperset(self.lacking)

    def _finish(self, stored: set[NodeId], out: Effects) -> None:
        self._open_reads.finish(self._read, out)
