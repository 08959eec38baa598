"""State that only a leader has: created when an election is won, dropped when the role is lost.

`Progress` is the leader's view of one follower: how far its log goes, how to send to it, and when it last replied. Its
state changes as follows:

              accepted                 behind our log
       +--------------------> STREAM ------------------+
       |                        |                      v
     PROBE <--------------------+                  SNAPSHOT
       ^       rejected, lost                          |
       +-----------------------------------------------+
                    installed, given up

PROBE sends one message and waits, since it is unknown where the logs match. STREAM sends ahead, as far as the window
allows. SNAPSHOT waits until a snapshot has arrived, because the entries that the follower needs are compacted. (A
follower whose state is damaged gets a snapshot beside the entries, in any state: its log still counts.)
"""

from collections import deque
from enum import Enum
from typing import NamedTuple

from kvstore.core.ids import Index, Millis, NodeId
from kvstore.data_model.log_entries import LogPosition
from kvstore.replication.quorum import reached_by_majority
from kvstore.replication.raft.configuration import Configuration
from kvstore.replication.spare_replicas import SpareReplicas

FOREVER = Millis(1 << 62)


class LeaderState:
    """A leader's followers, lease, read rounds and transfers."""

    __slots__ = (
        "_configuration",
        "_counted",
        "_is_simple",
        "ask_all_at",
        "ask_others_at",
        "asked_at",
        "caught_up_index",
        "commit_sample",
        "commit_sampled_at",
        "drain_at",
        "first_index",
        "followers",
        "has_tried_to_leave",
        "idle_since",
        "lease_forfeited",
        "lease_until",
        "next_requesters",
        "preferred_since",
        "preferred_upto",
        "preferred_upto_at",
        "progress",
        "quickest",
        "quickest_ms",
        "quiescing_since",
        "round",
        "round_index",
        "round_requesters",
        "spares",
        "transfer",
        "uncommitted_bytes",
        "undeferred",
        "voters",
    )

    def __init__(
        self,
        me: NodeId,
        configuration: Configuration,
        peers: tuple[NodeId, ...],
        first_index: Index,
        now: Millis,
        defer_ms: int,
    ) -> None:
        self.first_index = first_index  # index of the empty entry that begins this term
        self.progress = {peer: Progress(peer, first_index, now) for peer in peers}
        self.set_members(me, configuration, peers, first_index, now)
        self.uncommitted_bytes = 0
        self.spares = SpareReplicas(defer_ms)  # the followers that the last commit did not need
        self.undeferred = first_index  # while they rest, they get the entries up to this one

        # in a group of one no other replica can be elected
        self.lease_until: Millis = FOREVER if not self.voters else Millis(0)
        # once TimeoutNow was sent, or this leader was no voter, there is no lease for the rest of the term
        self.lease_forfeited = not configuration.is_voter(me)

        self.round = 0  # number of the latest read round
        self.round_index = Index(0)  # the commit index when it began
        self.round_requesters: list[ReadRequester] = []  # requesters that the present round will answer
        self.next_requesters: list[ReadRequester] = []  # later requesters, which need the next round
        self.asked_at = now  # when followers were last asked to confirm a round
        self.quickest: list[Progress] = []  # the followers that completed the quorum of the last round
        self.quickest_ms = 0  # how long their replies took
        self.ask_others_at: Millis | None = None  # set while the present round has asked only those

        self.transfer: PendingTransfer | None = None
        self.preferred_since = now  # since when the preferred leader has kept up
        self.preferred_upto = Index(0)  # index that it must reach to have kept up …
        self.preferred_upto_at = now  # … soon after this time
        self.drain_at = now  # a drained leader tries no transfer before
        self.has_tried_to_leave = False  # whether it began a transfer because it is not among the new voters

        self.caught_up_index = first_index  # a member has caught up if it has this entry
        self.commit_sample = first_index  # the next value of that: the commit index …
        self.commit_sampled_at = now  # … at this time

        self.idle_since = now
        self.quiescing_since: Millis | None = None

    def set_members(
        self, me: NodeId, configuration: Configuration, peers: tuple[NodeId, ...], next_index: Index, now: Millis
    ) -> None:
        """Replicate to these peers, and count those that are voters. New ones are probed at `next_index`."""
        for peer in peers:
            if peer not in self.progress:
                self.progress[peer] = Progress(peer, next_index, now)
                self.progress[peer].distrusted_at = Millis(now - 1)  # the node may have had a replica before
        self.progress = {peer: self.progress[peer] for peer in peers}

        self.followers = tuple(self.progress.values())
        self.voters = tuple(progress for progress in self.followers if configuration.is_voter(progress.peer))
        self.ask_all_at = now  # when a read round next asks all voters: the `quickest` may be no quorum any more
        self._configuration = configuration
        self._counted = (*(progress.peer for progress in self.voters), me)
        self._is_simple = me in configuration.voters and not configuration.is_joint

    def reached_by_quorum(self, values: list[int]) -> int:
        """Return the highest value that a quorum has reached, given one for each of `voters`, and then the leader's."""
        if self._is_simple:
            return reached_by_majority(values)
        return self._configuration.reached_by_quorum(dict(zip(self._counted, values, strict=True)))


class PendingTransfer:
    """A leader transfer in progress (thesis §3.10)."""

    __slots__ = ("deadline", "target")

    def __init__(self, target: NodeId, deadline: Millis) -> None:
        self.target = target
        self.deadline = deadline


class ReadRequester:
    """A requester that waits for a read round: a client read by its context, or a recovering replica by its nonce."""

    __slots__ = ("context", "peer")

    def __init__(self, context: int, peer: NodeId | None = None) -> None:
        self.context = context
        self.peer = peer


# ── progress of a follower ────────────────────────────────────────────────────────────────────────────────────────────


class ProgressState(Enum):
    """How to send to a follower."""

    PROBE = "probe"
    STREAM = "stream"
    SNAPSHOT = "snapshot"


class ProgressEvent(Enum):
    """Events that change the state."""

    ACCEPTED = "its log meets ours"
    REJECTED = "it lacks what we thought it had"
    LOST = "messages were lost on the way, or it restarted"
    BEHIND = "it needs entries that we compacted"
    INSTALLED = "it has the snapshot"
    GIVEN_UP = "it does not answer"


_TRANSITIONS: dict[tuple[ProgressState, ProgressEvent], ProgressState] = {
    (ProgressState.PROBE, ProgressEvent.ACCEPTED): ProgressState.STREAM,
    (ProgressState.STREAM, ProgressEvent.REJECTED): ProgressState.PROBE,
    (ProgressState.STREAM, ProgressEvent.LOST): ProgressState.PROBE,
    (ProgressState.PROBE, ProgressEvent.BEHIND): ProgressState.SNAPSHOT,
    (ProgressState.STREAM, ProgressEvent.BEHIND): ProgressState.SNAPSHOT,
    (ProgressState.SNAPSHOT, ProgressEvent.INSTALLED): ProgressState.PROBE,
    (ProgressState.SNAPSHOT, ProgressEvent.GIVEN_UP): ProgressState.PROBE,
}
"""Combinations that are not in the table change nothing."""


class FollowerStatus(NamedTuple):
    """A follower's progress for status reports."""

    peer: NodeId
    pace: str
    match: Index
    next: Index
    inflight: int
    recovering: bool
    down: bool


class Progress:
    """Invariant: match < next. In STREAM, the entries between them are in flight."""

    __slots__ = (
        "commit",
        "context",
        "distrusted_at",
        "follower_clock",
        "follower_clock_sent_at",
        "heartbeat_sent_at",
        "lease_ms",
        "lost_at",
        "match",
        "moved_at",
        "needs_snapshot",
        "next",
        "peer",
        "probed_at",
        "quiesced",
        "recovering",
        "replied_at",
        "round_trip_ms",
        "state",
        "transfer",
        "window",
        "window_bytes",
    )

    def __init__(self, peer: NodeId, next_index: Index, now: Millis) -> None:
        self.peer = peer
        self.state = ProgressState.PROBE
        self.match = Index(0)  # on the follower's disk and equal to the leader's log
        self.next = next_index  # the next to send
        self.commit = Index(0)  # the follower's commit index
        self.window: deque[tuple[Index, int]] = deque()  # per message in flight: its last index, its bytes
        self.window_bytes = 0
        self.moved_at = now  # when its match last grew, or the first message was sent since
        self.lost_at = Millis(0)  # when a loss was last detected
        self.probed_at: Millis | None = None  # a probe is in flight since
        self.transfer: Transfer | None = None
        self.needs_snapshot: Index | None = None

        self.replied_at = now  # for check-quorum: when any reply arrived
        self.heartbeat_sent_at = Millis(0)  # for the lease: when the latest answered heartbeat was sent
        self.round_trip_ms = 0  # of that heartbeat
        self.lease_ms = 0  # the longest lease that its reply allowed; 0: unknown
        self.context = 0  # for reads: the latest round that it confirmed
        self.follower_clock: Millis | None = None  # for follower reads: its clock in the reply to the latest message
        self.follower_clock_sent_at = Millis(0)  # … and when that message was sent
        self.quiesced = False
        self.recovering = False  # it lost its disk and is not counted
        self.distrusted_at = Millis(-1)  # replies to messages sent until then may be from before that loss

    def transition(self, event: ProgressEvent) -> None:
        """Change the state by the table, and clear the window."""
        state = _TRANSITIONS.get((self.state, event))
        if state is None:
            return
        self.state = state
        self.window.clear()
        self.window_bytes = 0
        self.probed_at = None
        self.next = Index(self.match + 1)

    def sent(self, now: Millis, last: Index, size: int) -> None:
        """Record a message in flight with entries up to `last` (STREAM)."""
        if not self.window:
            self.moved_at = now
        self.next = Index(last + 1)
        self.window.append((last, size))
        self.window_bytes += size

    def accept(self, now: Millis, match: Index) -> None:
        """Record that the follower has everything up to `match` on disk, and free the window up to there."""
        self.match = match
        self.moved_at = now
        window = self.window
        while window and window[0][0] <= match:
            self.window_bytes -= window.popleft()[1]
        if self.next <= match:
            self.next = Index(match + 1)
        if self.state is ProgressState.PROBE:
            self.transition(ProgressEvent.ACCEPTED)

    def reset(self) -> None:
        """Reset what is known of a follower that lost its disk. Its match may go back to what it reports from now on.

        Its heartbeats and read rounds count again when it is a voter (`heartbeats.on_heartbeat_reply`).
        """
        self.recovering = True
        self.match = Index(0)
        self.heartbeat_sent_at = Millis(0)
        self.context = 0

    def status(self, down: bool) -> FollowerStatus:
        return FollowerStatus(
            self.peer, self.state.value, self.match, self.next, len(self.window), self.recovering, down
        )


class Transfer:
    """A snapshot being sent to a follower, one chunk at a time."""

    __slots__ = (
        "configuration",
        "cursor",
        "delay_ms",
        "is_sent",
        "last_included",
        "moved_at",
        "replied_at",
        "round_trip_ms",
        "sent_at",
    )

    def __init__(self, now: Millis) -> None:
        self.last_included: LogPosition | None = None  # unknown until the node has opened the snapshot
        self.configuration = b""  # the one at the last included entry; the log may be compacted beyond it meanwhile
        self.cursor = b""  # everything before it is on the follower's disk
        self.is_sent = False  # whether the chunk at the cursor was sent
        self.sent_at = Millis(0)  # when the latest chunk was first sent
        self.round_trip_ms = self.delay_ms = 0  # of the last chunk that was answered, see `SnapshotChunkRequest`
        self.moved_at = now  # when a chunk was last requested from the node, or sent
        self.replied_at = now  # when the follower last replied
