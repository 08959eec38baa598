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

Offline leaders (`offline_leaders.py`) must confirm a delete, too. `TombstoneCollector.tick` is the entry point.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from kvstore.clocks.causality import Context, Sibling, Versions, covers, descends, joined, write_order
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.multileader import expired_crdts
from kvstore.replication.multileader.conflict_policies import CRDT, build_versions, encode_record
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.garbage import Garbage
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.record_changes import replace_record
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.multileader.vector_rounds import INTERVAL_MS_MIN, VectorRounds
from kvstore.replication.table_scans import SCAN_INTERVAL_MS, TOMBSTONES_MAX

KEYS_PER_TICK: Final = 1_000
RETRY_DELAY_MS: Final = 1_000
"""Delay before rows that could not be removed are checked again."""


class TombstoneCollector:
    """Finds and removes the tombstones and expired values of one leader."""

    def __init__(self, garbage: Garbage) -> None:
        self._garbage = garbage
        self.tombstones = garbage.tombstones
        self.rounds = VectorRounds()
        self._awaits_round = False
        """Whether one of the waiting keys has an expired value."""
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

    @property
    def none_before(self) -> Millis | None:
        """A wall-clock time before which no record can be collected; None if none is known."""
        return None if self._waiting else self.tombstones.none_before

    def wake_at(self, now: Instant) -> Millis | None:
        """Return when to call `tick`."""
        collect_at = self._collect_at(now)
        reduce_at = self._garbage.expired_values.wake_at(now)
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

    def tick(self, state: ReplicaState, now: Instant, out: Effects) -> None:
        """Check some more rows. Remove those that are stable, and the expired values of the others."""
        if state.is_recovering:
            return
        if now.monotonic >= self._next_at:
            self._collect_some(state, now, out)
        self._garbage.expired_values.follow(now, is_blocked=bool(self._waiting))
        for key, versions in self._garbage.expired_values.pop_reduced(now):
            replace_record(state, key, encode_record(versions))

    def _collect_some(self, state: ReplicaState, now: Instant, out: Effects) -> None:
        if not state.clock.is_wall_checked:
            self._next_at = Millis(now.monotonic + RETRY_DELAY_MS)
            return

        self._next_at = Millis(now.monotonic + SCAN_INTERVAL_MS)
        self.tombstones.scan_some()
        if not self._waiting and not self._is_due(now):
            return

        # This comes before the next round begins, which makes the vectors of the peers outdated.
        self.rounds.update(state, now)
        progress = (self.stable_vector(state), self.rounds.confirmed_until)
        if state.settings.policy is CRDT:
            self._delete_crdts(state, now, out)
            return

        # Keys that could not be collected get another try only after some progress.
        if progress != self._last_tried:
            self._last_tried = progress
            self._awaits_round = False
            self.tombstones.retry_at(self._waiting, now.wall)
            self._waiting = []
        if self._is_due(now):
            due_keys = self.tombstones.pop_due(now.wall, KEYS_PER_TICK)
            self._waiting += [key for key in due_keys if not self._collect(state, key, now.wall)]

        if self._awaits_round:
            self.rounds.request(state, now, out)
        if self._waiting:
            self._next_at = Millis(now.monotonic + RETRY_DELAY_MS)
            for peer in state.sources:
                link = state.links[peer]
                # A node of the home cluster sends the stable vector with its own.
                if link.is_home or link.knows_other_leaders(state):
                    link.request_vector(state, out)

    def _delete_crdts(self, state: ReplicaState, now: Instant, out: Effects) -> None:
        if not (state.is_serving and state.membership.is_settled) or state.is_splitting or state.has_kept_log:
            self._next_at = Millis(now.monotonic + RETRY_DELAY_MS)
            return

        until = min(self.rounds.confirmed_until, now.wall)
        expired_crdts.delete_some(state, now, self.tombstones, until, self._stable)

        due = self.tombstones.next_at
        if due is not None and until < due <= now.wall:
            self.rounds.request(state, now, out)
            self._next_at = Millis(now.monotonic + INTERVAL_MS_MIN)

    def _collect(self, state: ReplicaState, key: bytes, wall: Millis) -> bool:
        """Remove the deleted and expired values of a key that are stable. Return False if some are not stable yet."""
        try:
            state.row_repair.check(state, key)
            siblings = state.table.known(key).siblings
        except Corruption:
            self.tombstones.retry_at([key], Millis(wall + RETRY_DELAY_MS))
            return True  # the key is in the queue again, and does not wait for the stable vector

        gone = [each for each in siblings if each.value is None or each.has_expired(wall)]
        final = [each for each in gone if not self._may_be_renewed(state, each)]
        self._awaits_round |= len(final) < len(gone)

        stable = [each for each in final if covers(self._stable, each.dot)]
        # The values that an overwrite hides have all arrived once it is stable, and would appear again without it.
        left = [each for each in siblings if each not in stable and not any(mark.overwrites(each) for mark in stable)]
        if stable and any(each not in gone for each in left) and (newest := max(siblings, key=write_order)) in stable:
            left.append(replace(newest, value=None))

        after = build_versions(left)
        if after.siblings != siblings:
            replace_record(state, key, encode_record(after))
            self._garbage.on_collected(max(each.timestamp for each in stable))
        if len(stable) < len(gone):
            return False
        self.tombstones.record(key, after)  # another value may expire later
        return True

    def _may_be_renewed(self, state: ReplicaState, gone: Sibling) -> bool:
        return bool(state.links) and _due_at(state, gone) > self.rounds.confirmed_until

    def stable_vector(self, state: ReplicaState) -> Context:
        """Return the vector of writes that no older write can follow any more."""
        # The log of an older disk may still bring writes that a tombstone must beat (`kept_log.py`).
        if state.has_kept_log:
            return self._stable

        homes = [link for link in state.links.values() if link.is_home]
        if homes:  # an offline leader does not know the other offline leaders; the cluster does
            for link in homes:
                # `link.stable` is the cluster's stable vector, and what this leader must have applied to rely on it.
                if link.stable is not None and descends(state.vector, link.stable[1]):
                    self._stable = joined(self._stable, link.stable[0])
        elif state.membership.is_settled and all(
            link.has_reliable_vector(state)
            and not link.catching_up  # it may discard the value that has replaced its tombstone (`state_transfer.py`)
            for link in state.links.values()
        ):
            self._update_stable(state)
        return self._stable

    def require_new_vectors(self, state: ReplicaState) -> None:
        """Handle the end of a change of leaders: earlier vectors may lack the last writes of a dead leader."""
        self._candidate_requires = None
        self.rounds.forget_answers()
        for link in state.links.values():
            link.has_sent_vector = False
            link.require_new_vector(state)

    def on_writer_ended(self, state: ReplicaState, ended: Link) -> None:
        """Handle that a leader was removed, or may have lost its disk.

        Writes that it announced may never arrive. Its other writes may have reached a peer after that peer sent its
        last vector, so new vectors are needed. The writes of an offline leader reach only the nodes.
        """
        self._candidate_requires = None
        self.rounds.forget_answers()
        for link in state.links.values():
            if link is not ended and (link.is_replica or ended.is_replica):
                link.require_new_vector(state)

    def _update_stable(self, state: ReplicaState) -> None:
        # The candidate is what all leaders had applied at one time. It is kept until it becomes stable, because under
        # load this leader might never have applied all of the latest vectors.
        if self._candidate_requires is not None and descends(state.vector, self._candidate_requires):
            self._stable, self._candidate_requires = self._candidate, None
        if self._candidate_requires is None:
            vectors = [state.vector, *(link.vector for link in state.links.values())]
            actors = set.intersection(*map(set, vectors))
            self._candidate = {actor: min(vector[actor] for vector in vectors) for actor in actors}
            self._candidate_requires = {}
            for vector in vectors:
                self._candidate_requires = joined(self._candidate_requires, vector)
            if descends(state.vector, self._candidate_requires):
                self._stable, self._candidate_requires = self._candidate, None

    def objections(self, state: ReplicaState, key: bytes) -> dict[NodeId, str]:
        """Return the leaders that prevent the removal of a deleted key's row, with the reasons. Raise Corruption."""
        dots = [each.dot for each in state.table.known(key).siblings if each.value is None or each.expires]
        lacking = {
            link.peer: "has not applied it" if link.peer not in state.down else "is away, and has not applied it"
            for link in state.links.values()
            if not all(covers(link.vector, dot) for dot in dots)
        }
        if dots and not lacking:
            lacking = {
                peer: "is away, and may have a renewal, or older writes of a leader that has ended"
                for peer, link in state.links.items()
                if link.is_vector_outdated and peer in state.down and not state.is_offline_leader
            }
        if dots and not lacking and not state.membership.is_settled:
            return {state.me: "waits until the replicas have changed, and none of them is dead"}
        return lacking or ({state.me: "waits for older writes of other leaders, or until it is due"} if dots else {})


def first_due(state: ReplicaState, versions: Versions) -> Millis | None:
    """Return the wall-clock time from which the first of these values can be removed; None if no value ever can."""
    if state.settings.policy is CRDT:
        return expired_crdts.due_at(state, versions)

    siblings = _without_hiding_tombstone(versions.siblings)
    return min((_due_at(state, each) for each in siblings if each.value is None or each.expires), default=None)


def _due_at(state: ReplicaState, gone: Sibling) -> Millis:
    """Return when a value has expired by the clocks of all leaders, so that none renews it; 0 for a deleted one."""
    margin_ms = state.clock.ahead_ms_max if gone.expires and state.links else 0
    return Millis(gone.expires + margin_ms)


def _without_hiding_tombstone(siblings: Sequence[Sibling]) -> Sequence[Sibling]:
    """Leave out the newest sibling if it is a tombstone that stays for the sake of an older value."""
    if len(siblings) <= 1 or all(each.value is None for each in siblings):
        return siblings
    newest = max(siblings, key=write_order)
    return [each for each in siblings if each is not newest or each.value is not None]
