"""What a node knows of its peers from their heartbeats: which are up, whose clock is off, and whose disk is outdated.

`PeerFrames` reports each frame and heartbeat that arrives, and `check_timeouts` runs at this node's own heartbeats.
Many components ask `is_up`. `identity.py` explains incarnations and boots.

A disk that returns to an older state, as when a virtual machine is restored, lacks writes that it has acknowledged. So
a heartbeat has the write sequence of its sender's disk, which counts its batches, and the receiver's write sequence as
the sender last saw it. A node ignores a peer whose disk is behind the last known write sequence
(`upkeep/rollback.py`).
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import Final

from kvstore.clocks.hybrid_clock import AHEAD_MS_MAX
from kvstore.clocks.remote_clock import RemoteClock
from kvstore.clocks.running_time import RunningTime
from kvstore.core import format_levels
from kvstore.core.errors import NotReady
from kvstore.core.ids import Incarnation, Instant, Millis, NodeId, TimelineId
from kvstore.node.peers.caller_clocks import CallerClocks
from kvstore.node.peers.failure_detector import PhiAccrualDetector
from kvstore.node.peers.identity import Identity, next_manifest
from kvstore.node.peers.peer_clocks import PeerClocks
from kvstore.node.peers.pings import Pings
from kvstore.node.peers.round_trip import NEAR_MS, RoundTrip
from kvstore.node.peers.timeout_extension import TimeoutExtension
from kvstore.node.step.effects import (
    REPLACED,
    Channel,
    ClusterFormation,
    DiskCondition,
    DiskSeen,
    FrameArrived,
    NodeHeartbeat,
    Part,
    Timings,
)
from kvstore.partitioning.keyspaces import majority_of
from kvstore.partitioning.member_list import MemberList
from kvstore.replication.raft.settings import next_tick
from kvstore.storage.disk_history import DiskHistory, refutes, writer_of

SLOW_PHI: Final = 3.0
"""Peers with this level of suspicion get requests only if no other replica can respond."""


MISSED_HEARTBEATS = 4
"""If this node is this many heartbeats late itself, the time between two heartbeats is no sample for their sender."""
CONTESTED_MS: Final = 5_000
"""How long a contest of this node's name counts. The node greets again, and gets a new answer, within three seconds."""


@dataclass(slots=True)
class Peer:
    """The state of another node, known from its heartbeats and frames."""

    failure_detector: PhiAccrualDetector
    last_frame_at: Millis | None = None
    regular_sent_at: int = 0
    """The time on its own clock of its last heartbeat that was not an extra one."""
    pause_ends_at: int = 0
    """The end of the pause that its last heartbeat announced."""
    heartbeats_to_skip: int = 0
    """What is left of the pause that this node has announced to it (`members/heartbeat_pauses.py`)."""
    up: bool = False
    boot: int = 0
    incarnation: int = 0
    last_incarnation: int = 0
    """The incarnation in its last heartbeat, even if that was ignored as one of an earlier incarnation."""
    foreign_incarnation: int | None = None
    """An incarnation that belongs to another cluster with the same id."""
    earlier_incarnations: set[int] = field(default_factory=set)
    """Earlier incarnations: their disks are lost, with everything that they acknowledged."""
    clock_ahead_ms: int = 0
    """Milliseconds by which its wall clock is ahead of this node's, at its last heartbeat (network delay included)."""
    monotonic_clock: RemoteClock = field(default_factory=RemoteClock)
    round_trip: RoundTrip = field(default_factory=RoundTrip)
    disks: dict[int, DiskSeen] = field(default_factory=dict)
    """The last known state of its disk, by incarnation."""
    first_seen_at: dict[int, int] = field(default_factory=dict)
    """For disks that were first seen since the start: the write sequence of this node's own disk at that time."""
    is_behind: bool = False
    """Whether its last heartbeat came from a disk that is older than the last known state."""
    has_checked_disk: bool = False
    """Whether one of its heartbeats had what it knows of this node's present disk, rather than of another one."""
    knows_this_start: bool = False
    """Whether it has recorded a write sequence of this node's disk that the present process wrote."""
    newest_level: int = format_levels.FIRST_LEVEL
    """The newest format level that it reads."""
    holds_level: bool = False
    hold_left_ms: int = 0
    needed_level: int = 0
    members_epoch: int = 0
    disk_condition: DiskCondition = DiskCondition.GOOD
    is_disk_full: bool = False
    lacks_feeds: bool = False
    timings: Timings | None = None
    is_avoided: bool = False
    """Its measurements, and its rating of itself (`rating.py`)."""
    leader_zone: str | None = None
    """Its `raft.leader_zone`; None before its first heartbeat."""
    down_peers: list[NodeId] = field(default_factory=list)
    """The nodes that are down for it."""
    pinged_at: dict[Channel, Millis] = field(default_factory=dict)
    answered_ping_at: dict[Channel, Millis] = field(default_factory=dict)
    """When the last ping of each channel was sent, and the last one that it has answered (`pings.py`)."""

    def mark_down(self) -> None:
        """Record that it is down. Its next process may be of another version."""
        self.up = False
        self.newest_level = format_levels.FIRST_LEVEL
        self.heartbeats_to_skip = 0

    def skips_heartbeat(self) -> bool:
        """Count a heartbeat against the announced pause. Return False if that is over."""
        if not self.heartbeats_to_skip:
            return False
        self.heartbeats_to_skip -= 1
        return True

    def begin_pause(self, heartbeats: int) -> None:
        self.heartbeats_to_skip = heartbeats

    def was_heard_within(self, duration_ms: int, now: Millis) -> bool:
        """Return whether it has been silent for at most this time, apart from an announced pause."""
        return self.last_frame_at is not None and now - max(self.last_frame_at, self.pause_ends_at) <= duration_ms


class PeerChange(Enum):
    """A change of a peer's state."""

    UP = 0
    RESTARTED = 1


class Liveness:
    """The peers of one node."""

    def __init__(
        self,
        identity: Identity,
        peers: tuple[NodeId, ...],
        heartbeat_ms: int,
        timeout_ms: int,
        *,
        disk_history: DiskHistory | None = None,
        must_wait: bool = False,
        clock_ahead_ms_max: int = AHEAD_MS_MAX,
        holds_jumps: bool = True,
        leader_zone: str = "",
    ) -> None:
        self.identity = identity
        self.leader_zone = leader_zone
        self.clocks = PeerClocks(clock_ahead_ms_max, holds_jumps=holds_jumps)
        self._caller_clocks = CallerClocks(clock_ahead_ms_max, wait_ms=timeout_ms)
        self.running_time = RunningTime(clock_ahead_ms_max, heartbeat_ms)
        self.disk_history = disk_history
        """History of this node's disk; None if none is kept."""
        self.holds_level = False
        """Whether the format level of the cluster is held back at this node."""
        self.hold_left_ms = 0
        self.needed_level = 0
        """`NodeHeartbeat` explains both."""
        self.has_recovered = False
        self.timeline = TimelineId(0)
        """Heartbeats announce this, `has_recovered`, `disk_condition` and `lacks_feeds` (see `NodeHeartbeat`)."""
        self.disk_condition = DiskCondition.GOOD
        self.is_disk_full = False
        self.lacks_feeds = False
        self.timings: Timings | None = None
        self.avoided_for: Part | None = None
        """The slow part because of which other nodes should serve in place of this one. `rating.py` finds both."""
        self.too_distant: tuple[NodeId, ...] = ()
        """The peers that should not, because the way to them would take even longer."""
        self.cut_off_from: tuple[NodeId, ...] = ()
        """While this node reaches no majority of the members, those that it does not reach. Clients then leave it."""
        self.peers = {peer: Peer(PhiAccrualDetector(heartbeat_ms)) for peer in peers}
        self.refused: dict[NodeId, str] = {}
        """The nodes whose connections are refused, with the reasons."""
        self.pings = Pings(identity.me, self.peers, heartbeat_ms)
        self._heartbeat_ms = heartbeat_ms
        self._timeout_ms = timeout_ms
        self.extension = TimeoutExtension(timeout_ms)
        self._heartbeats: dict[NodeId, NodeHeartbeat] = {}
        self._not_seen_yet = set(peers)
        """Peers without a message since the start of this node. After a timeout they count as down."""
        self._down: list[NodeId] = []
        """The peers that were not up at the last `check_timeouts`."""
        self._removed: frozenset[NodeId] = frozenset()
        self._started_at: Millis | None = None
        self._contested_until = Millis(0)
        self.next_heartbeat_at = Millis(0)
        if not peers and not identity.founded and not must_wait:
            identity.set_members({identity.me: identity.incarnation})

    def follow(self, listed: MemberList) -> list[NodeId]:
        """Make the members of a list the peers. Return the nodes that are no peers any more."""
        members = listed.peers_of(self.identity.me)
        former = [name for name in self.peers if name not in members]
        for name in former:
            del self.peers[name]
            self._heartbeats.pop(name, None)
        new = [name for name in members if name not in self.peers]
        self.peers.update((name, Peer(PhiAccrualDetector(self._heartbeat_ms))) for name in new)
        if new:
            self._started_at = None
        # replicas that are opened later find out by the timeout that the removed nodes are down
        self._not_seen_yet |= {*new, *(listed.removed - self._removed)}
        self._removed = listed.removed
        self.refused.clear()
        return former

    def may_lack_member_list(self, name: NodeId) -> bool:
        """Return whether a peer is down, or has announced an older list than that of this node."""
        peer = self.peers[name]
        return not peer.up or peer.members_epoch < self.identity.members_epoch

    def refuse(self, node: NodeId, reason: str) -> None:
        """Record why a node is refused, until it is up again or the members change."""
        self.refused[node] = reason

    def refuse_foreign(self, peer: NodeId, incarnation: Incarnation, reason: str) -> None:
        """Ignore the frames of an incarnation that belongs to another cluster."""
        self.peers[peer].foreign_incarnation = incarnation
        self.refuse(peer, reason)

    def on_name_contested(self, now: Millis) -> None:
        """Handle that this node may be a copy of a running member (`server/peers/duplicate_nodes.py`).

        After a start, calls that need no other replica wait until the peers are up or down. A copy gets no heartbeats,
        so its silent peers must not count as down until they have refused it for good.
        """
        self._contested_until = Millis(now + CONTESTED_MS)

    def forget_refusal(self, node: NodeId) -> None:
        self.refused.pop(node, None)

    def announce_timeline(self, timeline: TimelineId) -> None:
        self.timeline = timeline

    def announce_recovery(self, has_any_recovered: Callable[[], bool]) -> None:
        """Announce for good that a replica has recovered, as soon as one has."""
        self.has_recovered = self.has_recovered or has_any_recovered()

    def announce_disk_condition(self, condition: DiskCondition, *, is_full: bool) -> None:
        self.disk_condition = condition
        self.is_disk_full = is_full

    def announce_feeds(self, *, are_lacking: bool) -> None:
        self.lacks_feeds = are_lacking

    def announce_timings(self, timings: Timings) -> None:
        self.timings = timings

    def announce_slowness(self, avoided_for: Part | None, too_distant: tuple[NodeId, ...]) -> bool:
        """Record whether others should serve in place of this node. Return whether that has changed."""
        has_changed = (avoided_for, too_distant) != (self.avoided_for, self.too_distant)
        self.avoided_for = avoided_for
        self.too_distant = too_distant
        return has_changed

    def announce_level_hold(self, *, is_held: bool, left_ms: int) -> None:
        self.holds_level = is_held
        self.hold_left_ms = left_ms

    def announce_needed_level(self, level: int) -> None:
        self.needed_level = level

    def is_heartbeat_due(self, now: Millis) -> bool:
        return now >= self.next_heartbeat_at

    def heartbeat_delay_ms(self, now: Millis) -> int:
        """Return by how much this node has missed the time of its heartbeat. The first one has no time."""
        return now - self.next_heartbeat_at if self.next_heartbeat_at else 0

    def heartbeat_for(self, peer: NodeId, now: Instant, *, extra: bool = False, pause_ms: int = 0) -> NodeHeartbeat:
        identity = self.identity
        disk_history = self.disk_history
        known = self.peers[peer]
        correction_ms = self.clocks.total_correction_ms
        recorded = Incarnation(identity.members.get(peer, 0))
        seen = None
        starts = []
        if disk_history is not None:
            # The earlier starts serve only to check what the peer has recorded of them.
            starts = disk_history.starts[-1:] if known.knows_this_start else disk_history.starts
            # Before the peer's first heartbeat, only the manifest says which disk it has.
            seen = known.disks.get(known.last_incarnation) or known.disks.get(recorded)

        return NodeHeartbeat(
            incarnation=identity.incarnation,
            boot=identity.boot,
            wall=Millis(now.wall + correction_ms),  # a corrected clock is no evidence for others
            formed=identity.founded,
            recorded=recorded,
            write_sequence=disk_history.persisted if disk_history else 0,
            starts=starts,
            seen=seen,
            extra=extra and disk_history is not None,
            newest_level=format_levels.NEWEST_LEVEL,
            holds_level=self.holds_level,
            hold_left_ms=self.hold_left_ms,
            needed_level=self.needed_level,
            members_epoch=identity.members_epoch,
            has_recovered=self.has_recovered,
            timeline=self.timeline,
            disk_condition=self.disk_condition,
            is_disk_full=self.is_disk_full,
            lacks_feeds=self.lacks_feeds,
            running_time=self.running_time.report(now),
            correction_ms=correction_ms,
            disputes_jump=self.clocks.jump.is_disputed,
            monotonic=now.monotonic,
            echo=known.monotonic_clock.at(now.monotonic),
            leader_zone=self.leader_zone,
            pause_ms=pause_ms,
            down=[] if extra else self._down,
            timings=None if extra else self.timings,
            is_avoided=self.avoided_for is not None,
            shortest_round_trip_ms=0 if extra else known.round_trip.usual_ms,
        )

    def is_stale(self, sender: NodeId, incarnation: Incarnation) -> bool:
        """Return whether a frame comes from an earlier or foreign incarnation, or from an unknown node."""
        peer = self.peers.get(sender)
        return peer is None or peer.incarnation not in (0, incarnation) or incarnation == peer.foreign_incarnation

    def accepts(self, sender: NodeId, boot: int) -> bool:
        """Return whether to accept messages for replica sets from this start of a peer.

        They are ignored if the peer's disk is behind, and before its first heartbeat, which shows whether it is. `boot`
        is 0 if the frame did not name it.
        """
        peer = self.peers[sender]
        return not peer.is_behind and boot in (0, peer.boot)

    def trusts(self, frame: FrameArrived) -> bool:
        """Return whether a frame is not stale, and from a process whose messages are accepted."""
        return not self.is_stale(frame.sender, frame.incarnation) and self.accepts(frame.sender, frame.boot)

    def on_frame(self, sender: NodeId, now: Instant) -> PeerChange | None:
        """Record that a frame arrived, which proves that the peer runs."""
        peer = self.peers[sender]
        peer.last_frame_at = now.monotonic
        peer.failure_detector.on_message(now.monotonic)
        if peer.up:
            return None
        peer.up = True
        self.forget_refusal(sender)
        return PeerChange.UP

    def on_heartbeat(self, sender: NodeId, heartbeat: NodeHeartbeat, now: Instant) -> PeerChange | None:
        """Record the identity in a heartbeat. Return RESTARTED if it comes from another process than before.

        A late heartbeat of an earlier incarnation is ignored. But which of two incarnations is the earlier one is only
        an assumption: the heartbeat of the later one may have arrived first. So an incarnation that was taken for the
        earlier one is accepted again when the other one has sent nothing for the timeout.
        """
        is_overtaken = self._is_overtaken(sender, heartbeat)
        if is_overtaken and heartbeat.extra and not heartbeat.pause_ms:
            return None  # a write sequence report has waited behind data, and would make the peer's clock look behind

        peer = self.peers[sender]
        peer.last_incarnation = heartbeat.incarnation
        if heartbeat.incarnation in peer.earlier_incarnations:
            if peer.was_heard_within(self._timeout_ms, now.monotonic):
                return None
            peer.earlier_incarnations.remove(heartbeat.incarnation)
        if peer.incarnation not in (0, heartbeat.incarnation):
            peer.earlier_incarnations.add(peer.incarnation)

        restarted = peer.boot not in (0, heartbeat.boot)
        is_this_node_late = now.monotonic - self.next_heartbeat_at > MISSED_HEARTBEATS * self._heartbeat_ms
        if restarted or not peer.up or is_this_node_late:
            peer.failure_detector.reset_interval()
        if peer.boot != heartbeat.boot:
            peer.heartbeats_to_skip = 0  # the new process ignores this node's messages until it has a heartbeat

        peer.boot = heartbeat.boot
        peer.incarnation = heartbeat.incarnation
        peer.last_frame_at = now.monotonic
        peer.newest_level = heartbeat.newest_level
        if not heartbeat.extra:
            peer.down_peers = heartbeat.down
            peer.regular_sent_at = heartbeat.monotonic
            peer.timings = heartbeat.timings
            peer.is_avoided = heartbeat.is_avoided
        peer.holds_level = heartbeat.holds_level
        peer.hold_left_ms = heartbeat.hold_left_ms
        peer.needed_level = heartbeat.needed_level
        peer.members_epoch = heartbeat.members_epoch
        peer.leader_zone = heartbeat.leader_zone
        peer.disk_condition = heartbeat.disk_condition
        peer.is_disk_full = heartbeat.is_disk_full or heartbeat.disk_condition is DiskCondition.FULL  # as 1.0 says it
        peer.lacks_feeds = heartbeat.lacks_feeds

        self._record_times(sender, heartbeat, now)
        if not is_overtaken:  # its write sequence would make the peer's disk look rolled back
            self._heartbeats[sender] = heartbeat
            self._record_disks(peer, heartbeat)
        return PeerChange.RESTARTED if restarted else None

    def _is_overtaken(self, sender: NodeId, heartbeat: NodeHeartbeat) -> bool:
        """Return whether a later heartbeat has arrived first, on another channel."""
        last = self._heartbeats.get(sender)
        if last is None or last.boot != heartbeat.boot:
            return False
        if not heartbeat.monotonic:
            return False  # an early release sends no time, and has only one connection

        is_earlier = (heartbeat.monotonic, heartbeat.write_sequence) < (last.monotonic, last.write_sequence)
        if heartbeat.extra:
            return is_earlier

        # Regular heartbeats share a channel. If their times go back, the machine was restored with its memory.
        return is_earlier and heartbeat.monotonic > self.peers[sender].regular_sent_at

    def _record_times(self, sender: NodeId, heartbeat: NodeHeartbeat, now: Instant) -> None:
        peer = self.peers[sender]
        peer.clock_ahead_ms = heartbeat.wall - now.wall - self.clocks.total_correction_ms
        peer.monotonic_clock.observe(heartbeat.monotonic, now.monotonic)
        if heartbeat.extra:
            # In an extra heartbeat, `pause_ms` announces that long steps may follow (`timeout_extension.py`).
            if heartbeat.pause_ms:
                self.extension.extend(now.monotonic, heartbeat.pause_ms)
            return

        peer.pause_ends_at = now.monotonic + heartbeat.pause_ms
        peer.failure_detector.on_heartbeat(now.monotonic, heartbeat.pause_ms)
        peer.round_trip.on_echo(heartbeat.echo, now.monotonic)
        peer.round_trip.inherit(heartbeat.shortest_round_trip_ms, now.monotonic)

        self.clocks.add_missed_time(sender, heartbeat, now.monotonic)
        # The choice sorts the clocks of all peers, which is too much work for every heartbeat of every peer.
        is_urgent = self.clocks.on_heartbeat(sender, heartbeat.wall, now.monotonic)
        if is_urgent or not peer.up:
            self.clocks.choose_reference(self.peers, {sender, *self._peers_up()})

    def _record_disks(self, peer: Peer, heartbeat: NodeHeartbeat) -> None:
        seen = heartbeat.seen
        peer.has_checked_disk |= seen is None or seen.incarnation == self.identity.incarnation
        peer.knows_this_start = seen is not None and seen.boot == self.identity.boot

        if self.disk_history is not None and heartbeat.incarnation not in peer.disks:
            peer.first_seen_at[heartbeat.incarnation] = self.disk_history.persisted
        _check_disk(peer, heartbeat)
        if len(peer.disks) > 1 and heartbeat.has_recovered and not peer.is_behind:
            self._mark_replaced_disks(peer, seen)

    def _mark_replaced_disks(self, peer: Peer, echo: DiskSeen | None) -> None:
        """Record that the peer's other disks lack what its present one acknowledges, however far they were written.

        The heartbeat may be a late one of an earlier disk. So it counts against another disk only if it returns a
        write sequence that this node has reached after it first saw that disk.
        """
        if echo is None or self.disk_history is None or echo.incarnation != self.identity.incarnation:
            return
        for incarnation, seen in peer.disks.items():
            is_earlier = peer.first_seen_at.get(incarnation, self.disk_history.opened_at) < echo.write_sequence
            if incarnation != peer.incarnation and is_earlier and seen.write_sequence != REPLACED:
                peer.disks[incarnation] = DiskSeen(seen.incarnation, seen.boot, REPLACED)

    def founding(self) -> ClusterFormation | None:
        """Return the new content of the manifest, if the last heartbeats changed it."""
        return next_manifest(self.identity, self._heartbeats, len(self.peers))

    def is_up(self, peer: NodeId) -> bool:
        """Return whether a peer is up. False for this node itself."""
        return peer in self.peers and self.peers[peer].up

    def reaches_majority(self, replicas: Collection[NodeId]) -> bool:
        """Return whether more than half of these replicas are up; this node counts as up."""
        up = sum(replica == self.identity.me or self.is_up(replica) for replica in replicas)
        return up >= majority_of(len(replicas))

    def is_lacking_feeds(self, node: NodeId) -> bool:
        """Return whether this node or a running peer lacks past writes that another replica has."""
        return self.lacks_feeds if node == self.identity.me else self.is_up(node) and self.peers[node].lacks_feeds

    def has_checked_disk(self, peer: NodeId) -> bool:
        """Return whether a peer has said, since this node's start, what it knows of this node's disk."""
        return peer not in self.peers or self.peers[peer].has_checked_disk

    def awaits_heartbeat(self, peer: NodeId) -> bool:
        """Return whether the first heartbeat of a peer may still arrive, and prove that this disk is an older copy."""
        return not (self.has_checked_disk(peer) or self.is_down(peer))

    def is_down(self, peer: NodeId) -> bool:
        """Return whether a peer is down. False as long as it may still send its first message to this node."""
        if peer not in self.peers:
            return peer in self._removed
        return not self.peers[peer].up and peer not in self._not_seen_yet

    def suspicion(self, peer: NodeId, now: Millis) -> float:
        """Return how likely a peer has failed (`PhiAccrualDetector`), whether it counts as down or not."""
        return self.peers[peer].failure_detector.phi(now) if peer in self.peers else 0.0

    def slowness(self, peer: NodeId, now: Millis) -> float:
        """Return 0 for a responsive peer. Otherwise, the higher the result, the later it should be asked."""
        known = self.peers.get(peer)
        return 0.0 if known is None else self._doubt_about(known, now)

    def handicap_ms(self, name: NodeId) -> float:
        """Return how much farther away another replica may be, and still be asked before this peer."""
        peer = self.peers[name]
        if peer.disk_condition is DiskCondition.STALLED:
            return inf
        if not peer.is_avoided or peer.timings is None:
            return 0.0
        return NEAR_MS + max(peer.timings.disk_us, peer.timings.links_us) / 1_000

    def _doubt_about(self, peer: Peer, now: Millis) -> float:
        """Return how likely a peer has failed if that is enough to prefer others, else 0."""
        if peer.last_frame_at is None or now - peer.last_frame_at <= self._heartbeat_ms:
            return 0.0  # a silence within the usual interval is no reason for suspicion

        level = peer.failure_detector.phi(now)
        return level if level >= SLOW_PHI else 0.0

    def longest_round_trip_ms(self, nodes: Iterable[NodeId]) -> int:
        return max((self.peers[node].round_trip.ms for node in nodes if self.is_up(node)), default=0)

    def is_avoided(self, node: NodeId) -> bool:
        """Return whether other nodes should serve in place of a peer, or of this node."""
        if node == self.identity.me:
            return self.avoided_for is not None
        peer = self.peers[node]
        return peer.is_avoided or peer.disk_condition is DiskCondition.STALLED

    def substitutes_in_stall(self, replicas: Iterable[NodeId]) -> tuple[NodeId, ...]:
        """Return the replicas to which this node forwards its requests: none, unless it is avoided for its disk.

        A forwarded request would still need its CPU and its links.
        """
        if self.avoided_for is not Part.DISK:
            return ()
        near = (node for node in replicas if node not in self.too_distant)
        return tuple(node for node in near if self.is_up(node) and not self.is_avoided(node))

    def peers_with_other_leader_zone(self) -> list[NodeId]:
        return [name for name in self._peers_up() if self.peers[name].leader_zone not in (None, self.leader_zone)]

    def agreed_leader_zone(self) -> str:
        """Return the zone that all running nodes prefer for leaders; empty if there is none."""
        return "" if self.peers_with_other_leader_zone() else self.leader_zone

    def is_any_peer_away(self, now: Millis) -> bool:
        """Return whether a peer is down, or likely to have failed."""
        return any(not peer.up or self._doubt_about(peer, now) for peer in self.peers.values())

    def on_link_lost(self, peer: NodeId) -> bool:
        """Mark a peer whose connection closed as down until its next frame. Return whether it was up."""
        known = self.peers.get(peer)
        if known is None or not known.up:
            return False
        known.mark_down()
        return True

    def check_timeouts(self, now: Instant) -> tuple[bool, list[NodeId]]:
        """Return whether heartbeats are due, and the peers that have exceeded the timeout since the last call."""
        if not self.is_heartbeat_due(now.monotonic):
            return False, []
        self.next_heartbeat_at = next_tick(now.monotonic, self._heartbeat_ms)
        timeout_ms = self._timeout_ms + self.extension.ms_at(now.monotonic)
        silent = [
            name
            for name, peer in self.peers.items()
            if peer.up and not peer.was_heard_within(timeout_ms, now.monotonic)
        ]
        for name in silent:
            self.peers[name].mark_down()
        self._down = [name for name, peer in self.peers.items() if not peer.up]
        self.clocks.choose_reference(self.peers, self._peers_up())
        return True, silent + self._never_seen(now.monotonic)

    def reaches(self, name: NodeId) -> bool:
        """Return whether a peer is up, and does not report this node as down."""
        return self.is_up(name) and self.identity.me not in self.peers[name].down_peers

    def update_cut_off(self) -> bool:
        """Update `cut_off_from`, and return whether it has changed. A link counts only if it works both ways."""
        me = self.identity.me
        unreached = [
            name for name, peer in self.peers.items() if (me in peer.down_peers if peer.up else self.is_down(name))
        ]
        members = len(self.peers) + 1
        has_majority = 2 * (members - len(unreached)) > members

        before = self.cut_off_from
        self.cut_off_from = () if has_majority else tuple(unreached)
        return self.cut_off_from != before

    def _peers_up(self) -> list[NodeId]:
        return [name for name, peer in self.peers.items() if peer.up]

    def _never_seen(self, now: Millis) -> list[NodeId]:
        """Return peers that sent nothing since this node's start, once, when the timeout is over."""
        if not self._not_seen_yet:
            return []
        self._started_at = now if self._started_at is None else self._started_at
        self._not_seen_yet = {name for name in self._not_seen_yet if not self.is_up(name)}
        may_be_copy = now < self._contested_until and not self._peers_up()
        if now - self._started_at <= self._timeout_ms or may_be_copy:
            return []
        never = sorted(self._not_seen_yet)
        self._not_seen_yet = set()
        return never

    @property
    def awaits_clock_check(self) -> bool:
        """Whether no heartbeat has confirmed this node's clock, but a peer may be about to send one."""
        return not self.clocks.is_checked and not all(map(self.is_down, self.peers))

    @property
    def is_clock_confirmed(self) -> bool:
        """Whether the clock was compared with that of a peer. Nothing else can confirm that it is right."""
        return bool(self.peers) and self.clocks.is_checked

    def check_time(self, caller_wall: int, now: Instant) -> None:
        """Raise NotReady if peers or a caller show that this node may be behind, and heartbeats may correct that."""
        if self.clocks.is_catching_up(now, within_ms=2 * self._heartbeat_ms):
            raise NotReady("the node's clock is behind, and is being corrected; nothing was written: try again")
        if self.is_clock_confirmed:
            self._caller_clocks.check(caller_wall, now)

    def clock_ahead_ms(self) -> int:
        """Return the milliseconds by which this node's clock is ahead of most peers; 0 if it is not.

        Peers that are down count only in favour of this clock: the ones that are up may be behind.
        """
        up = [-peer.clock_ahead_ms for peer in self.peers.values() if peer.up]
        known = [-peer.clock_ahead_ms for peer in self.peers.values() if peer.up or peer.boot]
        return max(self.clocks.correction_ms, min(_exceeded_by_most(up), _exceeded_by_most(known)))

    def configure_running_time(self, *, is_enabled: bool) -> None:
        majority = majority_of(len(self.peers) + 1)
        self.running_time.configure(is_enabled=is_enabled, majority=majority, peers_up=self._peers_up())

    def time_ahead_ms(self, now: Instant) -> int:
        """Return how far the time of leader mode is ahead of the wall clock, outside a step.

        While a jump of the clock is held, that can be negative.
        """
        held_ms = self.clocks.jump.held_ms
        held = Instant(now.monotonic, Millis(self.clocks.corrected(now).wall - held_ms))
        return self.running_time.distance_ms(held) - held_ms

    def clock_behind_ms(self) -> int:
        """Return the milliseconds by which this node's clock is behind most peers that are up; 0 if it is not."""
        return _exceeded_by_most([peer.clock_ahead_ms for peer in self.peers.values() if peer.up])


def _exceeded_by_most(values: list[int]) -> int:
    """Return the largest number that more than half of the values reach, and at least 0."""
    return max(0, sorted(values)[(len(values) - 1) // 2]) if values else 0


def _check_disk(peer: Peer, heartbeat: NodeHeartbeat) -> None:
    """Compare a peer's disk with its last known state, which is kept as a proof for the peer if the disk is behind."""
    seen = peer.disks.get(heartbeat.incarnation)
    if seen is not None and seen.write_sequence == heartbeat.write_sequence and heartbeat.starts:
        boot, first = heartbeat.starts[-1]
        if boot == seen.boot and first <= seen.write_sequence:
            peer.is_behind = False
            return  # nothing was written since the last heartbeat
    peer.is_behind = (
        bool(heartbeat.starts)
        and seen is not None
        and refutes(heartbeat.starts, heartbeat.write_sequence, seen.boot, seen.write_sequence)
    )
    writer = writer_of(heartbeat.starts, heartbeat.write_sequence)
    if writer is not None and not peer.is_behind:
        peer.disks[heartbeat.incarnation] = DiskSeen(heartbeat.incarnation, writer, heartbeat.write_sequence)
