"""Reads the keys of a disk without a node or a quorum, for `kvstore node salvage`. It writes nothing.

Each replica's whole log is applied in memory, because its last entries may have been acknowledged, too. Values whose
keyspace is unknown, because the records that name it are lost, may have to be read without their log.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from kvstore.clocks.causality import Context
from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX
from kvstore.core.errors import Corruption
from kvstore.core.ids import METADATA_GROUP, Index, Millis, RaftGroupId, ReplicaSetId
from kvstore.data_model.log_entries import Entry
from kvstore.node.causal.state import CausalState
from kvstore.node.leader.group.contradicted_writes import all_keys
from kvstore.node.leader.group.sealed_rows import SealedRows
from kvstore.node.leader.rows.history import HistoryLimits
from kvstore.node.leader.rows.row_format import read_current
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.shared_state import SharedState
from kvstore.node.leaderless.state import LeaderlessState
from kvstore.node.metadata.state import Metadata
from kvstore.node.metadata.state_machine import MetadataState
from kvstore.node.multileader.state import MultileaderState, open_log
from kvstore.node.old_data.level1.state import SinglePartitionState
from kvstore.node.storage.state_store import StateStore
from kvstore.partitioning.hand_over import partition_settings
from kvstore.partitioning.keyspace_table import Place
from kvstore.replication.crdt.causal_records import importable_values
from kvstore.replication.multileader.conflict_policies import policy_of
from kvstore.storage import entry_log
from kvstore.storage.checksummed import verified_body
from kvstore.storage.engine import Engine
from kvstore.storage.keys import deletion_key, value_prefix, value_range
from kvstore.storage.replica_metadata import ReplicaMetadata, load_all_metadata, load_partitions, next_storage_id
from kvstore.storage.voter_status import VoterStatus

Values = list[tuple[bytes, int]]
"""The siblings of a key, each with its time of expiry or 0."""
Row = tuple[Any, ...]
"""A row of a backup (`data_model/backup_data.py`). In leader mode, a deleted key has the value None."""


class StoredReplica(NamedTuple):
    place: Place
    rows: Iterator[Row]
    was_lost: Callable[[bytes], bool]
    """Whether the disk is known to have lost the row of a key."""
    timestamp: int
    """That of its last write."""
    complete_until: int
    """It may lack the writes after this timestamp, because its log has holes."""
    is_recovering: bool = False
    """Whether its node was still fetching it from other replicas. A Raft replica is complete at each position."""
    vector: Context = {}  # noqa: RUF012
    """Multileader mode: the writes that it has applied."""
    gc_rounds: tuple[int, int] = (0, 0)
    """Leaderless mode: the last removal of tombstones for which it has voted, and the last that it has completed."""


class StoredKeys:
    def __init__(self, engine: Engine, was_lost: Callable[[bytes], bool], gaps: list[str], *, has_holes: bool) -> None:
        """The engine may lack rows, and with `has_holes` log entries. Those that it has must be intact.

        `was_lost` takes the key of a row. `gaps` gets what cannot be read.
        """
        self._engine = engine
        self._was_lost = was_lost
        self._gaps = gaps
        self._has_holes = has_holes
        self._unread = set(range(next_storage_id(engine)))
        self._unassigned_states: dict[int, PartitionState] = {}
        self.metadata = Metadata()
        self.replicas: list[StoredReplica] = []

        for replica_set_id, row in list(load_all_metadata(engine)):  # the metadata group comes first
            with self._noting_gap(f"group {replica_set_id}"):
                self._open(replica_set_id, row)

    def unassigned_keys(self, now: Millis) -> Iterator[tuple[int, Iterator[tuple[bytes, Values]]]]:
        """Yield the keys whose keyspace is unknown, by the number under which they are stored."""
        for storage_id in sorted(self._unread):
            if self._engine.get(deletion_key(storage_id)) is None:
                yield storage_id, self._keys_under(storage_id, now)

    @contextmanager
    def _noting_gap(self, what: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # state machines assume complete rows, and can fail in any way without them
            self._gaps.append(f"{what} could not be read to its end: {error!r}")

    def _open(self, replica_set_id: ReplicaSetId, row: ReplicaMetadata) -> None:
        place = self.metadata.keyspaces.place_of(replica_set_id)
        if replica_set_id == METADATA_GROUP:
            metadata = MetadataState(self._engine, row.storage_id)
            self._replay(replica_set_id, metadata.applied.index, metadata.apply)
            self.metadata = metadata.now
            self._unread.discard(row.storage_id)
        elif place is None:
            self._open_shared(RaftGroupId(replica_set_id), row.storage_id)
        elif place.keyspace.settings.mode == "leader":
            first = partition_settings(place.keyspace)
            history = HistoryLimits(first.history_versions, first.history_seconds)
            single = SinglePartitionState(self._engine, row.storage_id, history, value_bytes_max=first.value_bytes_max)
            flushed = single.timestamp
            self._replay(replica_set_id, single.applied.index, single.apply)
            self._add_leader(place, row.storage_id, single, flushed)
        elif row.voter_status != VoterStatus.HINTS_ONLY:
            self._open_causal(place, row)

    def _open_shared(self, group: RaftGroupId, storage_id: int) -> None:
        rows = dict(load_partitions(self._engine, group))
        store = StateStore(self._engine, next_storage_id(self._engine))
        no_hand_over = SealedRows(lambda _: None).find
        shared = SharedState(group, self._engine, storage_id, rows, store, alone=True, sealed_rows=no_hand_over)
        flushed = shared.timestamp
        self._replay(group, shared.applied.index, shared.apply)
        for partition, row in rows.items():
            state = shared.partition(partition)
            place = self.metadata.keyspaces.place_of(partition)
            if state is not None and place is not None:
                self._add_leader(place, row.storage_id, state, flushed)
            elif state is not None:
                self._unassigned_states[row.storage_id] = state

    def _open_causal(self, place: Place, row: ReplicaMetadata) -> None:
        settings = place.keyspace.settings
        partition_id = place.partition.id
        state: LeaderlessState | MultileaderState
        if settings.mode == "leaderless":
            state = LeaderlessState(self._engine, row.storage_id, lww=settings.conflicts == "lww")
        else:
            state = MultileaderState(self._engine, row.storage_id, policy_of(settings.conflicts))
        flushed = state.timestamp
        self._replay(partition_id, state.applied.index, state.replay)

        replica = self._replica(place, row.storage_id, _causal_rows(state), state.timestamp, flushed)
        if isinstance(state, LeaderlessState):
            replica = replica._replace(gc_rounds=state.gc_rounds)
        else:
            with self._noting_gap(f"the log of group {partition_id}"):
                log = open_log(self._engine, partition_id, row.log_start.index, state)
                replica = replica._replace(vector=log.step.vector)
        self.replicas.append(replica._replace(is_recovering=row.voter_status == VoterStatus.RECOVERING))

    def _add_leader(self, place: Place, storage_id: int, state: PartitionState, flushed: int) -> None:
        if state.open.locks.prepared:
            self._gaps.append("the writes of transactions that were being committed are left out")
        rows = ((key, *version) for key, version in state.rows.newest_versions(b"", b""))
        self.replicas.append(self._replica(place, storage_id, rows, state.timestamp, flushed))

    def _replica(
        self, place: Place, storage_id: int, rows: Iterator[Row], timestamp: int, flushed: int
    ) -> StoredReplica:
        self._unread.discard(storage_id)
        prefix = value_prefix(storage_id)
        complete_until = flushed if self._has_holes else TIMESTAMP_MAX
        return StoredReplica(place, rows, lambda key: self._was_lost(prefix + key), timestamp, complete_until)

    def _replay(self, replica_set_id: ReplicaSetId, applied: Index, apply: Callable[[Entry], object]) -> None:
        with self._noting_gap(f"the log of group {replica_set_id}"):
            for entry in entry_log.load(self._engine, replica_set_id, applied):
                apply(entry)

    def _keys_under(self, storage_id: int, now: Millis) -> Iterator[tuple[bytes, Values]]:
        if (state := self._unassigned_states.get(storage_id)) is not None:
            yield from ((each.key, [(each.value or b"", each.expires)]) for each in all_keys(state))
            return
        for row_key, row in self._engine.scan(*value_range(storage_id, b"", b"")):
            try:
                values = importable_values(verified_body(row, "a value"), now)
            except Corruption:  # the row is of leader mode
                _, value, expires = read_current(row)
                values = [] if value is None else [(value, expires)]
            yield row_key.removeprefix(value_prefix(storage_id)), values


def _causal_rows(state: CausalState) -> Iterator[Row]:
    start = b""
    while True:
        records, start = state.page(start, b"", limit=0, bytes_max=1 << 20)
        yield from records
        if not start:
            return
