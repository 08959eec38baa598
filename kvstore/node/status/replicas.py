"""Describes the replicas of a node for its status report: one entry for each partition, in one form for all modes.

Each partition of a shared group gets an entry with the figures of the group's log. A cluster may have so many that only
the oldest are listed, and the others counted. A `Place` names a partition's keyspace and number; the metadata group and
shared groups have none. An entry's field `group` has the id of its partition, and `raft_group` that of the Raft group.
"""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from kvstore.core.ids import METADATA_GROUP, Instant, PartitionId, PartitionNumber, ReplicaSetId, level1_partition
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.metadata.state import Metadata
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.raft.group import RaftGroup
from kvstore.node.replicas.kinds import CausalReplica
from kvstore.node.replicas.registry import Replicas
from kvstore.node.status.document import PartitionStatus, PeerProgress
from kvstore.partitioning.keyspace_table import Place
from kvstore.replication.leaderless.anti_entropy.scheduler import Counts

LISTED_PARTITIONS_MAX = 4096
"""Reports list this many partitions of shared groups. Of the further ones they list one for each group."""


class ReplicaListing(NamedTuple):
    """The replicas of a node. The counts include the unlisted partitions, but not the metadata group."""

    entries: list[PartitionStatus]
    unlisted: dict[int, int]
    """The number of partitions without an entry, by their Raft group."""
    partition_count: int
    led_count: int


def list_replicas(replicas: Replicas, now: Instant) -> ReplicaListing:
    """Return an entry for the metadata group and each listed partition, and count those that are not listed."""
    entries: list[PartitionStatus] = []
    listed = listed_partitions(replicas.metadata)
    unlisted = {}
    unlisted_leads = 0

    for replica in replicas.raft_groups():
        status = _raft_status(replica, _place_of(replicas, level1_partition(replica.id)))
        if not isinstance(replica, SharedGroup):
            entries.append(status)
            continue
        entries += _partition_statuses(replica, listed[replica.id], status)
        if unlisted_count := replica.size - len(listed[replica.id]):
            unlisted[int(replica.id)] = unlisted_count
            unlisted_leads += unlisted_count * replica.raft.is_leader

    entries += [
        _leaderless_status(replica, _place_of(replicas, replica.id), now)
        for replica in replicas.leaderless_partitions()
    ]
    entries += [
        _multileader_status(replica, _place_of(replicas, replica.id)) for replica in replicas.multileader_partitions()
    ]

    partitions = [entry for entry in entries if entry.group != METADATA_GROUP]
    return ReplicaListing(
        entries,
        unlisted,
        partition_count=len(partitions) + sum(unlisted.values()),
        led_count=unlisted_leads + sum(entry.role == "leader" for entry in partitions),
    )


def listed_partitions(metadata: Metadata) -> dict[ReplicaSetId, list[Place]]:
    """Return the partitions of each shared group that reports list: the oldest ones, so all nodes list the same."""
    listed: dict[ReplicaSetId, list[Place]] = {group.id: [] for group in metadata.groups}
    left = LISTED_PARTITIONS_MAX
    without_entry = {group.id for group in metadata.groups if group.size}

    # Beyond the limit, each group that has partitions still gets one listed.
    for keyspace in metadata.keyspaces:
        if left <= 0 and not without_entry:
            break
        for number, partition in enumerate(keyspace.partitions):
            if partition.shared_group and (left > 0 or partition.shared_group in without_entry):
                listed[partition.shared_group].append(Place(keyspace, PartitionNumber(number), partition))
                without_entry.discard(partition.shared_group)
                left -= 1
    return listed


def _place_of(replicas: Replicas, partition_id: PartitionId) -> Place | None:
    return None if replicas.ring is None else replicas.ring.place_of(partition_id)


def _raft_status(group: RaftGroup, place: Place | None) -> PartitionStatus:
    state = group.state
    return PartitionStatus(
        group=group.id,
        keyspace=place.keyspace.name if place is not None else "",
        partition=place.number if place is not None else 0,
        role=group.raft.role.value,
        leader=group.raft.leader,
        term=group.raft.term,
        commit=group.raft.commit,
        applied=state.applied.index if state is not None else 0,
        last=group.raft.last.index,
        log_start=group.raft.log_start.index,
        standing="recovering" if group.replica_metadata.is_recovering else "voter",
        quiesced=group.raft.quiesced,
        unflushed_rows=state.dirty_rows if isinstance(state, PartitionState) else 0,
        raft_group=group.id,
        followers=[PeerProgress(*progress) for progress in group.raft.followers()],
        expired_rows=state.expired_rows if isinstance(state, PartitionState) else 0,
    )


def _partition_statuses(group: SharedGroup, places: list[Place], status: PartitionStatus) -> Iterator[PartitionStatus]:
    """Describe the partitions of a shared group in the same form, with the log of the group."""
    group_state = group.state
    for place in places:
        partition = place.partition
        state = group_state.partitions.states.get(partition.id) if group_state is not None else None
        yield msgspec.structs.replace(
            status,
            group=partition.id,
            keyspace=place.keyspace.name,
            partition=place.number,
            unflushed_rows=group_state.unflushed_rows(partition.id) if group_state is not None else 0,
            expired_rows=state.reclaimer.expired_rows if state is not None else 0,
        )


def _causal_status(partition: CausalReplica, place: Place | None, last: int, log_start: int) -> PartitionStatus:
    """Describe a replica of the other modes in the same form: it has no leader, and all that it has is committed."""
    return PartitionStatus(
        group=partition.id,
        keyspace=place.keyspace.name if place is not None else "",
        partition=place.number if place is not None else 0,
        role="replica",
        leader=None,
        term=0,
        commit=last,
        applied=partition.state.applied.index,
        last=last,
        log_start=log_start,
        standing="recovering" if partition.replica.state.is_recovering else "voter",
        quiesced=False,
        unflushed_rows=partition.state.dirty_rows,
        followers=[],
        damaged_rows=partition.replica.state.row_repair.found,
        lacks=partition.view.missing_function,
    )


def _leaderless_status(partition: LeaderlessPartition, place: Place | None, now: Instant) -> PartitionStatus:
    replica = partition.replica
    counts = replica.anti_entropy.counts if replica.anti_entropy is not None else Counts()
    hints: dict[str, int] = {peer: count for peer in replica.state.peers if (count := replica.hints.count(peer))}

    return msgspec.structs.replace(
        _causal_status(partition, place, replica.state.last.index, partition.state.flushed.index),
        mode="leaderless",
        replicas=sorted([replica.state.me, *replica.state.peers]),
        hints=hints,
        hints_dropped=replica.hints.dropped,
        read_repairs=replica.reads.repairs,
        exchanges=counts.exchanges,
        exchanged_keys=counts.pulled + counts.pushed,
        siblings_max=replica.state.sibling_counter.most_siblings,
        collected=replica.tombstone_collector.collected,
        kept_tombstones=replica.tombstone_collector.kept,
        staleness=replica.reads.staleness.last_hour(now.monotonic),
    )


def _multileader_status(partition: MultileaderPartition, place: Place | None) -> PartitionStatus:
    replica = partition.replica
    lags: dict[str, int] = {link.peer: lag for link in replica.state.peers if (lag := link.lag(replica.state))}

    return msgspec.structs.replace(
        _causal_status(partition, place, replica.state.log.last, replica.state.log.start_index),
        mode="multileader",
        replicas=sorted(replica.state.membership.serving),
        lag=lags,
        topology=replica.state.settings.topology,
        hub=replica.log_shipper.hub,
        lacks_second_copy=partition.lacks_second_copy,
    )
