"""The state of a leaderless replica: its records, the end of its log, and what it knows of the other replicas.

The parts of the protocol, such as `writes.py` and `reads.py`, work on this state. It knows none of them.

The replica writes as a new actor (its id in vector clocks) whenever it may have lost count of its writes
(`clocks/causality.py`).
"""

from collections.abc import Callable, Container
from random import Random

from kvstore.clocks.causality import (
    EMPTY_VERSIONS,
    Dot,
    Sibling,
    Versions,
    after_write,
    covers,
    expired_as_tombstones,
    merged,
)
from kvstore.clocks.encoding import decode, encode
from kvstore.clocks.hybrid_clock import HybridClock, Timestamp
from kvstore.clocks.vector_clocks import TRANSACTION_ACTOR, draw_node_actor
from kvstore.core.errors import Corruption, QuorumUnreachable
from kvstore.core.ids import NEVER, Index, Instant, Millis, NodeId
from kvstore.crdt import deltas
from kvstore.crdt.state import EMPTY_EXPIRES, merge_states
from kvstore.crdt.state import encode as encode_state
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.replication.attempts import remembered_timestamp
from kvstore.replication.crdt.causal_records import stored_expiry
from kvstore.replication.crdt.twins import Twins
from kvstore.replication.dropped_values import keep_newest
from kvstore.replication.expired_values import ExpiredValues
from kvstore.replication.leaderless.configuration import (
    Configuration,
    count_among,
    largest_quorum,
    other_replicas_needed,
    pending_quorum,
    quorum_of,
)
from kvstore.replication.leaderless.crdt_updates import without_returned
from kvstore.replication.leaderless.damaged_rows import RowRepair
from kvstore.replication.leaderless.earlier_updates import EarlierUpdates
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.gc_epochs import GcEpochs
from kvstore.replication.leaderless.hedging import Hedging
from kvstore.replication.leaderless.messages import Propose, Record
from kvstore.replication.leaderless.record_store import LOG_TERM, RecordTable, StepLog, merge_versions, new_writes_in
from kvstore.replication.leaderless.settings import LeaderlessSettings, Throttle
from kvstore.replication.leaderless.staleness import SiblingCounter
from kvstore.replication.quorum import majority
from kvstore.replication.replaced_nodes import check_quorum_without
from kvstore.replication.spare_replicas import IdleReplicas
from kvstore.replication.table_scans import Tombstones


class ReplicaState:
    """What the parts of one replica share. `LeaderlessReplica` explains the arguments."""

    def __init__(
        self,
        me: NodeId,
        configuration: Configuration,
        settings: LeaderlessSettings,
        table: RecordTable,
        last: Index,
        clock: HybridClock,
        actor: int,
        rng: Random,
        *,
        recovering: bool,
        fallback_nodes: tuple[NodeId, ...],
        slowness: Callable[[NodeId, Millis], float],
        hedging: Hedging,
        throttle: Throttle,
    ) -> None:
        self.me = me
        self.settings = settings
        self.table = table
        self.clock = clock
        self._slowness = slowness
        self.set_configuration(configuration, fallback_nodes)
        self.throttle = throttle
        self.hedging = hedging
        self.idle = IdleReplicas()
        self.sole_coordinator: NodeId | None = None
        """The sender of the last write, if this replica was idle then. It may keep later ones from some replicas."""

        self.last = LogPosition(LOG_TERM, last)
        self.persisted = last
        self.actor = actor
        self.counter = 0
        self.log_id = actor
        """Names the log in the positions of feeds and backups. Unlike the actor, it never outlasts the process."""

        self.down: set[NodeId] = set(configuration.dead)
        """Replicas and fallback nodes that are unreachable."""
        self.is_splitting = False
        """Whether tombstones are kept for a split. Replicas differ while some have removed one, and others not yet."""

        self.lacks_records = recovering
        self.copied_bytes = 0
        """Bytes that the latest catch-up has received since the start."""
        self.compared_source: tuple[NodeId, Index] | None = None
        """A new replica's source, and the log entry after which their comparison began (`catch_up.py`)."""
        self.rebuilds_operations = True
        """Whether a rebuild copies operations, too (`format_levels.REBUILT_OPERATIONS`)."""

        self._rng = rng
        self._number = rng.getrandbits(60)
        self.step_log = StepLog()
        self.earlier_updates = EarlierUpdates()
        self.twins = Twins()
        self.row_repair = RowRepair()
        self.sibling_counter = SiblingCounter()
        self.gc_epochs = GcEpochs(*table.gc_rounds, needs_floor=self.is_recovering)
        self.tombstones: Tombstones | None = None
        """The records that wait for their removal, if this replica is the collector (`tombstone_gc.py`)."""
        self.expired_values = ExpiredValues(table, clock, settings.collect_after_ms)

    # ── replicas and quorums ──────────────────────────────────────────────────────────────────────────────────────────

    def set_configuration(self, configuration: Configuration, fallback_nodes: tuple[NodeId, ...]) -> None:
        """Set the configuration and what follows from it. `reconfiguration.py` adapts the work in progress."""
        me = self.me
        assert me in configuration.nodes, f"{me} is not one of the replicas"

        self.configuration = configuration
        self.fallback_nodes = fallback_nodes
        self.replicas = configuration.replicas
        self.majority = majority(len(self.replicas))
        self.pending_replicas = configuration.pending_replicas
        self.is_changing = configuration.is_changing
        self.is_coordinator = configuration.is_current and me in self.replicas

        self.peers = tuple(node for node in self.replicas if node != me)
        """The other replicas that reads query."""
        self.written_peers = tuple(node for node in configuration.written if node != me)
        """The other replicas that get each write."""
        living = [node for node in configuration.nodes if node != me and node not in configuration.dead]
        self.senders = tuple(living) if configuration.is_current else ()
        """The other replicas whose messages are accepted, old and new."""

    @property
    def is_recovering(self) -> bool:
        """Whether the replica is new or has lost its disk, and lacks records. Meanwhile it counts for no read."""
        return self.lacks_records

    def others_needed(self, replicas: tuple[NodeId, ...]) -> int:
        """Return how many of these replicas together have every write that this one has acknowledged and lost."""
        living = sum(node in self.senders or node in self.configuration.away - {self.me} for node in replicas)
        needed = other_replicas_needed(len(replicas), quorum_of(self.settings.write_quorum, len(replicas)))
        return min(living, needed if self.me in replicas else needed + 1)

    @property
    def up(self) -> list[NodeId]:
        """The other replicas that are up."""
        return [peer for peer in self.peers if peer not in self.down]

    def available_peers(self, now: Instant, requested: Container[NodeId]) -> list[NodeId]:
        """Return the replicas that are up and were not asked, in order of preference: slow and distant ones last.

        A slow replica is not down: it is still asked if the others are not enough. Among equal ones, a read prefers
        the `sole_coordinator`, which sends its deferred stores before its response.
        """
        fresh = [peer for peer in self.peers if peer not in requested and peer not in self.down]
        if len(fresh) > 1:
            at = now.monotonic
            fresh.sort(
                key=lambda peer: (
                    self._slowness(peer, at),
                    self.hedging.sort_key(peer, at),
                    peer != self.sole_coordinator,
                )
            )
        return fresh

    def quorum(self, requested: int) -> int:
        """Return how many of the present replicas a request needs."""
        return quorum_of(requested, len(self.replicas))

    def check_reachable(self, needed: int, *, counts_self: bool = True, sloppy: bool = False) -> None:
        """Raise QuorumUnreachable if fewer than `needed` replicas are up. With `sloppy`, fallback nodes count, too."""
        if self.configuration.replaced and not sloppy:  # a sloppy quorum promises no overlap
            check_quorum_without(self.configuration.replaced, needed, largest_quorum(self.configuration))

        names = [*([self.me] if counts_self else []), *self.up]
        if sloppy:
            others = [node for node in self.fallback_nodes if node not in self.down]
            names += others[: len(self.peers) - len(self.up)]
        if len(names) < needed:
            raise QuorumUnreachable(needed=needed, got=len(names), replicas=" ".join(names))

    def check_writable(self, needed: int, *, sloppy: bool) -> None:
        """Raise QuorumUnreachable if too few replicas are up for a write. A replica change may need two quorums."""
        self.check_reachable(self.quorum(needed), sloppy=sloppy)
        if not self.pending_replicas:
            return
        up = [node for node in self.pending_replicas if node not in self.down]
        spare = len(self.fallback_nodes) - count_among(self.down, self.fallback_nodes) if sloppy else 0
        needed = pending_quorum(self.configuration, needed)
        if len(up) + spare < needed:
            why = f"the partition is moving, so a write also needs {needed} of {' '.join(self.pending_replicas)}"
            raise QuorumUnreachable(f"{why}; nothing was written", needed=needed, got=len(up), replicas=" ".join(up))

    def next_number(self) -> int:
        """Return a request id that is unique in this incarnation, and unlikely to repeat one of an earlier one."""
        self._number += 1
        return self._number

    def on_old_records(self, sender: NodeId, least: int, out: Effects) -> None:
        """Handle records that may be older than a removed tombstone: ask their sender to skip to round `least`."""
        if sender in self.written_peers and not self.gc_epochs.needs_floor:
            # A proposal without keys only makes its receiver skip to that round, which raises the GC epoch of its
            # records.
            out.send.append((sender, Propose(0, least, [], [])))

    # ── log ───────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def log_index(self) -> Index:
        """The index of the log entry that contains all changes so far, including those of the present step."""
        return Index(self.last.index + bool(self.step_log or self.gc_epochs.changed))

    def end_step(self, out: Effects) -> None:
        """Append everything that this step changed as one log entry."""
        if self.step_log or self.gc_epochs.changed:
            index = Index(self.last.index + 1)
            self.last = LogPosition(LOG_TERM, index)
            gc_rounds = None
            if self.gc_epochs.changed:
                self.table.gc_rounds = gc_rounds = self.gc_epochs.on_logged(index)
            out.append.append(Entry(LOG_TERM, index, self.step_log.pop_payload(self.table, gc_rounds)))

        self.step_log.end_step(self.last.index, self.persisted, out)

    # ── records ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def remember(self, sibling: Sibling, after: Versions) -> None:
        """Remember the operation of a write. It is logged separately unless the write is among the logged siblings."""
        self.table.remember(sibling.client, sibling.sequence, sibling.timestamp)
        if sibling.fingerprint:
            self.table.remember_fingerprint(sibling)
        if sibling not in after.siblings:
            self.step_log.log_operation(sibling)

    def merge(self, records: list[Record]) -> None:
        """Merge records of another replica.

        Raise Corruption if a record, or a row of this replica, is damaged.
        """
        record_of = self.table.record
        arrived = [(key, record, decode(record), record_of(key)) for key, record in records]
        latest: dict[bytes, bytes] = {}
        for key, record, versions, before in arrived:
            ours = latest.get(key, before)
            if ours == record:
                continue
            known = decode(ours) if ours else EMPTY_VERSIONS
            new_writes = new_writes_in(versions, known)
            both = self.merge_versions(key, known, versions, new_writes)
            if both is not versions:
                record = encode(both)
                if record == ours:
                    continue
            self.store(key, record, both, new_writes)
            latest[key] = record
            if _has_only_freed_values(known, both):
                self.step_log.log_freed()
            else:
                self.step_log.log([(key, record)])

    def merge_each(self, records: list[Record]) -> None:
        """Merge records one by one. Where a row of this replica is damaged, request the key from all other replicas."""
        for record in records:
            try:
                if self.table.record(record[0]) != record[1]:  # a rebuild gets most records from two sources
                    self.merge([record])
            except Corruption:
                self.on_damage(record[0])

    def log_past_writes(self, records: list[Record]) -> None:
        """Log earlier records, and then the present ones, which count for a replay and end a watch's events.

        A key without a record is left out. All replicas had its tombstone, and a replay would bring it back.
        """
        present = {key: self.table.record(key) for key, _ in records}
        self.step_log.log([(key, record) for key, record in records if present[key] and record != present[key]])
        self.step_log.log([(key, record) for key, record in present.items() if record])

    def merge_versions(self, key: bytes, known: Versions, theirs: Versions, new_writes: list[Sibling]) -> Versions:
        """Merge `theirs` into `known`; return `theirs` itself if `known` adds nothing to it.

        `new_writes` are the writes in `theirs` that are new to this replica.
        """
        if self.settings.lww:  # A retry that got another dot competes by its timestamp, like any other write.
            return keep_newest(key, merged(theirs, known), self.step_log.lost)
        # The operations of a damaged row are remembered, but the writes that replaced them may not have been seen.
        if self.row_repair.was_damaged(key):
            return merged(theirs, known)
        if self.settings.merges:
            return self._with_correction(key, known, merged(theirs, known), new_writes)
        return merge_versions(self.table, known, theirs, new_writes)

    def _with_correction(self, key: bytes, known: Versions, both: Versions, new_writes: list[Sibling]) -> Versions:
        """Add a sibling to a merged CRDT if second attempts among the new writes bring back removed content.

        It replaces no other sibling, so nothing else is lost if this replica does not store the result.
        """
        twins = [each for each in new_writes if remembered_timestamp(self.table, each) not in (None, each.timestamp)]
        if not (twins and known.context) or self.is_recovering or self.is_splitting:
            return both

        dots = {each.dot for each in twins}
        whole, before = merge_states(both), merge_states(known).fields
        added = deltas.filtered(whole.fields, dots.__contains__)
        self.twins.note(key, dots, added, before)

        dot = Dot(self.actor, self.counter + 1)
        left = None if covers(both.context, dot) else without_returned(whole, added, before, dot)
        if left is None:
            return both

        self.counter = dot.counter
        self.clock.observe(Timestamp(max(each.timestamp for each in both.siblings)))
        expires = EMPTY_EXPIRES if left.is_empty else stored_expiry(left)
        return after_write(
            both, Sibling(*dot, self.clock.reserve(Millis(0), 1), encode_state(left), expires=expires), {}
        )

    def store(self, key: bytes, record: bytes, versions: Versions, new_writes: list[Sibling]) -> None:
        """Store the merged record of a key and remember its new writes (`new_writes`). The caller logs the record."""
        self.table.put(key, record)
        if self.tombstones is not None:
            self.tombstones.record(key, versions)
        self.expired_values.record(key, versions)
        if len(versions.siblings) > 1:
            self.sibling_counter.observe(key, versions.sibling_count)
        if TRANSACTION_ACTOR in versions.context:  # its writes have no operation, whose timestamp the table would keep
            self.clock.observe(Timestamp(max((each.timestamp for each in versions.siblings), default=0)))
        for sibling in new_writes:
            self.remember(sibling, versions)

    def remove_tombstone(self, key: bytes) -> None:
        """Remove a tombstone after all replicas have agreed.

        The clock stays ahead of the timestamps that the tombstone replaced: with last writer wins, another replica may
        still have those values.
        """
        self.clock.observe(Timestamp(max((each.timestamp for each in self.table.known(key).siblings), default=0)))
        self.table.remove(key)
        self.step_log.remove(key)

    def known_or_unknown(self, key: bytes) -> Versions:
        """Return the versions of a key; EMPTY_VERSIONS if the row is damaged, which also starts its repair."""
        try:
            return self.table.known(key)
        except Corruption:
            self.on_damage(key)
            return EMPTY_VERSIONS

    def on_damage(self, key: bytes) -> None:
        """Start the repair of a damaged row. The key cannot be read here until the other replicas have answered.

        The row may have held writes of this replica whose counters are now lost. So it continues as a new actor.
        """
        if self.row_repair.add(key):
            self.write_as_another()
            self.log_id = self.actor

    def write_as_another(self) -> None:
        """Give further writes the dots of a new actor."""
        self.actor = draw_node_actor(self._rng, self.me)
        self.counter = 0

    # ── expired values ────────────────────────────────────────────────────────────────────────────────────────────────

    def follow_expired_values(self, now: Instant) -> None:
        """Start or stop freeing expired values, which is needed while their records cannot be removed."""
        # With `has_intents`, the keyspace has transactions, and these delay the removal (`tombstone_gc.py`).
        is_delayed = bool(self.down) or self.settings.has_intents
        # An empty CRDT counts as expired, but its value is needed. A split needs replicas that are equal.
        is_blocked = is_delayed and not self.settings.merges and not self.is_splitting
        self.expired_values.follow(now, is_blocked=is_blocked)

    def reduce_expired_values(self, now: Instant) -> None:
        """Free the bytes of expired values whose records cannot be removed yet (`replication/expired_values.py`)."""
        self.follow_expired_values(now)
        for key, versions in self.expired_values.pop_reduced(now):
            record = encode(versions)
            self.table.put(key, record)
            self.step_log.log_freed()


def _has_only_freed_values(before: Versions, after: Versions) -> bool:
    """Return whether a merge has only removed expired values, or put tombstones in their place."""
    if before.context != after.context:
        return False  # the usual case
    old, new = (set(expired_as_tombstones(each, NEVER).siblings) for each in (before, after))
    return new <= old and all(each.expires for each in old - new)
