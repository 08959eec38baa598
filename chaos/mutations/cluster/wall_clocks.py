"""Rules for a node whose wall clock differs much from the others."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false, return_true, wrap_with
from kvstore.clocks import running_time
from kvstore.clocks.held_jump import HeldJump
from kvstore.clocks.hybrid_clock import HybridClock, wall_of
from kvstore.clocks.running_time import RunningTime
from kvstore.node.leader.group import partition_group, proposals
from kvstore.node.multileader.home_clock import HomeClock
from kvstore.node.peers import jump_evidence, peer_clocks
from kvstore.node.peers.caller_clocks import CallerClocks
from kvstore.node.peers.peer_clocks import PeerClocks


def _ignore_peers_that_are_down(choose_reference: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, peers, up: choose_reference(self, up, up)


def _one_node_decides(configure: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, **settings: configure(self, **settings | {"majority": 1})


def _ignore_callers_clock(convert: Callable[..., Any]) -> Callable[..., Any]:
    return lambda out, group, write: convert(out, group, write._replace(caller_wall=0))


def _ignore_inexact_callers(disputes: Callable[..., bool]) -> Callable[..., bool]:
    return lambda reading, held, jump: (
        abs(reading.wall - held.wall) <= jump.tolerance_ms and disputes(reading, held, jump)
    )


def _ignore_restarts(add_missed_time: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, peer, heartbeat, now: add_missed_time(self, peer, replace(heartbeat, boot=0), now)


RULES = (
    Rule(
        "time-does-not-stand-still",
        "In leader mode, the time runs on from a timestamp that is far ahead of the wall clock.",
        replace_with(RunningTime, "on_logged", do_nothing),
    ),
    Rule(
        "running-time-is-logged",
        "A time that is ahead of the wall clock is logged without writes, too.",
        replace_with(partition_group, "LOG_INTERVAL_MS", 10**9),
    ),
    Rule(
        "running-time-stops-without-logs",
        "A node that sees no log advance does not get ahead of the others.",
        replace_with(running_time, "UNLOGGED_MS_MAX", 10**9),
    ),
    Rule(
        "heartbeats-carry-the-running-time",
        "The nodes tell each other the time of leader mode.",
        replace_with(RunningTime, "on_report", do_nothing),
    ),
    Rule(
        "running-time-needs-a-majority",
        "A minority neither starts a time that is ahead of the wall clock, nor moves it.",
        wrap_with(RunningTime, "configure", _one_node_decides),
    ),
    Rule(
        "expiry-dates-follow-the-running-time",
        "A date of expiry is not reached early by a time that is ahead of the wall clock.",
        replace_with(proposals, "with_converted_dates", lambda out, group, write: write),
    ),
    Rule(
        "expiry-dates-follow-the-callers-clock",
        "A date is not moved if the caller's clock agrees with the logs.",
        wrap_with(proposals, "with_converted_dates", _ignore_callers_clock),
    ),
    Rule(
        "forward-jumps-are-held",
        "A single node, or a majority, does not follow a clock that jumps ahead before others confirm it.",
        replace_with(HeldJump, "begin_step", lambda self, now: now),
    ),
    Rule(
        "callers-dispute-a-jump",
        "A jump stays held once a caller has written with the earlier time.",
        replace_with(HeldJump, "dispute", do_nothing),
    ),
    Rule(
        "readers-dispute-a-jump",
        "A jump stays held while callers read with the earlier time.",
        replace_with(HeldJump, "is_older_than_waiting_requests", return_false),
    ),
    Rule(
        "waiting-reads-dispute-no-jump",
        "A read that may have waited during a pause of its node does not keep a jump held.",
        replace_with(HeldJump, "is_older_than_waiting_requests", return_true),
    ),
    Rule(
        "fast-callers-confirm-no-long-jump",
        "A caller ends the hold of a jump only if its time is nearer to the later one.",
        replace_with(jump_evidence, "_confirms", lambda reading, wall, jump: reading.wall - wall > jump.tolerance_ms),
    ),
    Rule(
        "inexact-callers-dispute-a-long-jump",
        "A jump stays held while the time of its callers is nearer to the earlier one.",
        wrap_with(jump_evidence, "_disputes", _ignore_inexact_callers),
    ),
    Rule(
        "gateways-wait-for-a-dispute",
        "A write that brings no time ends a hold only after the callers could dispute the jump.",
        replace_with(HeldJump, "have_writes_waited", return_true),
    ),
    Rule(
        "callers-confirm-a-jump",
        "A write of a caller with the later time does not get the earlier one.",
        replace_with(HeldJump, "follow", lambda self, held: held),
    ),
    Rule(
        "steps-use-the-peers-time",
        "No step uses a wall clock that is far ahead of most peers.",
        replace_with(PeerClocks, "corrected", lambda self, now: now),
    ),
    Rule(
        "clock-offsets-outlast-partitions",
        "A node that is cut off still compares its clock with those of its peers.",
        wrap_with(PeerClocks, "choose_reference", _ignore_peers_that_are_down),
    ),
    Rule(
        "late-heartbeats-keep-the-time",
        "Heartbeats that arrive late do not set a node's time back.",
        replace_with(peer_clocks, "SET_BACK_AFTER_MS", 0),
    ),
    Rule(
        "paused-nodes-wait-for-the-time",
        "A node accepts a write whose caller has a much later time only after its peers could report theirs.",
        replace_with(CallerClocks, "check", do_nothing),
        mode="multileader",
    ),
    Rule(
        "waiting-heartbeats-correct-the-time",
        "A node corrects its time as soon as it has read the heartbeats that arrived during its pause.",
        replace_with(peer_clocks, "JUMP_MS_MIN", 10**9),
        mode="leaderless",
    ),
    Rule(
        "writes-wait-for-new-heartbeats",
        "A node that has just found its clock behind accepts writes only after newer heartbeats could arrive.",
        replace_with(PeerClocks, "is_catching_up", return_false),
        mode="leaderless",
    ),
    Rule(
        "short-pauses-are-corrected",
        "A node that is a few seconds behind a majority uses the time of that majority.",
        replace_with(peer_clocks, "BEHIND_MS_MAX", 10**9),
        mode="leaderless",
    ),
    Rule(
        "one-peer-shows-a-pause",
        "A node whose clocks stood still learns the time from one peer while another is down.",
        replace_with(PeerClocks, "add_missed_time", do_nothing),
        mode="leaderless",
    ),
    Rule(
        "new-processes-show-no-pause",
        "The monotonic clock of a peer is not compared with that of its earlier process.",
        wrap_with(PeerClocks, "add_missed_time", _ignore_restarts),
    ),
    Rule(
        "outdated-time-sets-no-expiry",
        "A node that keeps the later time after most clocks were set back gives no value an expiry by it.",
        replace_with(PeerClocks, "is_time_outdated", return_false),
        mode="multileader",
    ),
    Rule(
        "future-stamps-expire-nothing",
        "A timestamp that is far ahead does not advance the time by which leaderless and multi-leader values expire.",
        replace_with(HybridClock, "expiry_time", lambda self, wall: max(wall, wall_of(self.latest))),
        mode="multileader",
    ),
    Rule(
        "offline-leaders-use-the-cluster-time",
        "An offline leader with a wrong clock timestamps writes and expires values by the time of its cluster.",
        replace_with(HomeClock, "follow", do_nothing),
        mode="multileader",
    ),
)
