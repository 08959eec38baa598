"""A replica gets the records that it lacks, because it is new (`catch_up.py`) or lost its disk (`rebuild.py`).

It counts for no read until they are on its disk.
"""

from kvstore.core.ids import Instant, NodeId
from kvstore.replication.leaderless.catch_up import CatchUp
from kvstore.replication.leaderless.configuration import Configuration, ReplicaChangeStep
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.gc_epochs import CHANGE_ROUND_BITS
from kvstore.replication.leaderless.messages import OperationsFetched, PageFetched
from kvstore.replication.leaderless.rebuild import ReplicaRebuild
from kvstore.replication.leaderless.state import ReplicaState


class Recovery:
    """The catch-up and the rebuild of one replica, while they run."""

    def __init__(self, copy_from: bytes) -> None:
        self._copy_from = copy_from
        self.catch_up: CatchUp | None = None
        self.rebuild: ReplicaRebuild | None = None

    def plan(self, state: ReplicaState, old: Configuration | None) -> None:
        """Decide from which replicas this one gets the records that it lacks. `old` is None at a start."""
        new = state.configuration
        if not new.is_current:
            return
        if new.has_gc_floor:
            # Records from before the last completed round of tombstone collection are refused from now on. The vote
            # skips all round numbers that were used before this change (`tombstone_gc.py`).
            if not new.is_delivery:  # it lacks the step that finds the floor, and brings no new replica
                state.gc_epochs.set_floor(new.gc_floor)
            state.gc_epochs.vote(new.number << CHANGE_ROUND_BITS)

        running = self.catch_up
        if new.replaces_lost_copies:
            if state.me in new.after and (old is None or not old.replaces_lost_copies or old.number != new.number):
                self.catch_up = CatchUp([node for node in new.before if node not in new.after], None)
        elif new.step != ReplicaChangeStep.COPYING:
            self.catch_up = None
        elif old is None or old.step != ReplicaChangeStep.COPYING:
            self.catch_up = _catch_up_of(state, self._copy_from)
            state.copied_bytes = 0
        if running is not None and running is not self.catch_up:
            state.compared_source = None  # its comparison may be unfinished

        if not state.lacks_records:
            return
        if not state.is_coordinator:
            self.rebuild = None
        elif old is None or self.rebuild is None or _sources_differ(old, new):
            self.rebuild = _rebuild_from(state)

    def may_be_given_up(self, state: ReplicaState) -> bool:
        """Whether the partition may have no complete replica. `cluster recover` would then empty this one."""
        return self.rebuild is not None and not self.rebuild.has_source(state)

    def compare_for_feed(self, state: ReplicaState, source: NodeId) -> None:
        """Compare with a replica as a new one does with its source, unless other work is going on."""
        if self.catch_up is None and not state.lacks_records:
            state.compared_source = None
            self.catch_up = CatchUp.for_feed(source)

    def end_feed_comparison(self, state: ReplicaState) -> None:
        """Give up what `compare_for_feed` has begun, so that a source that stays down holds up no other."""
        if self.catch_up is not None and self.catch_up.is_for_feed:
            self.catch_up = None
            state.compared_source = None

    def unfinished_work(self, state: ReplicaState) -> str:
        """Return why the replica cannot confirm the present step of a replica change yet; "" if it can."""
        configuration = state.configuration
        if not configuration.is_current:
            return "has lost its disk, and waits for the metadata"
        if configuration.step == ReplicaChangeStep.CANCELLING:
            return ""

        if self.rebuild is not None and not _outlasts_change(configuration):
            return "has lost its disk and is being rebuilt"
        if self.catch_up is not None:
            return self.catch_up.waits_for(state)
        return ""

    def would_store(self, page: PageFetched) -> bool:
        """Return whether a page is awaited by the catch-up or the rebuild, and not by a scan."""
        return any(copy is not None and copy.awaits(page) for copy in (self.catch_up, self.rebuild))

    def on_page_fetched(
        self, state: ReplicaState, now: Instant, sender: NodeId, page: PageFetched, out: Effects
    ) -> bool:
        """Store a page. Return False if it was not requested for the recovery."""
        if self.catch_up is not None and self.catch_up.on_page_fetched(state, now, page):
            return True
        return self.rebuild is not None and self.rebuild.on_page_fetched(state, now, sender, page, out)

    def on_operations_fetched(
        self, state: ReplicaState, now: Instant, sender: NodeId, reply: OperationsFetched, out: Effects
    ) -> None:
        if self.catch_up is not None:
            self.catch_up.on_operations_fetched(state, now, reply)
        if self.rebuild is not None:
            self.rebuild.on_operations_fetched(state, now, sender, reply, out)

    def end_if_complete(self, state: ReplicaState) -> None:
        if self.rebuild is not None and self.rebuild.is_complete(state.persisted):
            self.rebuild = None
            state.lacks_records = False
        if self.catch_up is not None and self.catch_up.is_complete(state):
            self.catch_up = None
            state.lacks_records = self.rebuild is not None


def _outlasts_change(configuration: Configuration) -> bool:
    """Return whether a change may end before the rebuild of a lost disk.

    The rebuild may need a replica that is away, which is readmitted only after the change. Nothing is lost if the
    change ends first: in its last step, this replica then compares with those that leave.
    """
    return configuration.is_switched and bool(configuration.away)


def _sources_differ(old: Configuration, new: Configuration) -> bool:
    return (old.replicas, old.dead, old.away) != (new.replicas, new.dead, new.away)


def _catch_up_of(state: ReplicaState, copy_from: bytes) -> CatchUp | None:
    """Return the catch-up that this replica needs in the copying step; None if it needs none."""
    configuration = state.configuration
    me = state.me
    is_new = me not in configuration.before
    if not (state.lacks_records if is_new else _must_compare(configuration) and me in configuration.after):
        return None
    # The first one is the source of the copy: a replica that leaves, if there is one.
    sources = sorted(set(configuration.before) - {me}, key=lambda node: (node in configuration.after, node))
    return CatchUp(sources, copy_from if is_new else None)


def _must_compare(configuration: Configuration) -> bool:
    """Return whether the replicas that stay need the records of the others, because fewer arrive than leave."""
    return len(configuration.after) < len(configuration.before)


def _rebuild_from(state: ReplicaState) -> ReplicaRebuild:
    """Return the rebuild of a lost disk. Without another living replica it never ends: only an operator knows whether
    the disk may return, and `cluster recover` then replaces this replica.
    """
    configuration = state.configuration
    lost = (configuration.dead - configuration.away) | {state.me}
    replicas = configuration.replicas
    if lost.issuperset(replicas) and configuration.is_switched:
        replicas = configuration.before
    sources = tuple(node for node in replicas if node not in lost)
    return ReplicaRebuild(sources, state.others_needed(replicas))
