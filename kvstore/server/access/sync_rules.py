"""The rights that offline leaders need: `read` and `write` on their prefix.

An offline leader is an embedded database that synchronizes a multi-leader keyspace, or the keys with a prefix. The
replica sends it only keys with its prefix (`replication/multileader/log_shipping.py`). This module checks the other
direction. Whatever the rights are, malformed records are refused, because they could stop a replica. The clock of an
offline leader may be ahead, so its writes wait until the clock of a node has reached them (`timestamps.py`).
"""

import asyncio
from typing import TYPE_CHECKING

from msgspec.structs import replace

from kvstore.access.rights import ALL_RIGHTS, Right
from kvstore.clocks.causality import Sibling
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import Corruption, MalformedFrame
from kvstore.core.ids import PartitionId
from kvstore.core.text_format import quoted
from kvstore.node.causal.client_records import checked_change_set, checked_record
from kvstore.node.replicas.registry import Replicas
from kvstore.replication.multileader.actors import actor_of
from kvstore.replication.multileader.change_sets import ChangeSet
from kvstore.replication.multileader.messages import Applied, Commits, FetchState, Message, StateFetched, Truncated
from kvstore.server.access.caller import Caller
from kvstore.server.access.operation_ids import change_set_with_ids_of
from kvstore.server.access.timestamps import ms_ahead

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime

Messages = list[tuple[PartitionId, Message]]


def check_offline_leader(caller: Caller, keyspace: str, prefix: bytes) -> None:
    """Raise PermissionDenied unless the caller may lead the keys with this prefix, or the errors of `Caller.check`."""
    caller.require(Right.READ, keyspace, prefix)
    caller.require(Right.WRITE, keyspace, prefix)


async def admit_sync_messages(caller: Caller, runtime: "NodeRuntime", messages: Messages) -> Messages:
    """Check the messages of an offline leader, wait for the time of its writes, and return what the replicas get.

    Raises PermissionDenied, InvalidRequest or ClockTooFarAhead.
    """
    while True:
        try:
            writes = [
                (partition_id, _checked_siblings(caller, runtime.node.replicas, partition_id, each))
                for partition_id, each in messages
            ]
        except Corruption as error:
            raise MalformedFrame(str(error)) from error
        ahead_ms = max((ms_until_due(runtime, partition_id, siblings) for partition_id, siblings in writes), default=0)
        if not ahead_ms or caller.rights is ALL_RIGHTS:
            return [
                (partition_id, _with_own_ids(caller, runtime.node.replicas, partition_id, each))
                for partition_id, each in messages
            ]
        await asyncio.sleep(ahead_ms / 1000)


def ms_until_due(runtime: "NodeRuntime", partition_id: PartitionId, writes: list[Sibling]) -> int:
    """Return the milliseconds until the clock of a node or of the partition has reached the timestamps of these writes.
    Raises ClockTooFarAhead.
    """
    timestamp = Timestamp(max((each.timestamp for each in writes), default=0))
    partition = runtime.node.replicas.multileader_partition(partition_id)
    if partition is not None and wall_of(timestamp) <= wall_of(partition.replica.state.clock.latest):
        return 0
    return ms_ahead(runtime.node, runtime.now().wall, timestamp)


def _with_own_ids(caller: Caller, replicas: Replicas, partition_id: PartitionId, message: Message) -> Message:
    """Give the writes the operation ids of the user. A leader of all keys may forward the writes of others."""
    if not isinstance(message, Commits) or caller.has_all_keys(replicas.place_of(partition_id).keyspace.name):
        return message
    return replace(message, change_sets=[change_set_with_ids_of(caller.name, data) for data in message.change_sets])


def _checked_siblings(caller: Caller, replicas: Replicas, partition_id: PartitionId, message: Message) -> list[Sibling]:
    """Check a message, and return its writes.

    Hash trees and records of a state transfer cover all keys. A leader with a prefix neither requests nor sends them.
    """
    settings = replicas.place_of(partition_id).keyspace.settings
    if isinstance(message, Commits):
        change_sets = [checked_change_set(data, merges=settings.merges) for data in message.change_sets]
        if not caller.has_all_keys(settings.name):
            for change_set in change_sets:
                _check_change_set(caller, settings.name, change_set)
                _check_actor(caller, settings.name, change_set, message.proof)
        return [change.sibling for change_set in change_sets for change in change_set.changes]

    if not isinstance(message, Applied | Truncated | FetchState):
        check_offline_leader(caller, settings.name, b"")
    records = message.records if isinstance(message, StateFetched) else ()
    checked = [checked_record(key, record, merges=settings.merges) for key, record in records]
    return [sibling for versions in checked for sibling in versions.siblings]


def _check_change_set(caller: Caller, keyspace: str, change_set: ChangeSet) -> None:
    if change_set.left_out:  # it would take the place of writes to other keys
        check_offline_leader(caller, keyspace, b"")
    for change in change_set.changes:
        caller.require(Right.WRITE, keyspace, change.key)


def _check_actor(caller: Caller, keyspace: str, change_set: ChangeSet, proof: int) -> None:
    """Check that all dots of a change set belong to the actor of the proof.

    The proof is the sender's secret, and its actor is a hash of it (`replication/multileader/actors.py`). Writes under
    the name of another actor would take the place of that actor's own writes.
    """
    if change_set.origin != actor_of(proof):
        raise caller.denied(
            f"read and write on all keys of keyspace {quoted(keyspace)} to send writes without the proof of their "
            "actor. If an older version wrote them, open the database once as a user with these rights and call sync"
        )
    if any(
        each.sibling.dot != (change_set.origin, number)
        for number, each in enumerate(change_set.changes, change_set.first)
    ):
        raise MalformedFrame("a write has a dot that does not belong to its change set")
