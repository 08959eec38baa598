"""Corrections: writes by which a leader takes back the copy of a value that a client has deleted or replaced.

A write replaces the dots that its client has seen. But a value can get a second dot, which that write does not cover:

    twin   A client has retried the write at another leader. If a leader has applied one attempt, and that is gone, it
           removes the other. Of an update of a CRDT it removes what went to a place that has been emptied since.
    fold   A leader of 1.0 has merged the value with others (`crdt/merge_functions/merger.py`). A leader that gets the
           fold has applied all its parts. If the fold has more than is left of them, it folds those again.

Only the leaders that have applied the replacement in time can know this. So they do not just drop the copy: they make
an ordinary write, which all leaders apply. They do so in the step in which the copy arrives, before any reader sees it.

A correction has no client. Its sequence is its *round*: 1, or one more than that of the fold which it corrects.
"""

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from kvstore.clocks.causality import Dot, Sibling, Versions, replaced_twins, with_single_write, without_overwritten
from kvstore.core.errors import Corruption
from kvstore.core.ids import Millis
from kvstore.crdt import deltas
from kvstore.crdt.maps import Fields
from kvstore.crdt.merge_functions.merger import Merger
from kvstore.crdt.state import merge_states
from kvstore.replication.attempts import remembered_timestamp
from kvstore.replication.multileader.change_sets import Change, is_correction
from kvstore.replication.multileader.conflict_policies import CRDT, SIBLINGS
from kvstore.replication.multileader.record_changes import apply_own_write

if TYPE_CHECKING:
    from kvstore.replication.multileader.state import ReplicaState

ROUNDS_MAX: Final = 4
"""Two leaders that have each folded what the other has deleted would correct each other for ever."""
WAITING_MAX: Final = 10_000
"""Twins that wait while this leader may not write. Beyond that, the oldest are left to the other leaders."""


class Corrections:
    """Finds the copies of replaced values at one leader, and removes them."""

    def __init__(self) -> None:
        self.waiting: deque[tuple[bytes, Dot | Fields]] = deque(maxlen=WAITING_MAX)
        """Keys with the dot of a twin, or with the part of a CRDT that a twin has added."""

    def on_applied(self, state: "ReplicaState", change: Change, known: Versions, after: Versions) -> None:
        """Check another leader's change, which has made `after` of `known`. Its operation is not remembered yet."""
        settings = state.settings
        key = change.key
        write = change.sibling
        if settings.policy is CRDT:
            if write.value is not None and self._is_second_attempt(state, write):
                added, before = deltas.decode(write.value).added, merge_states(known).fields
                state.twins.note(key, [write.dot], added, before)
                returned = deltas.in_empty_places(added, before)
                self.waiting += [(key, returned)] if returned else []
        elif settings.policy is not SIBLINGS or change.renewed:
            return
        elif write.client:
            self._find_twins(state, key, known, after)
        elif settings.merger is not None and _is_fold(change) and write.sequence < ROUNDS_MAX and _may_write(state):
            _correct_fold(state, settings.merger, change, known, after)

    def on_merged(self, state: "ReplicaState", key: bytes, known: Versions, after: Versions) -> None:
        """Check a record of a state transfer."""
        if state.settings.policy is SIBLINGS:
            self._find_twins(state, key, known, after)

    def _find_twins(self, state: "ReplicaState", key: bytes, known: Versions, after: Versions) -> None:
        """Note the values whose twin was replaced by this change, or before they arrived."""
        present = {each.identity for each in known.siblings}
        arrived = (each for each in after.siblings if each.value is not None and each.identity not in present)
        late = [each for each in arrived if not each.renewed and self._is_second_attempt(state, each)]
        self.waiting += [(key, each.dot) for each in (*late, *replaced_twins(known.siblings, after.siblings))]

    def _is_second_attempt(self, state: "ReplicaState", write: Sibling) -> bool:
        """Return whether this leader has applied the operation of a write before, under another dot."""
        timestamp = remembered_timestamp(state.table, write)
        # With the same timestamp it is the same attempt, which a state transfer has brought early.
        return timestamp is not None and timestamp != write.timestamp

    def write_waiting(self, state: "ReplicaState") -> None:
        """Remove the twins that were found, if this leader may write."""
        if not _may_write(state):
            return
        while self.waiting:
            key, twin = self.waiting.popleft()
            with suppress(Corruption):  # the repair brings the row of another leader, which has checked it, too
                state.row_repair.check(state, key)
                _remove_twin(state, key, twin)


def _is_fold(change: Change) -> bool:
    """Return whether a change without a client is a fold. A restored value has no context."""
    return change.sibling.value is not None and (bool(change.context) or is_correction(change))


def _may_write(state: "ReplicaState") -> bool:
    # An offline leader that has never written may lack the right. It has replaced nothing that the nodes do not know.
    is_reader = state.is_offline_leader and not any(state.own_writes.values())
    return state.is_serving and not (state.is_recovering or state.is_splitting or is_reader)


def _remove_twin(state: "ReplicaState", key: bytes, twin: Dot | Fields) -> None:
    known = state.table.known(key)
    if isinstance(twin, Dot):
        if any(each.dot == twin for each in known.siblings):
            _write(state, key, None, twin)
    else:
        _write(state, key, deltas.encode(deltas.Delta(removed=twin, added={})))


def _correct_fold(state: "ReplicaState", merger: Merger, change: Change, known: Versions, after: Versions) -> None:
    """Replace a fold that has just been applied, if it has content that this leader has removed.

    The parts that were left are the values that the fold has replaced here, and those in other folds. The correction
    contains these folds instead of relying on them: two leaders might otherwise each remove the fold of the other.
    """
    key = change.key
    fold = change.sibling
    wall = state.step_log.wall_ms
    shown = (each for each in without_overwritten(known.siblings) if each.value is not None)
    left = [each for each in shown if not each.client or each not in after.siblings]

    own = merger.build_fold(left, fold.dot, wall) if left else None
    if left and (own is None or not merger.adds_to(own, fold, wall)):
        return

    if own is not None:
        actor, counter = _next_dot(state)
        parts = () if state.is_offline_leader else own.parts  # offline leaders of 1.0 name none, either
        correction = Change(key, replace(own, actor=actor, counter=counter, sequence=fold.sequence + 1, parts=parts))
        apply_own_write(state, correction, SIBLINGS.after(after, correction))
    for each in (fold, *(each for each in left if each in after.siblings)):
        _write(state, key, None, each.dot)


def _write(state: "ReplicaState", key: bytes, value: bytes | None, removed: Dot | None = None) -> None:
    """Write a correction that removes a sibling, or whose value is the change of a CRDT."""
    timestamp = state.clock.reserve(Millis(0), 1)  # later than all that it depends on, whatever the wall clock shows
    sibling = Sibling(*_next_dot(state), timestamp, value, sequence=1)
    change = Change(key, sibling, {} if removed is None else with_single_write({}, removed))
    apply_own_write(state, change, state.settings.policy.after(state.table.known(key), change))


def _next_dot(state: "ReplicaState") -> Dot:
    """Return the dot of the next write. Unlike a client, a correction cannot wait until the peers confirm the actor."""
    if state.is_actor_unconfirmed and state.counter and not state.step_log.has_own_writes:
        state.write_as_another()
    state.is_actor_unconfirmed = False
    return Dot(state.actor, state.counter + 1)
