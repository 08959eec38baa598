"""Replica of group 0 inside a node: forms the cluster, creates and drops keyspaces, and admits offline leaders.

Group 0 decides about a new ring, and the other nodes get it a moment later: `EpochWaiters` has the requests that wait
for it.

The *recovery floor* is the one fact that a node which lost its disk must keep after it has recovered: an index of group
0. Replicas that group 0 created at or before it may have been on the lost disk, with votes and acknowledgements. They
start as RECOVERING whenever the node learns of them. Later ones are new to the node and vote at once.

The state machine of group 0 applies changes to the metadata, and keeps it in rows.

    row m(data)           := record(term, index, msgpack Metadata)
    row v(data, keyspace) := record(msgpack Keyspace)

At format level 1 the first row has everything. From level 2 on each keyspace has a row, and a flush writes only those
that have changed. A flush is one slice, so the rows on disk are always those of one index.

A damaged row is written again from memory. If it is found while the state is opened, the replica requests a snapshot,
and the node opens no other replica until it has one. That snapshot must not be older than the damaged rows: the node
may have deleted groups that older metadata still lists, and would create them again without their votes.
"""

from collections.abc import Callable, Mapping
from random import Random
from struct import Struct
from typing import Any

import msgspec
from msgspec.structs import replace

from kvstore.core import format_levels
from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.errors import (
    Corruption,
    KvError,
    NoLeader,
    NotLeader,
    NotYetAvailable,
    OutcomeUnknown,
    Unavailable,
    UnknownKeyspace,
)
from kvstore.core.ids import METADATA_GROUP, ClusterId, GroupId, Index, Millis, NodeId, Term, TimelineId
from kvstore.core.log_entries import GROUPS_LEVEL, LOG_START, Entry, LogPosition, has_commands
from kvstore.node.config import LimitsConfig
from kvstore.node.leader.group.log_retention import LogLimits
from kvstore.node.metadata.access import ChangeAccess, plan_access
from kvstore.node.metadata.keyspace_planning import (
    check_partition_limits,
    plan_in_groups,
    plan_own_replicas,
    with_defaults,
)
from kvstore.node.metadata.replica_state import BeginChange
from kvstore.node.metadata.state import (
    DEFAULT_KEYSPACE,
    AdmitLeader,
    AlterKeyspace,
    BeginHandOver,
    Change,
    ChangeHome,
    CreateKeyspace,
    DropKeyspace,
    ForgetLeader,
    FormCluster,
    Metadata,
    RaiseLevel,
    apply_change,
    decode_change,
    encode_change,
    is_being_founded,
    plan_alteration,
)
from kvstore.node.replicas.raft_group import RaftGroup
from kvstore.node.requests.cluster_requests import AccessRequest, AlterKeyspaceRequest
from kvstore.node.requests.messages import (
    AdminResult,
    AdmitRequest,
    ChangeHomeRequest,
    ChangeRequest,
    CreateKeyspaceRequest,
    DropKeyspaceRequest,
    Failure,
    ForgetRequest,
)
from kvstore.node.requests.open_requests import OpenRequests
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.snapshot_transfer import SnapshotStore, decode_part
from kvstore.placement.keyspace_table import NO_KEYSPACES, KeyspaceTable
from kvstore.placement.keyspaces import LIMITS_NEED_LEVEL, Keyspace, Partition, Settings
from kvstore.placement.nodes import NodeInfo
from kvstore.replication.raft.effects import Damaged, Effects, ProposalRequested, ReadRequested, Received
from kvstore.replication.raft.messages import Message, SnapshotChunk
from kvstore.replication.raft.replica import RaftReplica
from kvstore.storage.engine import DiskBatch, Engine, Reader
from kvstore.storage.group_metadata import GroupMetadata
from kvstore.storage.keys import FLOOR, META, VALUE, meta_key, table_range, value_prefix

_POSITION = Struct(">QQ")
_WAITS_FOR_COPY = "this node waits for a copy from another one. If the metadata is damaged on all, restore a backup"
_CONTRADICTED = (
    "the other nodes lack changes of keyspaces, users or members that this node has committed, because a node ran on "
    "an older disk. Each side may have writes that the other lacks, so copy the directories of all nodes. To continue "
    "without these changes, empty the directories of the nodes that end with this message; to continue with them, "
    "empty those of the others. Then start all nodes, and run kvstore cluster recover"
)
_HAS_NO_COPY = "no other node has a copy of the metadata: restore a backup of the data directory"


def _decode_table(_: type, keyspaces: Any) -> KeyspaceTable:
    return KeyspaceTable(msgspec.convert(keyspaces, list[Keyspace]))


_ENCODER = msgspec.msgpack.Encoder(enc_hook=list)
_STATES = msgspec.msgpack.Decoder(Metadata, dec_hook=_decode_table)
_KEYSPACES = msgspec.msgpack.Decoder(Keyspace)


def level_of_row(record: bytes) -> int:
    """Return the format level of a metadata row. Raises VersionSkew if this version does not read it, or Corruption."""
    return format_levels.unmark(verified_body(record, "metadata")[_POSITION.size :])[0]


def _with_nodes(keyspace: Keyspace, groups: Mapping[GroupId, tuple[NodeId, ...]]) -> Keyspace:
    """Return a keyspace whose partitions have the nodes of their shared groups. The row does not repeat them."""
    partitions = [
        Partition(each.group, groups.get(each.carrier, ()), each.carrier) if each.carrier else each
        for each in keyspace.partitions
    ]
    return replace(keyspace, partitions=tuple(partitions))


class MetadataState:
    """The state machine of group 0, with the same interface as a partition's. Raises Corruption or VersionSkew."""

    def __init__(self, engine: Engine, data: int) -> None:
        self.data = data
        self.now = Metadata()
        self.applied = LOG_START
        self._in_rows = NO_KEYSPACES
        """The keyspaces that have rows."""
        record = engine.get(meta_key(data))
        if record is not None:
            body = verified_body(record, "metadata")
            self.applied = LogPosition(*_POSITION.unpack_from(body))
            self.now = _STATES.decode(format_levels.unmark(body[_POSITION.size :])[1])
        if self.now.level > format_levels.FIRST_LEVEL:
            groups = {group.id: group.replicas for group in self.now.groups}
            rows = (verified_body(row, "metadata of a keyspace") for _, row in engine.scan(*table_range(VALUE, data)))
            self._in_rows = KeyspaceTable(_with_nodes(_KEYSPACES.decode(row), groups) for row in rows)
            self.now = replace(self.now, keyspaces=self._in_rows)
        self.flushed = self.applied
        self.on_disk = self._flushing = self.now
        """The metadata as of `flushed`, and of the flush in progress."""
        self._flushing_end: LogPosition | None = None
        self.has_slices = False
        """Whether a flush has begun whose only slice was not returned yet."""
        self._is_damaged = False

    def apply(self, entry: Entry) -> KvError | None:
        """Apply the next committed entry. Return the error if its change is invalid, on every node alike."""
        assert entry.index == self.applied.index + 1, f"entry {entry.index} after {self.applied}"
        self.applied = LogPosition(entry.term, entry.index)
        if has_commands(entry.payload):
            change = decode_change(entry.payload)
            try:
                self.now = apply_change(self.now, change)
            except KvError as error:
                return error
        return None

    dirty_rows = 1
    """Its flushes are never due because of their size."""

    @property
    def is_flushing(self) -> bool:
        return self._flushing_end is not None

    @property
    def needs_flush(self) -> bool:
        return (self.applied != self.flushed or self._is_damaged) and not self.is_flushing

    def rewrite(self) -> None:
        """Let the next flush write all rows, because one is damaged, even if nothing was applied."""
        self._is_damaged = True

    def begin_flush(self) -> None:
        assert not self.is_flushing, "one flush at a time"
        self._flushing_end = self.applied
        self.has_slices = True

    @property
    def flush_end(self) -> LogPosition:
        """The log position that the next slice records as applied."""
        return self.applied

    def flush_slice(self, batch: DiskBatch, rows_max: int) -> int:
        """Put all rows that have changed: the first slice is the last. Return their number."""
        assert self._flushing_end is not None, "no flush is in progress"
        self._flushing_end, self._flushing, self.has_slices = self.applied, self.now, False
        if self.now.level == format_levels.FIRST_LEVEL:
            rows, body = 0, _ENCODER.encode(self.now)
        else:
            rows = self._put_keyspaces(batch)
            body = format_levels.mark(self.now.level, _ENCODER.encode(replace(self.now, keyspaces=NO_KEYSPACES)))
        batch.put(meta_key(self.data), with_checksum(_POSITION.pack(*self.applied) + body))
        self._is_damaged = False
        return rows + 1

    def _put_keyspaces(self, batch: DiskBatch) -> int:
        if self._is_damaged:
            batch.delete_range(*table_range(VALUE, self.data))
            self._in_rows = NO_KEYSPACES
        changes, self._in_rows = self.now.keyspaces.changes_since(self._in_rows), self.now.keyspaces
        for before, after in changes:
            if after is not None:
                batch.put(self._key_of(after), with_checksum(_ENCODER.encode(_with_nodes(after, {}))))
            elif before is not None:
                batch.delete(self._key_of(before))
        return len(changes)

    def _key_of(self, keyspace: Keyspace) -> bytes:
        return value_prefix(self.data) + keyspace.id.to_bytes(4, "big")

    def end_slice(self) -> bool:
        assert self._flushing_end is not None, "no flush is in progress"
        self.flushed, self.on_disk, self._flushing_end = self._flushing_end, self._flushing, None
        return True


class MetadataGroup(RaftGroup):
    """The metadata group. It calls `on_change` with an index when later entries have changed the metadata."""

    def __init__(
        self,
        raft: RaftReplica,
        group_metadata: GroupMetadata,
        snapshots: SnapshotStore,
        limits: LogLimits,
        *,
        me: NodeId,
        engine: Engine,
        cluster: ClusterId,
        founders: tuple[NodeInfo, ...],
        rng: Random,
        partition_limits: LimitsConfig,
        on_change: Callable[[StepOutput, Index], None],
        now: Millis,
    ) -> None:
        """Raises Corruption if a row is damaged and there is no other node."""
        super().__init__(METADATA_GROUP, raft, group_metadata, snapshots, limits)
        self._me, self._engine, self._rng, self._partition_limits = me, engine, rng, partition_limits
        self._cluster, self._founders, self._on_change = cluster, founders, on_change
        self._state: MetadataState | None = None
        self._latest = Metadata()
        self._proposed: dict[Index, tuple[Term, int, Change, bytes]] = {}
        self.is_level_blocked = False
        """Whether something prevents that the level rises (`level_raise.py`)."""
        self.damage = ""
        """Why the state could not be opened; empty once a snapshot has replaced it."""
        try:
            self._open_state()
        except Corruption as error:
            if raft.is_only_voter:
                raise Corruption(f"{error}; {_HAS_NO_COPY}", **error.facts) from error
            self.damage = f"{error}; {_WAITS_FOR_COPY}"
            raft.step(now, Damaged(needs_whole_log=True))  # has no effects, since no leader is known yet
        self._notified = self._latest
        """The metadata at the last call of `on_change`, or as read from disk."""
        self._notified_up_to = Index(0) if self._state is None else self._state.applied.index

    @property
    def state(self) -> MetadataState | None:
        return self._state

    @property
    def metadata(self) -> Metadata:
        """The latest metadata; while a snapshot is being installed, the one before it."""
        return self._latest

    @property
    def is_flush_urgent(self) -> bool:
        """Whether the rows lack a change that a start needs before it has applied the log."""
        return self.has_unstored_access or self.has_unstored_founding or self._has_unstored_keyspaces

    @property
    def _has_unstored_keyspaces(self) -> bool:
        """Whether a keyspace was created or dropped since the last flush.

        A node that starts alone would acknowledge writes to a dropped multileader keyspace.
        """
        if self._state is None:
            return False
        old, new = self._state.on_disk, self._state.now
        return old.next_keyspace != new.next_keyspace or len(old.keyspaces) != len(new.keyspaces)

    @property
    def has_unstored_access(self) -> bool:
        """Whether the rows have older users and roles. The command waits for their flush."""
        return self._state is not None and self._state.on_disk.access is not self._state.now.access

    @property
    def has_unstored_founding(self) -> bool:
        """Whether the rows lack the timeline, the level or the first keyspace.

        The timeline tells two foundings apart. Without the other two, a restarted node would refuse valid requests.
        """
        if self._state is None:
            return False
        old, new = self._state.on_disk, self._state.now
        return old.timeline != new.timeline or old.level != new.level or old.next_keyspace == 1 < new.next_keyspace

    def read_epoch(self, out: StepOutput, handle: int) -> None:
        """Answer with the latest epoch. This is a linearizable read: a leader that was replaced does not answer."""
        self.step_replica(out, ReadRequested(handle))

    def _open_state(self) -> None:
        self._state = MetadataState(self._engine, self.group_metadata.data_id)
        if self._state.now.epoch >= self._latest.epoch:
            self._latest = self._state.now

    def _drop_state(self) -> None:
        self._state = None

    def _on_contradiction(self, out: StepOutput, lost: list[Entry] | None) -> None:
        """End the node if changes are lost: the cluster may give the numbers of its replicas to other keyspaces."""
        if lost is None or any(entry.payload for entry in lost):
            out.effects.failure = _CONTRADICTED

    def _open_snapshot(self, out: StepOutput) -> None:
        try:
            self._open_state()
        except Corruption as error:
            self.damage = f"{error}; {_WAITS_FOR_COPY}"
            self.step_replica(out, Damaged(needs_whole_log=True))
            return
        if self.damage:  # as at a start, the node opens its replicas by the metadata that is on its disk
            self.damage = ""
            self._notify_if_changed(out)
        self._apply_after_snapshot(out)
        self._notify_if_changed(out)

    def _notify_if_changed(self, out: StepOutput) -> None:
        """Notify the node if the metadata has changed."""
        if self._latest is not self._notified:
            self._notified = self._latest
            out.effects.ring_changed = True
            out.effects.level = self._latest.level
            self._on_change(out, self._notified_up_to)
            if self._latest.level >= GROUPS_LEVEL:
                self.announce_commit(out)
        if self._state is not None:
            self._notified_up_to = self._state.applied.index

    def receive(self, out: StepOutput, sender: NodeId, message: Message) -> None:
        self.step_replica(out, Received(sender, message))

    def _store_chunk(self, out: StepOutput, chunk: SnapshotChunk) -> None:
        """Store a chunk. The manifest gets the level of the metadata in it before the row is written."""
        levels = [level_of_row(value) for row, value in decode_part(chunk.data) if row[:1] == META]
        out.effects.level = max([out.effects.level, *levels])
        super()._store_chunk(out, chunk)

    # ── changes ──────────────────────────────────────────────────────────────────────────────────────────────────

    def change(self, out: StepOutput, handle: int, request: ChangeRequest) -> None:
        """Propose a requested change. The request is answered when it is applied."""
        try:
            self.check_idle()
            self.propose(out, handle, self._plan(request))
        except KvError as error:
            out.reply(handle, Failure.of(error))

    def check_idle(self) -> None:
        """Raise the reason why no change can be proposed now."""
        if not self.raft.is_leader:
            raise self._not_leader()
        if self._is_busy:
            raise Unavailable("another change of the cluster is in progress: try again")

    @property
    def can_propose(self) -> bool:
        return self.raft.is_leader and not self._is_busy

    @property
    def _is_busy(self) -> bool:
        """Whether a change is in progress. There is one at a time: its plan is made from the state that it will
        change.
        """
        return self._state is None or self._latest.epoch == 0 or self._state.applied != self.raft.last

    def _not_leader(self) -> KvError:
        leader = self.raft.leader
        if leader is None or leader == self._me:
            return NoLeader("the metadata group has no leader right now")
        return NotLeader(f"{leader} leads the metadata group", leader=leader)

    def _plan(self, request: ChangeRequest) -> Change:
        now = self._latest
        if isinstance(request, DropKeyspaceRequest):
            keyspace = now.ring().keyspace(request.name)
            if request.id not in (keyspace.id, None):
                message = f"keyspace {request.name!r} was created after this drop began; it was not dropped"
                raise UnknownKeyspace(message, keyspace=request.name)
            if request.revision not in (keyspace.revision, None):
                raise Unavailable(f"nothing was dropped: keyspace {request.name!r} was changed meanwhile; try again")
            return DropKeyspace(request.name)
        if isinstance(request, AlterKeyspaceRequest):
            return plan_alteration(now, AlterKeyspace(request.keyspace, request.revision, request.settings))
        if isinstance(request, AccessRequest):
            return plan_access(now, request.action)
        if isinstance(request, AdmitRequest):
            return AdmitLeader(request.keyspace, request.leader, request.before)
        if isinstance(request, ForgetRequest):
            return ForgetLeader(request.name)
        if isinstance(request, ChangeHomeRequest):
            return ChangeHome(request.keyspace, request.home)
        settings = with_defaults(request.settings, now.nodes)
        if (settings.ttl_ms or settings.quota_bytes) and now.level < GROUPS_LEVEL and request.home is None:
            raise NotYetAvailable(LIMITS_NEED_LEVEL)
        if request.home is None and now.keyspaces.get(settings.name) is None:
            check_partition_limits(settings, now, self._partition_limits)
        if now.level >= GROUPS_LEVEL and settings.mode == "leader" and request.home is None:
            return plan_in_groups(now, settings, if_absent=request.if_absent)
        return CreateKeyspace(settings, plan_own_replicas(now, settings), request.if_absent, request.home)

    @property
    def _has_settled_level(self) -> bool:
        """Whether the level will not rise soon. The default keyspace of a new cluster waits for this."""
        return self._latest.level >= format_levels.NEWEST_LEVEL or self.is_level_blocked

    def raise_level(self, out: StepOutput, level: int) -> None:
        """Propose a newer format level. Does nothing while another change is in progress."""
        if self.can_propose:
            self._propose(out, 0, RaiseLevel(level))

    def propose(self, out: StepOutput, handle: int, change: Change, result: bytes = b"") -> None:
        """Propose a change that was planned from the present metadata, and answer `handle` (0: none) with `result` when
        it is applied. Raises NotLeader, NoLeader or Unavailable.
        """
        self.check_idle()
        self._propose(out, handle, change, result)

    def _propose(self, out: StepOutput, handle: int, change: Change, result: bytes = b"") -> None:
        effects = self.step_replica(out, ProposalRequested((encode_change(change),)))
        if effects.accepted is not None:
            term, index = effects.accepted
            self._proposed[index] = (term, handle, change, result)
        elif handle:
            out.reply(handle, Failure.of(self._not_leader()))

    def _on_committed(self, out: StepOutput, entries: list[Entry]) -> None:
        for entry in entries:
            if self._state is None or entry.index <= self._state.applied.index:
                continue
            if entry.term != self._state.applied.term:
                out.effects.ring_changed = True  # the node may be ready now
            error = self._state.apply(entry)
            self._latest = self._state.now
            if self.dirty_since is None:
                self.dirty_since = out.now.monotonic
            term, handle, change, result = self._proposed.pop(entry.index, (Term(0), 0, None, b""))
            if handle and (error or term != entry.term):
                out.reply(handle, Failure.of(error or self._not_leader()))
            elif handle:
                has_epoch = isinstance(
                    change, BeginHandOver | BeginChange | AlterKeyspace | ChangeAccess | DropKeyspace
                )
                out.reply(handle, AdminResult(b"%d" % self._latest.epoch if has_epoch else result))
        self._notify_if_changed(out)

    has_collected_writes = has_proposed = False
    """Changes are proposed at once, and the writes of partitions do not wait for them."""

    def finish(self, out: StepOutput, *, may_propose: bool) -> bool:
        """At the end of a step: an up-to-date leader forms the cluster and creates the default keyspace. It
        also makes the nodes that are no voters learners.
        """
        raft, state = self.raft, self._state
        if not raft.is_leader or state is None or state.applied != raft.last or state.applied.term != raft.term:
            return False
        if self._latest.epoch == 0:
            timeline = TimelineId(self._rng.randrange(1, 1 << 32))
            self._propose(out, 0, FormCluster(self._cluster, timeline, self._founders))
        elif is_being_founded(self._latest) and self._has_settled_level:
            settings = with_defaults(Settings(DEFAULT_KEYSPACE, replicas=0), self._latest.nodes)
            self.change(out, 0, CreateKeyspaceRequest(settings, if_absent=True))
        elif self._latest.voters or raft.configurations.latest.payload:  # it may be the voter that was forced
            self.members.keep_learners(out, (node.id for node in self._latest.nodes if node.is_member))
        return False

    def on_damage(self, out: StepOutput, error: Corruption) -> None:
        """Handle a damaged row. The whole state is in memory: it is written again."""
        out.damaged.append((self.group, str(error)))
        if self._state is not None:
            self._state.rewrite()
            self.dirty_since = out.now.monotonic

    def _on_reads(self, out: StepOutput, effects: Effects) -> None:
        for handle, index in effects.reads_ready:
            is_applied = self._state is not None and self._state.applied.index >= index
            out.reply(handle, AdminResult(b"%d" % self._latest.epoch) if is_applied else Failure.of(self._not_leader()))
        for handle in effects.reads_failed:
            out.reply(handle, Failure.of(self._not_leader()))

    def _on_role_changed(self, out: StepOutput) -> None:
        if self.raft.is_leader:
            return
        lost = Failure.of(OutcomeUnknown("leadership of the metadata group moved while the change was in progress"))
        for _, handle, _, _ in self._proposed.values():
            if handle:
                out.reply(handle, lost)
        self._proposed.clear()


# ── requests that wait for a newer ring ───────────────────────────────────────────────────────────────────────────────


class EpochWaiters:
    """Open requests (`RingRequest`), each with the epoch that it waits for."""

    def __init__(self, open_requests: OpenRequests) -> None:
        self._open_requests = open_requests
        self.waiting: dict[int, int] = {}

    def add(self, handle: int, epoch: int) -> None:
        """Add a request. It is answered at the end of the step if the node has that epoch already."""
        self.waiting[handle] = epoch

    def answer_ready(self, out: StepOutput, known: int) -> None:
        """Answer the requests whose epoch has come, and drop those that were closed."""
        for handle, epoch in list(self.waiting.items()):
            if epoch <= known:
                out.reply(handle, AdminResult())
            if epoch <= known or not self._open_requests.is_open(handle):
                del self.waiting[handle]


# ── recovery floor ────────────────────────────────────────────────────────────────────────────────────────────────────


_INDEX = Struct(">Q")


def put_floor(batch: DiskBatch, floor: Index) -> None:
    batch.put(FLOOR, with_checksum(_INDEX.pack(floor)))


def load_floor(reader: Reader) -> Index | None:
    """Return the floor; None if this node never lost its disk. Raises Corruption."""
    record = reader.get(FLOOR)
    return None if record is None else Index(_INDEX.unpack(verified_body(record, "recovery floor"))[0])
