"""Runs anti-entropy in a leaderless replica: passes its events to `scheduler.py`, and delivers the results.

The Merkle tree is rebuilt after a crash. Until it covers all records, the replica begins no exchange, and responds
to other replicas that it is busy.

The `ticket` of an exchange (`merkle_exchange.py`) routes its result: to a client's repair request with that id, to the
catch-up of a replica change (`catch_up.py`), to `reconcile`, or to `horizon.py`. Scheduled exchanges have 0.
"""

from collections.abc import Collection
from random import Random
from typing import TYPE_CHECKING, Final, Protocol

from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.leaderless.anti_entropy.horizon import Horizon
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import DigestPage, ExchangeResult
from kvstore.replication.leaderless.anti_entropy.scheduler import Counts, Exchanged, ExchangeScheduler
from kvstore.replication.leaderless.configuration import ReplicaChangeStep
from kvstore.replication.leaderless.effects import Compared, Effects, RepairRequested
from kvstore.replication.leaderless.messages import CompareTrees, Exchange, Record
from kvstore.replication.leaderless.recovery import Recovery
from kvstore.replication.leaderless.settings import ExchangeSettings, Throttle
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.merkle import Tree

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica

RECORDS_PER_STEP: Final = 1_000
"""Records that the partitions of a keyspace together add to their trees in one step: about 3 ms."""
RECORDS_PER_PARTITION_MIN: Final = 200
BUILD_INTERVAL_MS: Final = 10
CATCH_UP_TICKET: Final = -(1 << 62)
"""Marks the exchanges of a catch-up. No client request has this id."""
GATHER_TICKET: Final = CATCH_UP_TICKET - 1
SPREAD_TICKET: Final = CATCH_UP_TICKET - 2
"""Mark the two rounds of `reconcile`. The second passes on what the first has pulled, if anything."""
HORIZON_TICKET: Final = CATCH_UP_TICKET - 3


class CountedTree(Protocol):
    """The Merkle tree over the records of a replica."""

    @property
    def tree(self) -> Tree: ...

    @property
    def is_complete(self) -> bool:
        """Whether the tree covers all records."""
        ...

    def count(self, limit: int) -> int:
        """Add up to `limit` further records to the tree. Return how many were inspected. Raise Corruption."""
        ...

    def is_page_loaded(self, reader: object, start: bytes, limit: int) -> bool: ...

    def page(self, leaves: Collection[int] | None, start: bytes, limit: int) -> DigestPage:
        """See `ReplicaView.page`."""
        ...


class ReplicaViewAdapter:
    """Implements `ReplicaView` for a replica."""

    def __init__(self, state: ReplicaState, recovery: Recovery, counted: CountedTree) -> None:
        self._state = state
        self._recovery = recovery
        self._counted = counted

    @property
    def tree(self) -> Tree:
        return self._counted.tree

    @property
    def is_complete(self) -> bool:
        return self._counted.is_complete

    @property
    def recovering(self) -> bool:
        return self._state.is_recovering

    @property
    def gc_epoch(self) -> int:
        return self._state.gc_epochs.voted_on_disk

    def accepts(self, gc_epoch: int) -> bool:
        return self._state.gc_epochs.accepts(gc_epoch)

    def is_page_loaded(self, reader: object, start: bytes, limit: int) -> bool:
        return self._counted.is_page_loaded(reader, start, limit)

    def page(self, leaves: Collection[int] | None, start: bytes, limit: int) -> DigestPage:
        return self._counted.page(leaves, start, limit)

    def record(self, key: bytes) -> bytes:
        try:
            return self._state.table.record(key)
        except Corruption:
            self._state.on_damage(key)
            return b""

    def merge(self, records: list[Record]) -> None:
        """Merge records. A record that meets a damaged row waits for the next exchange; the row is repaired by then."""
        self._state.merge_each(records)

    def on_peer_lacks(self, record: Record) -> None:
        if self._recovery.catch_up is not None:
            self._recovery.catch_up.on_peer_lacks(self._state, record)


class PendingRepair:
    """A client request that waits for comparisons with these peers."""

    __slots__ = ("deadline", "outcomes", "waiting")

    def __init__(self, peers: Collection[NodeId], deadline: Millis) -> None:
        self.waiting = list(peers)
        self.deadline = deadline
        self.outcomes: list[ExchangeResult] = []


class AntiEntropyDriver:
    """Anti-entropy of one replica."""

    def __init__(
        self, counted: CountedTree, rng: Random, settings: ExchangeSettings, throttle: Throttle, partitions: int = 1
    ) -> None:
        """`throttle` may be shared by all replicas of a node. `partitions` are those of the keyspace."""
        self._records_per_step = max(RECORDS_PER_PARTITION_MIN, RECORDS_PER_STEP // partitions)
        self._counted = counted
        self._rng = rng
        self._settings = settings
        self._throttle = throttle
        self._scheduler: ExchangeScheduler | None = None
        self._repairs: dict[int, PendingRepair] = {}
        """By the id of the client request."""
        self._reconciling = 0
        """The exchanges that `reconcile` has requested and that have not ended."""
        self._must_spread = False
        self.horizon = Horizon()

    @property
    def counts(self) -> Counts:
        """Counts since the start."""
        return self._scheduler.counts if self._scheduler is not None else Counts()

    def wake_at(self, now: Millis) -> Millis | None:
        """Return when to call `tick`."""
        if self._scheduler is None or not self._counted.is_complete:
            return Millis(now + BUILD_INTERVAL_MS)
        earliest = self._scheduler.wake_at
        for repair in self._repairs.values():
            if earliest is None or repair.deadline < earliest:
                earliest = repair.deadline
        return earliest

    def tick(self, replica: "LeaderlessReplica", now: Instant, out: Effects) -> None:
        """Add more records to the tree, and continue the exchange."""
        if not self._counted.is_complete:
            self._counted.count(self._records_per_step)
        self._apply_effects(replica, now, self._ensure_scheduler(replica, now).on_time_passed(now), out)
        for request_id in [request_id for request_id, each in self._repairs.items() if each.deadline <= now.monotonic]:
            self._answer(request_id, now.monotonic, out)
        self._advance_horizon(replica, now, out)

    def _advance_horizon(self, replica: "LeaderlessReplica", now: Instant, out: Effects) -> None:
        if replica.state.settings.lww:  # its retries need no operation ids
            return
        if peers := self.horizon.begin_round(replica.state, now.monotonic):
            scheduler = self._ensure_scheduler(replica, now)
            done = scheduler.request_exchanges(now, HORIZON_TICKET, peers=peers, catch_up=True)
            self._apply_effects(replica, now, done, out)

    def request_ids(self) -> list[int]:
        """Return the ids of the client requests that wait for comparisons."""
        return list(self._repairs)

    def on_repair_requested(
        self, replica: "LeaderlessReplica", now: Instant, request: RepairRequested, out: Effects
    ) -> None:
        """Compare with the requested peers as soon as possible."""
        peers = [peer for peer in request.peers if peer in replica.state.peers and peer in replica.state.senders]
        self._repairs[request.request_id] = PendingRepair(peers, request.deadline)
        if not peers:
            self._answer(request.request_id, now.monotonic, out)
            return
        scheduler = self._ensure_scheduler(replica, now)
        self._apply_effects(
            replica, now, scheduler.request_exchanges(now, request.request_id, peers=peers, check=request.check), out
        )

    def catch_up_with(self, replica: "LeaderlessReplica", now: Instant, peer: NodeId, out: Effects) -> None:
        """Pull everything that this replica lacks of a peer's records. `CatchUp.on_compared` gets the result."""
        scheduler = self._ensure_scheduler(replica, now)
        self._apply_effects(
            replica, now, scheduler.request_exchanges(now, CATCH_UP_TICKET, peers=[peer], catch_up=True), out
        )

    @property
    def is_reconciling(self) -> bool:
        return self._reconciling > 0

    def reconcile(self, replica: "LeaderlessReplica", now: Instant, out: Effects, ticket: int = GATHER_TICKET) -> None:
        """Exchange differences with one peer after the other, so that all have what any of them has now."""
        self._reconciling += len(replica.state.senders)
        self._apply_effects(replica, now, self._ensure_scheduler(replica, now).request_exchanges(now, ticket), out)

    def _on_reconciled(self, replica: "LeaderlessReplica", now: Instant, outcome: ExchangeResult, out: Effects) -> None:
        self._reconciling -= 1
        if outcome.ticket == GATHER_TICKET and outcome.pulled:
            self._must_spread = True
        if self._must_spread and not self._reconciling:
            self._must_spread = False
            self.reconcile(replica, now, out, SPREAD_TICKET)

    def on_reconfigured(self, replica: "LeaderlessReplica", now: Instant, out: Effects) -> None:
        """Update the peers after a step of a replica change, and cancel a catch-up that is no longer needed."""
        if self._scheduler is not None:
            if (
                replica.state.configuration.step != ReplicaChangeStep.COPYING
                and not replica.state.configuration.replaces_lost_copies
            ):
                self._scheduler.cancel_requests(CATCH_UP_TICKET)
            done = self._scheduler.set_peers(
                now, replica.state.senders, _scheduled_peers(replica.state), replica.state.down
            )
            self._apply_effects(replica, now, done, out)

    def _answer(self, request_id: int, now: Millis, out: Effects) -> None:
        """Answer a repair request that is done or past its deadline. Unfinished comparisons count as failed."""
        repair = self._repairs.pop(request_id)
        late = [
            ExchangeResult(peer, now, request_id, failed="it was not finished before the deadline")
            for peer in repair.waiting
        ]
        if late and self._scheduler is not None:
            self._scheduler.cancel_requests(request_id)
        out.replies.append((request_id, Compared(repair.outcomes + late)))

    def _ensure_scheduler(self, replica: "LeaderlessReplica", now: Instant) -> ExchangeScheduler:
        if self._scheduler is None:
            view = ReplicaViewAdapter(replica.state, replica.recovery, self._counted)
            scheduler = ExchangeScheduler(
                replica.state.me,
                replica.state.senders,
                view,
                self._settings,
                self._throttle,
                self._rng,
                now,
                _scheduled_peers(replica.state),
                transit=replica.state.settings.transit,
            )
            for peer in replica.state.down:
                scheduler.on_peer_down(now, peer)
            self._scheduler = scheduler
        return self._scheduler

    def on_message(
        self, replica: "LeaderlessReplica", now: Instant, sender: NodeId, message: Exchange, out: Effects
    ) -> None:
        """Handle a request or response of another replica."""
        # Equal roots show that the sender has all records, also those whose hints were dropped.
        if isinstance(message, CompareTrees) and self._counted.is_complete and message.root == self._counted.tree.root:
            replica.hints.clear_overflow(sender)
        self._apply_effects(replica, now, self._ensure_scheduler(replica, now).on_message(now, sender, message), out)
        self._advance_horizon(replica, now, out)  # a replica that begins no regular exchange may have no alarm

    def on_peer_up(self, replica: "LeaderlessReplica", now: Instant, peer: NodeId, out: Effects) -> None:
        if self._scheduler is not None:
            self._apply_effects(replica, now, self._scheduler.on_peer_up(now, peer), out)

    def on_peer_down(self, replica: "LeaderlessReplica", now: Instant, peer: NodeId, out: Effects) -> None:
        if self._scheduler is None:
            return

        # It may have kept its last writes from a resting replica (`deferred_stores.py`), and has no hints for them.
        if replica.state.settings.defer_ms:
            for other in replica.state.up:
                self._scheduler.compare_soon(now, other)
        self._apply_effects(replica, now, self._scheduler.on_peer_down(now, peer), out)

    def _apply_effects(self, replica: "LeaderlessReplica", now: Instant, done: Exchanged, out: Effects) -> None:
        out.send += done.send
        for outcome in done.finished:
            if outcome.ticket == CATCH_UP_TICKET:
                if replica.recovery.catch_up is not None:
                    replica.recovery.catch_up.on_compared(replica.state, outcome)
                continue
            if outcome.ticket == HORIZON_TICKET:
                self.horizon.on_compared(outcome)
                continue
            if outcome.ticket in (GATHER_TICKET, SPREAD_TICKET):
                self._on_reconciled(replica, now, outcome, out)
            if outcome.complete:
                replica.hints.clear_overflow(outcome.peer)
            repair = self._repairs.get(outcome.ticket)
            if repair is not None and outcome.peer in repair.waiting:
                repair.waiting.remove(outcome.peer)
                repair.outcomes.append(outcome)
                if not repair.waiting:
                    self._answer(outcome.ticket, outcome.began, out)


def _scheduled_peers(state: ReplicaState) -> list[NodeId]:
    """Return the peers of regular exchanges. A replica that is arriving or leaving has none."""
    return [peer for peer in state.peers if state.is_coordinator and peer in state.senders]
