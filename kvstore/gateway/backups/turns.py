"""Decides when a node takes a scheduled backup, and what it writes into the schedule (pure).

The nodes take turns a few seconds apart. The first turn belongs to the node of the last success, so that a chain in a
local folder continues. After a failure it belongs to the next node, which may have the credentials or the free space.
A node that is down lets its turn pass.
"""

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from kvstore.client.backup.schedule_state import Failure, Lease, ScheduleState, Success
from kvstore.gateway.backups.messages import Outcome

TURN_MS: Final = 5_000
LEASE_MS: Final = 15_000


def turn_ms(state: ScheduleState, me: str, nodes: Collection[str], now_ms: int) -> int:
    """Return the time from which this node may take the lease."""
    order = sorted({me, *nodes})
    due_ms = state.due_ms(now_ms)
    if (lease := state.lease) is not None:
        order.sort(key=lambda node: node <= lease.node)
        is_from_wrong_clock = lease.renewed_ms > now_ms + 4 * LEASE_MS
        due_ms = 0 if is_from_wrong_clock else lease.renewed_ms + LEASE_MS
    elif (failure := state.failure) is not None:
        order.sort(key=lambda node: node <= failure.node)
    elif (success := state.success) is not None:
        order.sort(key=lambda node: node < success.node)
    return due_ms + TURN_MS * order.index(me)


def is_copy(state: ScheduleState, addresses: Collection[str]) -> bool:
    """Return whether the nodes with these addresses may run on copies of the directories, beside the original."""
    return bool(state.addresses) and set(state.addresses).isdisjoint(addresses)


def claimed(state: ScheduleState, lease: Lease) -> ScheduleState:
    """Return the state with a new lease. One that has expired counts as a failure."""
    if state.lease is not None:
        lost = Outcome(error_code="Interrupted", error="the node has stopped or was cut off during the backup")
        state = ended(state, state.lease, lost, lease.began_ms)
    return replace(state, lease=lease)


def holds(state: ScheduleState, lease: Lease) -> bool:
    return state.lease is not None and (state.lease.node, state.lease.began_ms) == (lease.node, lease.began_ms)


def renewed(state: ScheduleState, lease: Lease, now_ms: int) -> ScheduleState:
    return replace(state, lease=replace(lease, renewed_ms=now_ms))


def ended(state: ScheduleState, lease: Lease, outcome: Outcome, now_ms: int) -> ScheduleState:
    """Return the state after the run with this lease."""
    success = state.success
    if outcome.backup:
        success = Success(lease.node, lease.began_ms, now_ms, outcome.backup, outcome.warnings)
    failure = None
    if outcome.error_code:
        before = 0 if state.failure is None else state.failure.count
        failure = Failure(lease.node, now_ms, outcome.error_code, outcome.error, before + 1)
    return replace(state, lease=None, success=success, failure=failure)
