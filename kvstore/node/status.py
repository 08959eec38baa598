"""The status report of a node: one JSON document for the shell, `/api/v1/status` and monitoring."""

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING

import msgspec

from kvstore.core.ids import METADATA_GROUP, GroupId, Instant, NodeId, PartitionId
from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.state.state_machine import PartitionState
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.member_status import (
    MemberStatus,
    MoveStatus,
    incomplete_keyspaces_problems,
    lost_partitions_problems,
    members_status,
    moves_status,
    partitions_lacking_replicas,
)
from kvstore.node.metadata.level_raise import LevelStatus
from kvstore.node.metadata.state import Metadata, is_being_founded
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.readiness import counted_replicas
from kvstore.node.replicas.raft_group import RaftGroup
from kvstore.node.storage.disk_space import NEARLY_FULL_BYTES
from kvstore.node.storage.lost_writes import Loss
from kvstore.node.storage.scrubber import ScrubStatus
from kvstore.placement.keyspace_table import Place
from kvstore.replication.leaderless.anti_entropy.scheduler import Counts
from kvstore.replication.leaderless.hedging import HedgingCounts
from kvstore.replication.leaderless.staleness import StalenessCounts
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.replica import MultileaderReplica
from kvstore.replication.raft.leader import ProgressState
from kvstore.storage.group_metadata import BEHIND

if TYPE_CHECKING:
    from kvstore.node.node import Node

NEARLY_FULL_PART = 10
"""A disk is nearly full if less than `NEARLY_FULL_BYTES` are free, or less than this part of its capacity."""
RECOVERY_ADVICE = "keep the other nodes running, or run kvstore cluster recover if their disks are lost, too"
STALLED_DISK = "the disk has stalled, so other nodes lead where they can; check the device and its load"
LISTED_PARTITIONS_MAX = 4096
"""Reports list this many partitions of shared groups. Of the further ones they list one for each group."""


class PeerStatus(msgspec.Struct, frozen=True):
    """Another node, as seen by this one."""

    up: bool
    heard_ms_ago: int | None
    clock_ahead_ms: int
    suspicion: float
    """How likely it has failed: φ of `node/members/liveness.py`. From 3 on, other nodes are preferred."""
    patience_ms: int
    """How long leaderless reads wait for it before they query one more replica."""


class PeerProgress(msgspec.Struct, frozen=True):
    """Progress of a follower, as known to its leader."""

    node: str
    pace: str
    match: int
    next: int
    inflight: int
    recovering: bool
    down: bool


class GroupStatus(msgspec.Struct, frozen=True):
    """One replica on this node."""

    group: int
    keyspace: str
    partition: int
    role: str
    leader: str | None
    term: int
    commit: int
    applied: int
    last: int
    log_start: int
    standing: str
    quiesced: bool
    unflushed_rows: int
    followers: list[PeerProgress]
    """What the leader knows of the others; empty on followers."""
    mode: str = "leader"
    expired_rows: int = 0
    """Leader mode: expired values that this node has removed from its disk."""
    replicas: list[str] = []
    """Leaderless and multileader: the nodes of all replicas, this one included."""
    hints: dict[str, int] = {}
    """Leaderless: keys with hints for other replicas, by replica."""
    hints_dropped: int = 0
    read_repairs: int = 0
    exchanges: int = 0
    """Leaderless: comparisons with other replicas that this one began and completed."""
    exchanged_keys: int = 0
    """Leaderless: keys that these comparisons repaired, on either side."""
    siblings_max: int = 0
    """Leaderless: the largest number of siblings that a key had here."""
    damaged_rows: int = 0
    collected: int = 0
    """Leaderless: tombstones removed since the start."""
    staleness: StalenessCounts | None = None
    """Leaderless: how stale replicas were, as found by reads of two or more of them in the last hour."""
    lacks: str = ""
    """The merge function of the keyspace, if this node does not have it. The replica then answers no clients."""
    lag: dict[str, int] = {}
    """Multileader: writes applied here that other leaders did not have on disk at their last message, by leader."""
    topology: str = ""
    """Multileader: which leaders send their writes to which others."""
    hub: str | None = None
    """The hub of a star topology at present, as known to this leader."""
    raft_group: int | None = None
    """Leader mode: the group that carries the partition. Term, indexes and followers are those of its log."""


class HintsStatus(msgspec.Struct, frozen=True):
    """Hints of leaderless replicas and of this node as a fallback node; counts are since the start."""

    waiting: dict[str, int]
    """Keys for which replicas on this node have hints in memory, by target."""
    kept: dict[str, int]
    """Hints on disk for partitions without a replica on this node, by target."""
    returned: int
    dropped: int
    """Hints for which there was no space, or whose target is gone. Anti-entropy repairs their keys."""
    refused: int
    """Records that were not accepted as hints, by this node or by others at its request."""


class ConflictsStatus(msgspec.Struct, frozen=True):
    """The conflict ledger of this node; counts are since the start."""

    dropped: dict[str, int]
    """Values that were dropped or refused here, by reason."""
    kept: int
    """Entries that can be listed and restored, older ones included."""
    kept_bytes: int
    pushed_out: int
    """Entries that were removed before their time, for lack of space."""


class TransactionsStatus(msgspec.Struct, frozen=True):
    """Transactions in the partitions that this node leads; counts are since its start."""

    committed: int
    """Transactions that the partitions of this node committed."""
    refused: int
    """Transactions that failed because of a conflict."""
    recovered: int
    """Transactions that their coordinator left open when it was lost, and that a participant ended."""
    prepared: int
    """Transactions that are prepared here and wait for a decision elsewhere. They lock keys."""
    locked_keys: int


class MergeFunctionStatus(msgspec.Struct, frozen=True):
    """Work of a merge function since the node's start."""

    merges: int
    """Keys whose siblings became one value."""
    failures: int
    """Keys whose siblings stayed, because the function failed."""
    last_failure: str


class OfflineLeaderStatus(msgspec.Struct, frozen=True):
    """An offline leader (`placement/nodes.py`); in an embedded database, a node of the home cluster."""

    name: str
    keyspace: str
    prefix: str
    connected: bool
    lag: int | None
    """Writes applied here that it lacked at its last message to this node; None without a message since the start."""
    heard_ms: int
    """Time of that message, in ms since 1970; 0: unknown."""


class NodeStatus(msgspec.Struct, frozen=True):
    """The whole report. `healthy` is this node's own view: it knows of no `problems`."""

    node: str
    cluster: str
    timeline: int
    zone: str
    incarnation: str
    founded: bool
    ready: bool
    healthy: bool
    problems: list[str]
    epoch: int
    leads: int
    replicas: int
    requests_open: int
    bytes_open: int
    storage_bytes: int
    storage_bytes_max: int
    clock_ahead_ms: int
    peers: dict[str, PeerStatus]
    hints: HintsStatus
    hedged: HedgingCounts
    merge_functions: dict[str, MergeFunctionStatus]
    """The merge functions of this node, by NAME@VERSION."""
    groups: list[GroupStatus]
    scrub: ScrubStatus
    conflicts: ConflictsStatus
    transactions: TransactionsStatus
    format_level: LevelStatus
    outside: list[OfflineLeaderStatus] = []
    """Multileader: the offline leaders."""
    unlisted: dict[int, int] = {}
    """Partitions that `groups` leaves out, by their Raft group. They have the state of its listed ones."""
    keyspaces: int = 0
    warnings: list[str] = []
    """What an operator should change, though the node is healthy: certificates, and missing protection."""
    members: dict[str, MemberStatus] = {}
    moves: list[MoveStatus] = []
    partitions_lacking_replicas: int = 0
    quotas: dict[str, tuple[int, int]] = {}
    """The size and the quota of each keyspace that has one, and a replica here."""
    redis: str = ""
    """The address at which the node listens for Redis clients; empty: none."""
    operations: dict[str, int] = {}
    """Operations that the node has served since its start, by kind."""
    call_durations: dict[str, list[int]] = {}
    """Reads and writes since its start, in each bucket of `kvstore_request_seconds`; not cumulative."""
    storage_free_bytes: int = 0
    lost_writes: list[Loss] = []
    """The losses that no operator has acknowledged."""


def node_status(node: "Node", now: Instant) -> NodeStatus:
    """Build the report of a node."""
    ring = node.ring
    groups: list[GroupStatus] = []
    listed, unlisted, unlisted_leads = listed_partitions(node.replicas.metadata), {}, 0
    for host in node.replicas.raft_groups():
        status = _group_status(node, host)
        if not isinstance(host, SharedGroup):
            groups.append(status)
            continue
        groups += _partition_statuses(host, listed[host.group], status)
        if rest := host.size - len(listed[host.group]):
            unlisted[int(host.group)] = rest
            unlisted_leads += rest * host.raft.is_leader
    groups += [_leaderless_status(node, host, now) for host in node.replicas.leaderless_partitions()]
    groups += [_multileader_status(node, host) for host in node.replicas.multileader_partitions()]
    problems = problems_of(node)
    return NodeStatus(
        node=node.me,
        cluster=node.config.cluster.id,
        timeline=ring.timeline if ring is not None else 0,
        zone=node.config.node.zone,
        incarnation=f"{node.identity.incarnation:016x}",
        founded=node.identity.founded,
        ready=node.is_ready,
        healthy=not problems,
        problems=problems,
        epoch=ring.epoch if ring is not None else 0,
        leads=unlisted_leads + sum(group.role == "leader" and group.group != METADATA_GROUP for group in groups),
        replicas=sum(unlisted.values()) + sum(group.group != METADATA_GROUP for group in groups),
        requests_open=node.open_requests.requests_open,
        bytes_open=node.open_requests.bytes_open,
        storage_bytes=node.engine.size_bytes(),
        storage_bytes_max=node.config.storage.map_bytes_max,
        clock_ahead_ms=node.open_requests.clock_ahead_ms,
        peers={
            name: PeerStatus(
                peer.up,
                None if peer.last_frame_at is None else now.monotonic - peer.last_frame_at,
                peer.clock_ahead_ms,
                round(peer.failure_detector.phi(now.monotonic), 1),
                node.replicas.hedging.delay_ms(name, now.monotonic),
            )
            for name, peer in node.liveness.peers.items()
        },
        hints=hints_status(node),
        hedged=node.replicas.hedging.counts,
        merge_functions={
            str(each.function): MergeFunctionStatus(each.merges, each.failures, each.last_failure)
            for each in node.functions
        },
        groups=groups,
        scrub=node.scrubber.status,
        conflicts=conflicts_status(node),
        transactions=transactions_status(node),
        outside=offline_leaders_status(node),
        format_level=node.level_raise.status,
        unlisted=unlisted,
        warnings=node.warnings,
        keyspaces=len(node.replicas.metadata.keyspaces),
        members=members_status(node),
        moves=moves_status(node),
        partitions_lacking_replicas=partitions_lacking_replicas(node),
        quotas=node.quota_meter.usage(),
        redis=node.config.listen.redis if node.config.listen is not None else "",
        operations=dict(node.operations),
        call_durations=node.call_durations,
        lost_writes=node.lost_writes.losses,
        storage_free_bytes=max(0, node.disk_space.free_bytes),
    )


def listed_partitions(metadata: Metadata) -> dict[GroupId, list[Place]]:
    """Return the partitions of each shared group that reports list: the oldest ones, so all nodes list the same."""
    listed: dict[GroupId, list[Place]] = {group.id: [] for group in metadata.groups}
    left, missing = LISTED_PARTITIONS_MAX, {group.id for group in metadata.groups if group.size}
    for keyspace in metadata.keyspaces:
        if left <= 0 and not missing:
            break
        for number, partition in enumerate(keyspace.partitions):
            if partition.carrier and (left > 0 or partition.carrier in missing):
                listed[partition.carrier].append(Place(keyspace, PartitionId(number), partition))
                missing.discard(partition.carrier)
                left -= 1
    return listed


def transactions_status(node: "Node") -> TransactionsStatus:
    """Sum up the transactions of all partitions that this node leads."""
    hosts = [host for host in node.replicas.leader_partitions(only_used=True) if host.admission.is_transactional]
    leading = [
        group for group in node.replicas.raft_groups() if isinstance(group, PartitionGroup) and group.raft.is_leader
    ]
    states = [group.state_of(number) for group in leading for number in group.with_open_transactions()]
    return TransactionsStatus(
        committed=sum(host.admission.committed for host in hosts),
        refused=sum(host.admission.refused for host in hosts),
        recovered=node.transaction_coordinators.recovered,
        prepared=sum(len(state.open.locks.prepared) for state in states if state is not None),
        locked_keys=sum(len(host.admission.locks) for group in leading for host in group.active.values()),
    )


def offline_leaders_status(node: "Node") -> list[OfflineLeaderStatus]:
    """Describe the offline leaders of all partitions on this node."""
    links: dict[tuple[str, NodeId], list[tuple[MultileaderReplica, Link]]] = {}
    for host in node.replicas.multileader_partitions():
        for link in host.replica.links.values():
            if link.offline_relation is not None:
                links.setdefault((host.keyspace.name, link.peer), []).append((host.replica, link))
    found = []
    for (keyspace, peer), here in sorted(links.items()):
        relation = here[0][1].offline_relation
        lags = [link.lag(replica) for replica, link in here if link.ever_sent_vector]
        found.append(
            OfflineLeaderStatus(
                name=peer,
                keyspace=keyspace,
                prefix=relation.prefix.decode(errors="replace") if relation is not None else "",
                connected=any(peer not in replica.down for replica, _ in here),
                lag=sum(lags) if lags else None,
                heard_ms=node.replicas.offline_leader_message_at.get(peer, 0),
            )
        )
    return found


def hints_status(node: "Node") -> HintsStatus:
    """Sum up the hints of all partitions."""
    waiting: Counter[str] = Counter()
    all_hints = [host.replica.hints for host in node.replicas.leaderless_partitions()]
    for host in node.replicas.leaderless_partitions():
        waiting.update({peer: host.replica.hints.count(peer) for peer in host.replica.peers})
    budget = node.replicas.hint_stores.budget
    return HintsStatus(
        waiting={peer: count for peer, count in sorted(waiting.items()) if count},
        kept={str(owner): count for owner, count in node.replicas.hint_stores.hints().items()},
        returned=budget.returned + sum(hints.returned for hints in all_hints),
        dropped=budget.dropped + sum(hints.dropped for hints in all_hints),
        refused=budget.refused + sum(hints.refused for hints in all_hints),
    )


def conflicts_status(node: "Node") -> ConflictsStatus:
    """Sum up the conflicts of all modes."""
    ledger = node.ledger
    return ConflictsStatus(
        dropped={str(reason): count for reason, count in ledger.counts.items()},
        kept=ledger.entries,
        kept_bytes=ledger.size_bytes,
        pushed_out=ledger.evicted + node.clock_rejections.unrecorded,
    )


def _group_status(node: "Node", host: RaftGroup) -> GroupStatus:
    place = node.ring.place_of(host.group) if node.ring is not None else None
    state = host.state
    return GroupStatus(
        group=host.group,
        keyspace=place.keyspace.name if place is not None else "",
        partition=place.number if place is not None else 0,
        role=host.raft.role.value,
        leader=host.raft.leader,
        term=host.raft.term,
        commit=host.raft.commit,
        applied=state.applied.index if state is not None else 0,
        last=host.raft.last.index,
        log_start=host.raft.log_start.index,
        standing="recovering" if host.group_metadata.is_recovering else "voter",
        quiesced=host.raft.quiesced,
        unflushed_rows=state.dirty_rows if isinstance(state, PartitionState) else 0,
        raft_group=host.group,
        followers=[PeerProgress(*progress) for progress in host.raft.followers()],
        expired_rows=state.expired_rows if isinstance(state, PartitionState) else 0,
    )


def _partition_statuses(host: SharedGroup, places: list[Place], status: GroupStatus) -> Iterator[GroupStatus]:
    """Describe the partitions of a group that carries many: in the same form, with the log of the group."""
    shared = host.state
    for keyspace, number, partition in places:
        state = shared.partitions.states.get(partition.group) if shared is not None else None
        yield msgspec.structs.replace(
            status,
            group=partition.group,
            keyspace=keyspace.name,
            partition=number,
            unflushed_rows=shared.unflushed_rows(partition.group) if shared is not None else 0,
            expired_rows=state.expired_rows if state is not None else 0,
        )


def _leaderless_status(node: "Node", host: LeaderlessPartition, now: Instant) -> GroupStatus:
    """Describe a leaderless replica in the same form: it has no leader, and everything that it has is committed."""
    place = node.ring.place_of(host.group) if node.ring is not None else None
    replica, last = host.replica, host.replica.last.index
    counts = replica.anti_entropy.counts if replica.anti_entropy is not None else Counts()
    return GroupStatus(
        group=host.group,
        keyspace=place.keyspace.name if place is not None else "",
        partition=place.number if place is not None else 0,
        role="replica",
        leader=None,
        term=0,
        commit=last,
        applied=host.state.applied.index,
        last=last,
        log_start=host.state.flushed.index,
        standing="recovering" if replica.is_recovering else "voter",
        quiesced=False,
        unflushed_rows=host.state.dirty_rows,
        followers=[],
        mode="leaderless",
        replicas=sorted([node.me, *replica.peers]),
        hints={peer: count for peer in replica.peers if (count := replica.hints.count(peer))},
        hints_dropped=replica.hints.dropped,
        read_repairs=replica.reads.repairs,
        exchanges=counts.exchanges,
        exchanged_keys=counts.pulled + counts.pushed,
        siblings_max=replica.sibling_counter.most_siblings,
        damaged_rows=replica.row_repair.found,
        collected=replica.tombstone_collector.collected,
        lacks=host.missing_merge_function,
        staleness=replica.reads.staleness.last_hour(now.monotonic),
    )


def _multileader_status(node: "Node", host: MultileaderPartition) -> GroupStatus:
    """Describe a multileader replica in the same form."""
    place = node.ring.place_of(host.group) if node.ring is not None else None
    replica, last = host.replica, host.replica.log.last
    return GroupStatus(
        group=host.group,
        keyspace=place.keyspace.name if place is not None else "",
        partition=place.number if place is not None else 0,
        role="replica",
        leader=None,
        term=0,
        commit=last,
        applied=host.state.applied.index,
        last=last,
        log_start=replica.log.start_index,
        standing="recovering" if replica.is_recovering else "voter",
        quiesced=False,
        unflushed_rows=host.state.dirty_rows,
        followers=[],
        mode="multileader",
        replicas=sorted(replica.membership.serving),
        damaged_rows=replica.row_repair.found,
        lacks=host.missing_merge_function,
        lag={link.peer: lag for link in replica.peers if (lag := link.lag(replica))},
        topology=replica.settings.topology,
        hub=replica.log_shipper.hub,
    )


def disk_space_problem(node: "Node") -> str | None:
    """Describe the problem if the disk is full or nearly full."""
    free_bytes = node.disk_space.free_bytes
    if node.disk_space.is_full:
        return "the disk is full or the storage limit is reached: only deletes are accepted"
    if free_bytes < max(NEARLY_FULL_BYTES, (node.engine.size_bytes() + free_bytes) // NEARLY_FULL_PART):
        return f"the disk is nearly full: {max(0, free_bytes) >> 20} MiB are left, then only deletes are accepted"
    return None


def recovers_from_older_disk(node: "Node") -> bool:
    """Return whether replicas still catch up because the disk is an older copy (`storage/rollback.py`)."""
    return any(host.group_metadata.disk == BEHIND and host.group_metadata.is_recovering for host in node.replicas.all())


def _far_behind(node: "Node") -> Iterator[str]:
    """Describe the replicas that have kept their disk, but need a copy of the state. No other node may stop yet."""
    for host in node.replicas.raft_groups():
        for each in host.raft.followers():
            is_voter = each.peer not in host.raft.configuration.learners
            if each.pace == ProgressState.SNAPSHOT.value and is_voter and not (each.down or each.recovering):
                yield f"{each.peer} is far behind in group {host.group}, and gets a snapshot"
    replicas = (host.replica for host in node.replicas.multileader_partitions())
    if copying := sum(each.state_transfer is not None and not each.is_recovering for each in replicas):
        yield f"{copying} multileader replicas are far behind, and copy the state of another leader"


def problems_of(node: "Node") -> list[str]:
    """Return what keeps a node from being healthy."""
    problems = [*map(str, node.lost_writes.losses), *node.damage, *node.refused_peers.values()]
    if node.identity.founded and node.replicas.metadata_group.damage:
        problems.append(node.replicas.metadata_group.damage)
    problems += [
        f"group {host.group} waits for a snapshot: its outdated rows were deleted to make room"
        for host in node.replicas.raft_groups()
        if host.has_discarded_rows
    ]
    problems += _far_behind(node)
    if not node.identity.founded and node.member_tracker.must_ask:
        problems.append(f"waiting to join the cluster at {', '.join(node.config.cluster.join)}")
    elif not node.identity.founded:
        missing = [name for name, peer in node.liveness.peers.items() if not peer.up]
        problems.append(
            f"waiting for the founding: no message of {', '.join(missing) or 'a peer that knows this node'} yet"
        )
    elif is_being_founded(node.replicas.metadata):
        problems.append("this node has not received the keyspaces yet, or the cluster is being founded")
    problems += [f"{name} is down" for name, peer in node.liveness.peers.items() if not peer.up]
    without = sum(host.raft.leader is None for host in node.replicas.settled_raft_groups())
    if without:
        problems.append(f"{without} groups have no leader" if without > 1 else "1 group has no leader")
    hosts = [host for host in counted_replicas(node.replicas, node.me) if host.group_metadata.is_recovering]
    if merging := sum(isinstance(host, MultileaderPartition) for host in hosts):  # both causes have this status
        problems.append(
            f"{merging} multileader replicas are recovering from a long outage, or from the loss of this node's disk; "
            f"{RECOVERY_ADVICE}"
        )
    if recovering := len(hosts) - merging:
        problems.append(f"{recovering} replicas are recovering from the loss of this node's disk; {RECOVERY_ADVICE}")
    if any(
        host.group_metadata.is_recovering and host.raft.is_only_voter for host in node.replicas.settled_raft_groups()
    ):
        problems.append("the lost disk had the only replica of some partitions: kvstore cluster recover lists them")
    problems += incomplete_keyspaces_problems(node.replicas.metadata)
    problems += lost_partitions_problems(node.replicas.metadata)
    if recovers_from_older_disk(node):
        problems.append(
            "this node's disk is an older copy, and the node catches up. If too few other nodes are up to date for "
            "that, stop one such node and run: kvstore node accept-older DIR (writes that only newer disks "
            "had are lost then)"
        )
    problems += [
        f"{name} has an older disk: its messages are ignored"
        for name, state in node.liveness.peers.items()
        if state.is_behind
    ]
    problems += [f"merge function {name} was not admitted: {why}" for name, why in node.functions.refused.items()]
    problems += [
        f"{keyspace.name} is not served here: there is no merge function {keyspace.settings.function}"
        for keyspace in node.replicas.metadata.keyspaces.with_own_replicas
        if keyspace.settings.function and node.functions.get(keyspace.settings.function) is None
        if any(node.me in partition.replicas for partition in keyspace.partitions)
    ]
    if (lack := disk_space_problem(node)) is not None:
        problems.append(f"{lack}; free disk space, raise storage.map_bytes_max, or delete keys")
    if node.disk_health.is_stalled:
        problems.append(STALLED_DISK)
    if node.open_requests.clock_ahead_ms > node.config.limits.clock_ahead_ms_max:
        problems.append(f"this node's clock is {node.open_requests.clock_ahead_ms} ms ahead of most others")
    if (behind_ms := node.liveness.clock_behind_ms()) > node.config.limits.clock_ahead_ms_max:
        problems.append(f"this node's clock is {behind_ms} ms behind most others")
    return problems
