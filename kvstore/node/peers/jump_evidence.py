"""Decides from the events of a step whether a jump of the wall clock stays held (`clocks/held_jump.py`).

It runs before the events are handled, so that a caller that has the later time never gets the earlier one.

The nodes of a cluster decide together. If one of them uses the later time, its timestamps would move the others anyway,
so they follow. That includes a node that has restarted, and one of 1.0, which holds no jump. A dispute reaches the
other nodes with the heartbeats.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple, TypeGuard

from kvstore.clocks.held_jump import WRITE_WAIT_MS, HeldJump
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import NotReady
from kvstore.core.ids import Instant
from kvstore.node.peers.liveness import Liveness
from kvstore.node.step.effects import (
    NODE_LEVEL,
    ClientRequest,
    Event,
    Forward,
    FrameArrived,
    NodeHeartbeat,
    PeerMessage,
)
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import AdmitRequest, Failure, PageRequest, ReadLevel, ReadRequest, Request, WriteRequest

_UNDECIDED: Final = (
    f"the node's clock has jumped ahead, and for up to {WRITE_WAIT_MS // 1000} s the node compares it with those of "
    "its clients; nothing was written: try again"
)


class Reading(NamedTuple):
    """The time on another clock."""

    wall: int
    disputes: bool = False
    """Whether it disputes the jump at once if it agrees with the held time."""
    is_of_caller: bool = False
    """Whether it is the time on a caller's clock."""
    is_of_node: bool = False
    """Whether a peer uses this time. Unlike the clock of a caller, it then moves the timestamps of this node."""


def weigh_jump_evidence(out: StepOutput, events: list[Event], liveness: Liveness) -> list[Event]:
    """Dispute the jump that is held, or follow it and replace the time of the step. Return the events to handle."""
    jump = liveness.clocks.jump
    readings = [reading for event in events for reading in _readings_in(event)]
    if any(_disputes(reading, out.now, jump) for reading in readings):
        jump.dispute()

    without_time = [event.request_id for event in events if _writes_without_time(event)]
    have_waited = jump.have_writes_waited(out.now)
    is_overdue = bool(without_time) and have_waited and not jump.is_disputed
    if is_overdue or any(_confirms(reading, out.now.wall, jump) for reading in readings):
        out.now = jump.follow(out.now)
        for peer in liveness.peers:  # until they know it, they refuse the timestamps of leaderless writes
            out.send(NODE_LEVEL, peer, liveness.heartbeat_for(peer, out.now, extra=True))
    elif not have_waited:
        # An early dispute does not end the wait: it may come from a write that was sent before a pause of the node.
        out.refusals += [(request_id, Failure.of(NotReady(_UNDECIDED))) for request_id in without_time]
        return [event for event in events if not _writes_without_time(event)]
    return events


def _writes_without_time(event: Event) -> TypeGuard[ClientRequest]:
    """Return whether the event writes, or prepares writes, for a gateway, an offline leader or a client of 1.0."""
    match event:
        case ClientRequest(request=WriteRequest(caller_wall=0)):
            return True
        case ClientRequest(request=ReadRequest(caller_wall=0) as read):
            return _begins_transaction(read)  # a queue takes its dates from this read
        case ClientRequest(request=AdmitRequest()):
            return True  # the offline leader then takes the node's time for its writes
    return False


def _confirms(reading: Reading, held_wall: int, jump: HeldJump) -> bool:
    """Return whether a reading ends the hold. A caller whose clock is a little fast is no evidence for a long jump."""
    return reading.wall - held_wall > (jump.tolerance_ms if reading.is_of_node else jump.held_ms / 2)


def _disputes(reading: Reading, held: Instant, jump: HeldJump) -> bool:
    """Return whether a reading keeps the jump held. A caller whose clock is a little wrong is evidence against it."""
    distance_ms = abs(reading.wall - held.wall)
    if reading.is_of_caller and jump.is_older_than_waiting_requests(held):
        return distance_ms <= jump.held_ms / 2
    return reading.disputes and distance_ms <= jump.tolerance_ms


def _readings_in(event: Event) -> Iterator[Reading]:
    match event:
        case ClientRequest(request=request):
            yield from _readings_in_request(request)
        case FrameArrived(messages=messages):
            for _, message in messages:
                yield from _readings_in_message(message)


def _readings_in_message(message: PeerMessage) -> Iterator[Reading]:
    match message:
        case NodeHeartbeat():
            yield Reading(message.wall - message.correction_ms, message.disputes_jump, is_of_node=True)
        case Forward():
            yield Reading(message.wall, is_of_node=True)  # it may overtake the heartbeat
            yield from _readings_in_request(message.request)


def _readings_in_request(request: Request) -> Iterator[Reading]:
    match request:
        case WriteRequest():
            has_clock = request.caller_wall > 0
            yield Reading(request.caller_wall, disputes=has_clock, is_of_caller=has_clock)
        case ReadRequest() | PageRequest():
            yield Reading(request.caller_wall, is_of_caller=request.caller_wall > 0)
            yield Reading(wall_of(Timestamp(request.as_of)))  # a later snapshot would be refused


def _begins_transaction(read: ReadRequest) -> bool:
    is_new_snapshot = read.level == ReadLevel.SNAPSHOT and not read.as_of
    return bool(read.lock or (is_new_snapshot and read.keys))  # the marks of a backup have no keys
