"""Waits until a keyspace has delivered its decisions of two-phase commits, before it is dropped.

The anchor's log is the only record that a transaction has committed. Without it, a participant in another keyspace
would abort its share (`node/leader/transaction_coordinator.py`).
"""

import asyncio
from math import ceil
from typing import Final

from msgspec.msgpack import encode

from kvstore.core.commands import Status, decode_results
from kvstore.core.errors import ChangeIncomplete, UnknownKeyspace
from kvstore.core.ids import GroupId
from kvstore.core.text_format import quoted
from kvstore.core.transaction_messages import DecisionForgotten
from kvstore.node.requests import Acks, Failure, WriteRequest, Written
from kvstore.placement.keyspaces import Keyspace
from kvstore.server.grpc_api.maintenance import NodeHandle, now

WAIT_MS_MAX: Final = 5_000
"""The longest wait for one partition, unless elections take longer."""
SILENT_ELECTIONS: Final = 2
"""A partition that does not answer for this many election timeouts counts as lost."""
PARTITIONS_AT_ONCE: Final = 128
PAUSE_S: Final = 0.05
_QUERY: Final = encode(DecisionForgotten([]))


async def wait_for_decisions(host: NodeHandle, keyspace: Keyspace, deadline_ms: int) -> None:
    """Wait, up to half of `deadline_ms`, for the transactions that were decided before this call.

    Raises ChangeIncomplete if some are left, unless a partition did not answer: a keyspace that has lost its majority
    must be droppable, and that partition may be the missing participant. Also raises it if the time was too short to
    ask all partitions, or to tell such a loss from an election.
    """
    silent_ms = SILENT_ELECTIONS * host.config.raft.election_timeout_ms_max
    each_s = max(WAIT_MS_MAX, silent_ms) / 1000
    began, partitions = now(), iter(keyspace.partitions)
    ends_at, is_any_lost = began + deadline_ms / 2 / 1000, False
    found: set[bool | None] = set()

    async def wait_for_each() -> None:
        nonlocal ends_at, is_any_lost
        while (asked_at := now()) < ends_at and (partition := next(partitions, None)) is not None:
            has_time = ends_at - asked_at >= silent_ms / 1000
            found.add(answer := await _has_delivered(host, partition.group, min(ends_at, asked_at + each_s)))
            if answer is None and has_time:
                ends_at, is_any_lost = min(ends_at, began + each_s), True

    await asyncio.gather(*(wait_for_each() for _ in keyspace.partitions[:PARTITIONS_AT_ONCE]))
    if is_any_lost:
        return
    if False in found:
        raise ChangeIncomplete(
            f"nothing was dropped: transactions that {quoted(keyspace.name)} has committed have not reached another "
            "keyspace yet. Try again when that has a leader, or recover or drop it first"
        )
    if None in found or next(partitions, None) is not None:
        longer_s = ceil(2 * max(silent_ms, deadline_ms) / 1000) + 1
        raise ChangeIncomplete(
            f"nothing was dropped: a partition of {quoted(keyspace.name)} has not answered, and other keyspaces may "
            f"need its transactions. Try again with a timeout of at least {longer_s} s"
        )


async def _has_delivered(host: NodeHandle, partition: GroupId, ends_at: float) -> bool | None:
    """Return whether the partition has delivered its earlier decisions by this time; None if it never answered."""
    began = 0  # a stamp after those of all earlier decisions
    while (left_ms := int((ends_at - now()) * 1000)) > 0:
        answer = await host.request(WriteRequest(partition, _QUERY, Acks.MAJORITY), left_ms)
        if isinstance(answer, Written):
            (oldest,), began = decode_results(answer.results), began or answer.receipt.stamp
            if oldest.status == Status.WRITTEN or oldest.stamp > began:
                return True
        elif isinstance(answer, Failure) and isinstance(answer.error(), UnknownKeyspace):
            return True  # another call has dropped it
        elif isinstance(answer, Failure) and not answer.error().retryable:
            break
        await asyncio.sleep(PAUSE_S)
    return False if began else None
