"""The two variants of `read_repair.py`: for a damaged row, and while the replicas of the partition change."""

from kvstore.clocks.causality import EMPTY_VERSIONS, Versions
from kvstore.clocks.encoding import encode
from kvstore.core.ids import NodeId
from kvstore.replication.leaderless.configuration import copies_in_both, count_among
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import Record
from kvstore.replication.leaderless.read_repair import ReadRepair
from kvstore.replication.leaderless.read_state import OpenReads, Read
from kvstore.replication.leaderless.state import ReplicaState


def repair_for(state: ReplicaState, read: Read, open_reads: OpenReads) -> ReadRepair:
    if not read.requests:
        return DamagedRowRepair(state, read, open_reads)
    if read.pending_quorum:
        return RepairDuringChange(state, read, open_reads)
    return ReadRepair(state, read, open_reads)


class DamagedRowRepair(ReadRepair):
    """Replaces a row that the coordinator cannot read.

    The R replicas of a client's read are not enough for that. `QuorumReads.repair_rows` queries enough.
    """

    def _repair_stale(
        self, key: bytes, responses: dict[NodeId, bytes], known: Versions, versions: Versions, merged_record: bytes
    ) -> None:
        own_record = encode(known) if known.context else b""
        if self._state.row_repair.on_repaired(key):
            own_record = b""
            merged_record = merged_record or encode(EMPTY_VERSIONS)  # the damaged row must be replaced by something
        super()._repair_stale(key, {**responses, self._state.me: own_record}, known, versions, merged_record)


class RepairDuringChange(ReadRepair):
    """A quorum of the pending replicas must store the result too, even if all responses were equal.

    These get writes but no reads (`configuration.py`).
    """

    def _records_to_send(self) -> tuple[list[Record], tuple[NodeId, ...]]:
        read = self._read
        records, peers = super()._records_to_send()
        found = {key: record for key, record in zip(read.keys, read.records, strict=True) if record}
        if not found:
            read.pending_quorum = 0  # there is nothing to store
        if self._is_enough(set(self.lacking)):
            return records, peers

        # The other pending replicas have not responded, so they may lack any of the records.
        silent = [node for node in self._state.pending_replicas if node not in (self._state.me, *read.responders)]
        return list(found.items()), (*peers, *silent)

    def _is_enough(self, stored: set[NodeId]) -> bool:
        pending_copies = count_among(self._holders(stored), self._state.pending_replicas)
        return super()._is_enough(stored) and pending_copies >= self._read.pending_quorum

    def _finish(self, stored: set[NodeId], out: Effects) -> None:
        read = self._read
        if read.pending_quorum:
            read.answered_by = copies_in_both(self._state.configuration, read.answered_by, self._holders(stored))
        super()._finish(stored, out)

    def _holders(self, stored: set[NodeId]) -> set[NodeId]:
        """Return all replicas with the result. The coordinator does not store it unless its own records count."""
        up_to_date = {peer for peer in self._read.responders if peer not in self.lacking}
        return up_to_date | (stored if self._read.counts_self else stored - {self._state.me})
