"""Tombstone garbage collection: removes deleted and expired values when no leader needs them any more.

Only keys where the last writer wins have tombstones. A tombstone must beat older writes that are still in transit. Each
of these was made by a leader that had not applied the delete. So when all leaders have confirmed that they have applied
it, and this leader has applied everything that they had applied by then, no such write can arrive any more, and the row
is removed (causal stability: Baquero, Almeida and Shoker 2014). Each leader decides this on its own; in the end none
has the row. While a leader is away for long, the tombstones of that time are kept, and `why-not-gc` names it.

An expired value also waits until no renewal (a change of its expiry) can be in transit (`vector_rounds.py`), and
becomes a tombstone if that takes long (`expired_values.py`). With siblings, deletes leave nothing to collect. If the
newest sibling expires, it stays as a tombstone while an older one lives, because a reader that takes the newest would
otherwise get the older value. CRDTs are deleted by `expired_crdts.py`.

Offline leaders, which are embedded databases that synchronize a keyspace (`log_shipping.py`), must confirm a delete,
too. `TombstoneCollector.tick` is the entry point.
"""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from kvstore.clocks.causality import Context, Sibling, Versions, covers, descends, joined, write_order
from kvstore.clocks.hybrid_clock import Timestamp, timestamp_at
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.expired_values import ExpiredValues
from kvstore.replication.multileader import expired_crdts
from kvstore.replication.multileader.conflict_policies import CRDT, build_versions, encode_record
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.vector_rounds import INTERVAL_MS_MIN, VectorRounds
from kvstore.replication.table_scans import SCAN_INTERVAL_MS, TOMBSTONES_MAX, Tombstones

if TYPE_CHECKING:
    from kvstore.replication.multileader.log_shipping import Link
    from kvstore.replication.multileader.replica import MultileaderReplica

KEYS_PER_TICK: Final = 1_000
RETRY_DELAY_MS: Final = 1_000
"""Delay before rows that could not be removed are checked again."""


class TombstoneCollector:
    """Finds and removes the tombstones and expired values of one leader."""

    def __init__(self, replica: "MultileaderReplica") -> None:
        holds_crdts = replica.settings.policy is CRDT
        gone_from = partial(expired_crdts.due_at if holds_crdts else _first_due, replica)
        self.tombstones = Tombstones(replica.table, replica.settings.collect_after_ms, gone_from)
        self.rounds = VectorRounds()
        self._awaits_round = False
        """Whether one of the waiting keys has an expired value."""
        self._expired_values = ExpiredValues(replica.table, replica.clock, replica.settings.collect_after_ms)
        self._unreported_timestamp: int = replica.clock.latest
        """A bound for tombstones that `collected_timestamp` misses: those of repaired rows, and of earlier releases."""
        self._waiting: list[bytes] = []
        """Keys that are due but not stable. They are tried again when all leaders have applied more."""
        self._next_at = Millis(0)
        self._stable: Context = {}
        """What all leaders have applied, and no older write is in transit to this one."""
        self._last_tried = (self._stable, self.rounds.confirmed_until)
        """What was stable and confirmed at the last attempt."""
        self._candidate: Context = {}
        self._candidate_requires: Context | None = None
        """When this leader has applied this, `_candidate` is stable."""
        self.collected_timestamp = 0
        """The largest timestamp that was collected here, or at the source of a state transfer (`kept_log.py`)."""

    @property
    def timestamp_min(self) -> int:
        """The smallest timestamp for a retry. An older one could win here, and lose where a tombstone is still kept."""
        return max(self.collected_timestamp, self._unreported_timestamp) + 1

    @property
    def none_before(self) -> Millis | None:
        """A wall-clock time before which no record can be collected; None if none is known."""
        return None if self._waiting else self.tombstones.none_before

    def on_collected(self, timestamp: int) -> None:
        """Record that the rows lack a tombstone or an expired value with this timestamp."""
        self.collected_timestamp = max(self.collected_timestamp, timestamp)

    def record(self, key: bytes, versions: Versions) -> None:
        """Record the present versions of a key."""
        self.tombstones.record(key, versions)
        self._expired_values.record(key, versions)

    def wake_at(self, now: Instant) -> Millis | None:
        """Return when to call `tick`."""
        collect_at = self._collect_at(now)
        reduce_at = self._expired_values.wake_at(now)
        if collect_at is None or reduce_at is None:
            return reduce_at if collect_at is None else collect_at
        return min(collect_at, reduce_at)

    def _collect_at(self, now: Instant) -> Millis | None:
        if self.tombstones.is_scanning:
            return max(self._next_at, now.monotonic)
        if self._is_due(now):
            return max(self._next_at, now.monotonic)
        waits = [Millis(now.monotonic + RETRY_DELAY_MS)] if self._waiting else []
        if self.tombstones.next_at is not None:
            waits.append(Millis(now.monotonic + max(0, self.tombstones.next_at - now.wall)))
        return max(self._next_at, min(waits)) if waits else None

    def _is_due(self, now: Instant) -> bool:
        due = self.tombstones.next_at
        return due is not None and due <= now.wall and len(self._waiting) < TOMBSTONES_MAX

    def tick(self, replica: "MultileaderReplica", now: Instant, out: Effects) -> None:
        """Check some more rows. Remove those that are stable, and the expired values of the others."""
        if replica.is_recovering:
            return
        if now.monotonic >= self._next_at:
            self._collect_some(replica, now, out)
        self._expired_values.follow(now, is_blocked=bool(self._waiting))
        for key, versions in self._expired_values.pop_reduced(now):
            replica.step_log.replace(replica, key, encode_record(versions))

    def _collect_some(self, replica: "MultileaderReplica", now: Instant, out: Effects) -> None:
        if not replica.clock.is_wall_checked:
            self._next_at = Millis(now.monotonic + RETRY_DELAY_MS)
            return

        self._next_at = Millis(now.monotonic + SCAN_INTERVAL_MS)
        self.tombstones.scan_some()
        if not self._waiting and not self._is_due(now):
            return

        # This comes before the next round begins, which makes the vectors of the peers outdated.
        self.rounds.update(replica, now)
        progress = (self.stable_vector(replica), self.rounds.confirmed_until)
        if replica.settings.policy is CRDT:
            self._delete_crdts(replica, now, out)
            return

        # Keys that could not be collected get another try only after some progress.
        if progress != self._last_tried:
            self._last_tried = progress
            self._awaits_round = False
            self.tombstones.retry_at(self._waiting, now.wall)
            self._waiting = []
        if self._is_due(now):
            due_keys = self.tombstones.pop_due(now.wall, KEYS_PER_TICK)
            self._waiting += [key for key in due_keys if not self._collect(replica, key, now.wall)]

        if self._awaits_round:
            self.rounds.request(replica, now, out)
        if self._waiting:
            self._next_at = Millis(now.monotonic + RETRY_DELAY_MS)
            for peer in replica.sources:
                link = replica.links[peer]
                # A source with an offline relation is a node of this offline leader's cluster, and sends the stable
                # vector with its own.
                if link.offline_relation is not None or link.knows_other_leaders(replica):
                    link.request_vector(replica, out)

    def _delete_crdts(self, replica: "MultileaderReplica", now: Instant, out: Effects) -> None:
        if not (replica.is_serving and replica.membership.is_settled) or replica.is_splitting or replica.has_kept_log:
            self._next_at = Millis(now.monotonic + RETRY_DELAY_MS)
            return

        until = min(self.rounds.confirmed_until, now.wall)
        expired_crdts.delete_some(replica, now, self.tombstones, until, self._stable)

        due = self.tombstones.next_at
        if due is not None and until < due <= now.wall:
            self.rounds.request(replica, now, out)
            self._next_at = Millis(now.monotonic + INTERVAL_MS_MIN)

    def _collect(self, replica: "MultileaderReplica", key: bytes, wall: Millis) -> bool:
        """Remove the deleted and expired values of a key that are stable. Return False if some are not stable yet."""
        try:
            replica.row_repair.check(replica, key)
            siblings = replica.table.known(key).siblings
        except Corruption:
            self.tombstones.retry_at([key], Millis(wall + RETRY_DELAY_MS))
            return True  # the key is in the queue again, and does not wait for the stable vector

        gone = [each for each in siblings if each.value is None or 0 < each.expires <= wall]
        final = [each for each in gone if not self._may_be_renewed(replica, each)]
        self._awaits_round |= len(final) < len(gone)

        stable = [each for each in final if covers(self._stable, each.dot)]
        left = [each for each in siblings if each not in stable]
        if stable and len(gone) < len(siblings) and (newest := max(siblings, key=write_order)) in stable:
            left.append(replace(newest, value=None))

        after = build_versions(left)
        if after.siblings != siblings:
            replica.step_log.replace(replica, key, encode_record(after))
            self.on_collected(max(each.timestamp for each in stable))
        if len(stable) < len(gone):
            return False
        self.tombstones.record(key, after)  # another value may expire later
        return True

    def _may_be_renewed(self, replica: "MultileaderReplica", gone: Sibling) -> bool:
        return bool(replica.links) and _due_at(replica, gone) > self.rounds.confirmed_until

    def stable_vector(self, replica: "MultileaderReplica") -> Context:
        """Return the vector of writes that no older write can follow any more."""
        # The log of an older disk may still bring writes that a tombstone must beat (`kept_log.py`).
        if replica.has_kept_log:
            return self._stable

        homes = [
            link
            for link in replica.links.values()
            if link.offline_relation is not None and link.offline_relation.is_home
        ]
        if homes:  # an offline leader does not know the other offline leaders; the cluster does
            for link in homes:
                # `link.stable` is the cluster's stable vector, and what this leader must have applied to rely on it.
                if link.stable is not None and descends(replica.vector, link.stable[1]):
                    self._stable = joined(self._stable, link.stable[0])
        elif replica.membership.is_settled and all(
            link.has_reliable_vector(replica)
            and not link.catching_up  # it may discard the value that has replaced its tombstone (`state_transfer.py`)
            for link in replica.links.values()
        ):
            self._update_stable(replica)
        return self._stable

    def on_copying_records(self, wall: Millis, latest: Timestamp) -> None:
        """Handle a step that may copy records of another leader, which has removed tombstones of its own."""
        self._unreported_timestamp = max(self._unreported_timestamp, latest, timestamp_at(wall) - 1)

    def require_new_vectors(self, replica: "MultileaderReplica") -> None:
        """Handle the end of a change of leaders: earlier vectors may lack the last writes of a dead leader."""
        self._candidate_requires = None
        self.rounds.forget_answers()
        for link in replica.links.values():
            link.has_sent_vector = False
            link.require_new_vector(replica)

    def on_writer_ended(self, replica: "MultileaderReplica", ended: "Link") -> None:
        """Handle that a leader was removed, or may have lost its disk.

        Writes that it announced may never arrive. Its other writes may have reached a peer after that peer sent its
        last vector, so new vectors are needed. The writes of an offline leader reach only the nodes.
        """
        self._candidate_requires = None
        self.rounds.forget_answers()
        for link in replica.links.values():
            if link is not ended and (link.offline_relation is None or ended.offline_relation is None):
                link.require_new_vector(replica)

    def _update_stable(self, replica: "MultileaderReplica") -> None:
        # The candidate is what all leaders had applied at one time. It is kept until it becomes stable, because under
        # load this leader might never have applied all of the latest vectors.
        if self._candidate_requires is not None and descends(replica.vector, self._candidate_requires):
            self._stable, self._candidate_requires = self._candidate, None
        if self._candidate_requires is None:
            vectors = [replica.vector, *(link.vector for link in replica.links.values())]
            actors = set.intersection(*map(set, vectors))
            self._candidate = {actor: min(vector[actor] for vector in vectors) for actor in actors}
            self._candidate_requires = {}
            for vector in vectors:
                self._candidate_requires = joined(self._candidate_requires, vector)
            if descends(replica.vector, self._candidate_requires):
                self._stable, self._candidate_requires = self._candidate, None

    def objections(self, replica: "MultileaderReplica", key: bytes) -> dict[NodeId, str]:
        """Return the leaders that prevent the removal of a deleted key's row, with the reasons. Raise Corruption."""
        dots = [each.dot for each in replica.table.known(key).siblings if each.value is None or each.expires]
        lacking = {
            link.peer: "has not applied it" if link.peer not in replica.down else "is away, and has not applied it"
            for link in replica.links.values()
            if not all(covers(link.vector, dot) for dot in dots)
        }
        if dots and not lacking:
            lacking = {
                peer: "is away, and may have a renewal, or older writes of a leader that has ended"
                for peer, link in replica.links.items()
                if link.is_vector_outdated and peer in replica.down and not replica.is_offline_leader
            }
        if dots and not lacking and not replica.membership.is_settled:
            return {replica.me: "waits until the replicas have changed, and none of them is dead"}
        return lacking or ({replica.me: "waits for older writes of other leaders, or until it is due"} if dots else {})


def _first_due(replica: "MultileaderReplica", versions: Versions) -> Millis | None:
    """Return the wall-clock time from which the first of these values can be removed; None if no value ever can."""
    siblings = _without_hiding_tombstone(versions.siblings)
    return min((_due_at(replica, each) for each in siblings if each.value is None or each.expires), default=None)


def _due_at(replica: "MultileaderReplica", gone: Sibling) -> Millis:
    """Return when a value has expired by the clocks of all leaders, so that none renews it; 0 for a deleted one."""
    margin_ms = replica.clock.ahead_ms_max if gone.expires and replica.links else 0
    return Millis(gone.expires + margin_ms)


def _without_hiding_tombstone(siblings: Sequence[Sibling]) -> Sequence[Sibling]:
    """Leave out the newest sibling if it is a tombstone that stays for the sake of an older value."""
    if len(siblings) <= 1 or all(each.value is None for each in siblings):
        return siblings
    newest = max(siblings, key=write_order)
    return [each for each in siblings if each is not newest or each.value is not None]
