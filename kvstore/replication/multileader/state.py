"""The state of a leader: its records, its log, its version vector, and its links to the other leaders.

The parts of the protocol, such as `writes.py` and `inbox.py`, work on this state. It knows none of them. It changes
through `record_changes.py` for records, `step_log.py` for the log, `row_repair.py`, and the links of `log_shipping.py`.
Only its own methods advance the vector and the counter.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvstore.clocks.causality import Context, Versions, joined
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.hybrid_clock import HybridClock
from kvstore.clocks.short_vectors import NO_COMMON_WRITES
from kvstore.core.errors import Corruption, NotReady, QuorumUnreachable
from kvstore.core.ids import Index, Instant, Millis, NodeId
from kvstore.partitioning.keyspaces import ALL_TO_ALL
from kvstore.replication.crdt.twins import Twins
from kvstore.replication.multileader.actors import draw_actor
from kvstore.replication.multileader.change_sets import Change, ChangeSet, RecordTable
from kvstore.replication.multileader.corrections import Corrections
from kvstore.replication.multileader.deferred_change_sets import DeferredChangeSets, WriteLoad
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.garbage import Garbage
from kvstore.replication.multileader.local_reads import LocalReads
from kvstore.replication.multileader.log import FormerActor, Log
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.membership import Membership
from kvstore.replication.multileader.messages import UNANNOUNCED_WRITES, Applied
from kvstore.replication.multileader.row_repair import RowRepair
from kvstore.replication.multileader.settings import MultileaderSettings
from kvstore.replication.multileader.step_log import StepLog
from kvstore.replication.replaced_nodes import check_quorum_without
from kvstore.replication.spare_replicas import IdleReplicas, SpareReplicas


class ReplicaState:
    """What the parts of one leader share."""

    def __init__(
        self,
        me: NodeId,
        membership: Membership,
        settings: MultileaderSettings,
        table: RecordTable,
        log: Log,
        clock: HybridClock,
        rng: Random,
        write_load: WriteLoad,
        due_at: Callable[["ReplicaState", Versions], Millis | None],
    ) -> None:
        """`due_at` returns the time from which a part of a record can be collected."""
        self.me = me
        self.membership = membership
        self.settings = settings
        self.table = table
        self.clock = clock
        self.log = log
        self.persisted = log.last

        self.links = {node: Link(node) for node in membership.living if node != me}
        self.down: set[NodeId] = set()
        self.offline_digest = 0
        """A hash of the names of the offline leaders; 0: there are none."""

        self.actor = log.step.actor
        self.proof = log.step.proof
        self.vector: Context = log.step.vector
        """The version vector of the applied writes. Never changed in place."""
        self.merged_vector: Context = {}
        """What the records from state transfers depend on, until all of it is applied. Never changed in place."""
        self.vector_at_step = self.vector
        """What it had applied when the present membership began, or at the start."""
        self.counter = self.vector.get(self.actor, 0)
        """Number of this leader's latest write, including this step."""
        self.common_writes = NO_COMMON_WRITES
        """What short vectors may omit (`clocks/short_vectors.py`). The node sets it once all nodes can read them."""

        self.deferred_change_sets = DeferredChangeSets(settings.defer_ms, write_load)
        self.spares = SpareReplicas(settings.defer_ms)
        self.idle = IdleReplicas()
        self.requested_with: Context | None = None
        """This leader's vector when it last asked for the deferred change sets of the others."""
        self.reads = LocalReads()
        self.row_repair = RowRepair()

        self.is_recovering = False
        """Whether the state is not causally consistent, so that no client is served."""
        self.is_refused = False
        """Whether this is an offline leader that was refused or has diverged, and so can complete no transfer."""
        self.is_splitting = False
        """Whether the partition is being split, so that this leader makes no writes of its own accord."""
        self.is_actor_unconfirmed = False
        """Whether other leaders may have later writes of this actor, which this leader's disk has lost."""
        self.has_kept_log = False
        """Whether the log of an older disk is still to be applied. Its writes may be older than any tombstone."""
        self.fetched_bytes = 0
        """Bytes of the records that state transfers have brought since the start."""

        self._rng = rng
        self.step_log = StepLog()
        self.corrections = Corrections()
        self.twins = Twins()
        self.garbage = Garbage(table, clock, settings.collect_after_ms, partial(due_at, self))
        self.newly_damaged: list[bytes] = []
        """The rows that the present step has found damaged."""
        self._number = 0

    def start(self, *, is_new_actor: bool) -> None:
        """Choose the actor and the first request id. The links must be complete."""
        if self.is_offline_leader:
            self.log.load_former_actors()
        if is_new_actor or not self.actor:
            self.write_as_another()
        self._number = self._rng.getrandbits(60)

    def __str__(self) -> str:
        vector = " ".join(f"{actor:x}:{count}" for actor, count in sorted(self.vector.items()))
        lags = " ".join(f"{link.peer}-{link.lag(self)}" for link in self.links.values())
        return f"log={self.log.last} applied [{vector}] others [{lags}]{' recovering' * self.is_recovering}"

    # ── role ──────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def is_serving(self) -> bool:
        """Whether the present ring names this leader for clients."""
        return self.me in self.membership.serving and self.membership.is_current

    @property
    def is_arriving(self) -> bool:
        return self.me in self.membership.arriving

    @property
    def is_closed(self) -> bool:
        """Whether this leader leaves and applies nothing any more. One that is recovering completes that first."""
        return self.me in self.membership.closed and not self.is_recovering

    @property
    def is_offline_leader(self) -> bool:
        return any(link.is_home for link in self.links.values())

    @property
    def is_partial(self) -> bool:
        """Whether this is an offline leader that has only the keys with a prefix."""
        return any(not link.can_forward for link in self.links.values())

    def check_serving(self) -> None:
        """Raise NotReady if this leader serves no clients."""
        if self.is_recovering and self.is_offline_leader and not self.sources:
            raise NotReady(
                "the database has a part of the cluster's state; nothing was done: connect it, and call sync"
            )
        if self.is_recovering:
            raise NotReady(f"{self.me} is catching up with the other leaders of this partition; nothing was done")
        if not self.is_serving:
            raise NotReady(f"{self.me} does not serve this partition yet, or any more; nothing was done")

    # ── other leaders ─────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def peers(self) -> list[Link]:
        """The other serving replicas, which writes may wait for."""
        return [link for peer, link in self.links.items() if peer in self.membership.serving]

    @property
    def up(self) -> list[NodeId]:
        """The other serving replicas that are up."""
        return [peer for peer in self.links if peer in self.membership.serving and peer not in self.down]

    @property
    def sources(self) -> list[NodeId]:
        """Leaders that are up and from which other leaders' writes may be fetched, too."""
        return [peer for peer, link in self.links.items() if link.is_source and peer not in self.down]

    def check_reachable(self, needed: int) -> None:
        """Raise QuorumUnreachable if fewer than `needed` leaders are up."""
        if needed == 1 and self.membership.step is None:
            return

        # Every read is answered by one leader, so only a write to all of them promises that it is found.
        if self.membership.replaced and needed > 1:
            leaders = len(self.membership.serving)
            check_quorum_without(self.membership.replaced, min(needed, leaders), leaders - 1)

        nodes, needed = self.membership.quorum(needed)
        names = [self.me, *(peer for peer in self.links if peer in nodes and peer not in self.down)]
        if len(names) < needed:
            raise QuorumUnreachable(needed=needed, got=len(names), replicas=" ".join(names))

    def applied(
        self, number: int = 0, *, wants_reply: bool = False, is_short: bool = False, is_idle: bool = False
    ) -> Applied:
        """Return a message with this leader's vector. It must be sent after fsync, never at once."""
        vector = encode_context(self.common_writes.with_checksum(self.vector) if is_short else self.vector)
        digest = UNANNOUNCED_WRITES if self.has_kept_log else self.offline_digest
        progress = self.step_log.applied_bytes + self.fetched_bytes
        return Applied(
            number,
            vector,
            wants_reply,
            self.is_recovering,
            self.actor,
            offline_digest=digest,
            progress=progress,
            is_idle=is_idle,
        )

    def may_defer(self, now: Instant) -> bool:
        """Return whether replication may wait a few milliseconds for further writes (`deferred_change_sets.py`).

        It may not in a ring or a star: there a leader forwards the writes of others, and cannot know whether their
        clients wait.
        """
        is_direct = self.settings.topology == ALL_TO_ALL and self.membership.step is None
        return is_direct and self.deferred_change_sets.is_busy(now)

    def request_deferred_change_sets(self, out: Effects) -> None:
        """Ask the other leaders for what they defer, unless nothing was applied here since they were last asked."""
        if self.settings.defer_ms and self.vector != self.requested_with:
            self.requested_with = self.vector
            for peer in self.up:
                self.links[peer].request_vector(self, out)

    def next_number(self) -> int:
        """Return a request id that is unique in this incarnation, and unlikely to repeat one of an earlier one."""
        self._number += 1
        return self._number

    # ── actor, log and vector ─────────────────────────────────────────────────────────────────────────────────────────

    @property
    def own_writes(self) -> Context:
        """The writes that this leader must send: those of its actor and, for an offline leader, of its former ones."""
        return {actor: former.last for actor, former in self.log.former_actors.items()} | {self.actor: self.counter}

    def own_actors_for(self, has: Context) -> set[int]:
        """Return the present actor, and the former ones with own writes that are not in the vector `has`."""
        return {self.actor, *(actor for actor, (last, _) in self.log.former_actors.items() if has.get(actor, 0) < last)}

    def detect_old_disk(self, vector: Context) -> None:
        """Switch to a new actor if another leader knows later writes of the present one.

        Then this leader's disk is an older copy, and it must not use the numbers of those writes again. It gets the
        writes from the other leaders like those of any actor.
        """
        if vector.get(self.actor, 0) > self.counter:
            self.write_as_another()

    def write_as_another(self) -> None:
        """Give further writes the dots of a new actor."""
        if self.counter and self.is_offline_leader:
            self.log.former_actors[self.actor] = FormerActor(self.counter, self.proof)
        self.actor, self.proof = draw_actor(self._rng, self.me, with_proof=self.is_partial)
        self.counter = 0
        self.step_log.on_new_actor()

    @property
    def log_id(self) -> int:
        """Names the log in the positions of feeds."""
        return self.actor

    @property
    def log_index(self) -> Index:
        """The index of the log entry that contains all changes so far, including those of the present step."""
        return Index(self.log.last + bool(self.step_log))

    def add_own_writes(self, changes: list[Change]) -> None:
        """Count and log the next writes of this leader. The vector lacks them until the end of the step."""
        self.counter = changes[-1].sibling.counter
        self.step_log.add_own_writes(changes)

    def advance_to_own_writes(self) -> None:
        """Add this leader's writes to the vector, because their change set is complete."""
        self.vector = {**self.vector, self.actor: self.counter}

    def add_change_set(self, change_set: ChangeSet, data: bytes, changed_keys: list[bytes]) -> None:
        """Add another leader's change set to the vector and the log, because the table has its writes now."""
        self.vector = {**self.vector, change_set.origin: change_set.last}
        if self.row_repair.unserved:
            self.row_repair.on_changed([change.key for change in change_set.changes], self.vector)
        self.step_log.add_change_set(change_set, data, changed_keys)

    def advance_vector(self, base: Context) -> None:
        """Add `base` to the vector: the records that were merged contain all these writes."""
        self.vector = joined(self.vector, base)
        self.row_repair.on_jump(self.vector)

    # ── damaged rows ──────────────────────────────────────────────────────────────────────────────────────────────────

    def on_damage(self, key: bytes) -> None:
        """Start the repair of a damaged row with the record of another leader."""
        if self.row_repair.add(key, joined(self.vector, {self.actor: self.counter})):
            self.newly_damaged.append(key)

    def pop_newly_damaged(self) -> list[bytes]:
        keys = self.newly_damaged
        self.newly_damaged = []
        return keys

    def on_missing(self, key: bytes) -> None:
        """Start the repair of a key whose row was damaged at the source of a state transfer."""
        self.on_damage(key)
        self.row_repair.missing_keys.add(key)

    def record_for_client(self, key: bytes) -> bytes:
        """Return the record of a key for a client. Start its repair and raise Corruption if the row is damaged."""
        self.row_repair.check(self, key)
        try:
            return self.table.record(key)
        except Corruption:
            self.on_damage(key)
            raise
