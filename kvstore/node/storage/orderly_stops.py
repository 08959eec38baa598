"""Lets a replica keep its actor over an orderly restart, so that version vectors do not grow with each one.

A leaderless or multileader replica calls `new_record` when it stops, `take` when it is opened, and `is_confirmed`
before it uses its actor again.

An actor is the replica's identity in version vectors (`clocks/causality.py`). It may continue only on a disk that has
all its writes, or two writes would get the same counter. At an orderly stop the replica stores a `ShutdownRecord`,
which is valid for the next start of the same folder. But a snapshot of the stopped disk has the record, too, and may be
restored after that start has written more.

So the record names *witnesses*, the other replicas that were up. The actor continues when a quorum of them has recorded
the present start (`upkeep/rollback.py`). Two starts from one record have a witness in common, which takes the second
for an older disk and never records it. A replica that was already down is no witness, and may stay down.

So a crash, a lost disk or a start without a quorum can add an actor. So can any change of `manifest.json`, even by
`chmod`. An actor costs 11 bytes in a leaderless key, or 26 in a counter. In multi-leader mode it costs 10 bytes in each
log entry and call, and 12 characters for each partition in tokens and cursors, until all replicas have its writes.
"""

from collections.abc import Collection
from typing import Final

from kvstore.core.ids import Index, Millis, NodeId, PartitionId
from kvstore.node.peers.liveness import Liveness
from kvstore.storage.replica_metadata import ShutdownRecord

WAIT_MS_MAX: Final = 2_000
"""For this time after a start, requests wait for witnesses that are up. Then the replica takes a new actor."""


class OrderlyStops:
    """Creates the records of a node's replicas, and checks those of its previous process."""

    def __init__(self, liveness: Liveness) -> None:
        self._liveness = liveness
        self._used_summaries: set[PartitionId] = set()
        self._used_records: set[PartitionId] = set()
        """The replicas that were opened with what the previous process has left. Those of later ones are not noted."""
        self._waits_until = Millis(0)

    # ── stop ──

    def new_record(self, actor: int, counter: int, log_end: Index, replicas: Collection[NodeId]) -> ShutdownRecord:
        """Return the record of a replica whose log has all writes of its actor."""
        peers = self._liveness.peers
        others = [name for name in replicas if name in peers]
        up = [name for name in others if peers[name].up]
        witnesses = {name: peers[name].incarnation for name in up or others}
        return ShutdownRecord(self._liveness.identity.boot, self._disk, log_end, actor, counter, witnesses)

    def renewed(self, record: ShutdownRecord) -> ShutdownRecord:
        """Return a record that this process has not used, for the next one."""
        return record._replace(boot=self._liveness.identity.boot)

    def is_of_this_process(self, record: ShutdownRecord) -> bool:
        return record.boot == self._liveness.identity.boot

    @property
    def _disk(self) -> str:
        identity = self._liveness.identity
        return f"{identity.incarnation:x} {identity.place}"

    # ── start ──

    def follows(self, partition_id: PartitionId, boot: int) -> bool:
        """Return whether nothing has run on a replica that is opened since that start of the node."""
        return self._use_once(self._used_summaries, partition_id, boot)

    def take(
        self, partition_id: PartitionId, record: ShutdownRecord | None, log_end: Index, now: Millis
    ) -> ShutdownRecord | None:
        """Return the stored record of a replica that is opened, if nothing has run on this folder since it was made."""
        if record is None or not self._use_once(self._used_records, partition_id, record.boot):
            return None
        self._waits_until = Millis(now + WAIT_MS_MAX)
        return record if record.disk == self._disk and log_end >= record.log_end else None

    def _use_once(self, used: set[PartitionId], partition_id: PartitionId, boot: int) -> bool:
        """Return whether that start is the previous one, and the replica is opened for the first time since."""
        disk_history = self._liveness.disk_history
        if disk_history is None or boot != disk_history.previous_boot or partition_id in used:
            return False
        used.add(partition_id)
        return True

    def is_confirmed(self, record: ShutdownRecord) -> bool:
        """Return whether the actor may continue: no later start can use the same record."""
        return self._is_start_on_disk and _is_quorum(record, self._confirming(record))

    def is_pending(self, record: ShutdownRecord) -> bool:
        """Return whether the record is not confirmed yet, but is expected to be in a moment."""
        expected = {name for name in record.witnesses if self._may_confirm_soon(name)}
        return not self.is_confirmed(record) and _is_quorum(record, expected | self._confirming(record))

    @property
    def _is_start_on_disk(self) -> bool:
        disk_history = self._liveness.disk_history
        return disk_history is not None and disk_history.persisted > disk_history.opened_at

    def _confirming(self, record: ShutdownRecord) -> set[NodeId]:
        """Return the witnesses that have recorded this start. One that has lost its disk has forgotten earlier ones."""
        peers = self._liveness.peers
        return {
            name
            for name, incarnation in record.witnesses.items()
            if name in peers and peers[name].knows_this_start and peers[name].incarnation == incarnation
        }

    def _may_confirm_soon(self, name: NodeId) -> bool:
        peer = self._liveness.peers.get(name)
        if peer is None or peer.knows_this_start or self._liveness.is_down(name):
            return False
        return (peer.last_frame_at or 0) < self._waits_until


def _is_quorum(record: ShutdownRecord, nodes: set[NodeId]) -> bool:
    """Return whether these are most of the witnesses, or half of them with the first. Any two such sets overlap."""
    return not record.witnesses or 2 * len(nodes) + (min(record.witnesses) in nodes) > len(record.witnesses)
