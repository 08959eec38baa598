"""Routes each request to a replica of this node, or forwards it to another node. Plain functions on the node.

A client in the same process can read single keys without a request (`read_key`).
"""

from collections.abc import Iterable
from itertools import chain
from typing import TYPE_CHECKING

import msgspec

from kvstore.core.commands import PutBatch
from kvstore.core.errors import (
    ClockTooFarAhead,
    InvalidRequest,
    KvError,
    NoLeader,
    NotLeader,
    NotReady,
    QuorumUnreachable,
    TransactionConflict,
    WrongMode,
)
from kvstore.core.ids import METADATA_GROUP, GroupId, Index, KeyspaceId, Millis, NodeId
from kvstore.core.transaction_messages import PLAIN_BATCHES, CommitBatch, CommitRequest, Release
from kvstore.node.feeds.first_readers import lacks_retention
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leader.serving.read_results import AnyRead
from kvstore.node.leader.serving.reads import STEP_EFFORT_MAX
from kvstore.node.leader.serving.spanning import groups_of, refusal
from kvstore.node.leader.state.edit_commands import check_edits
from kvstore.node.leader.txn.joint_commit import JointCommit
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.members.disaster_recovery import inventory_of, on_force_request
from kvstore.node.metadata.group import MetadataGroup
from kvstore.node.metadata.leader import LeaderRequest
from kvstore.node.replicas.replica_factory import CausalHost
from kvstore.node.requests.cluster_requests import (
    AcknowledgeLossRequest,
    BackupLogRequest,
    BackupMarkRequest,
    BackupPageRequest,
    FeedCopyPage,
    FeedCopyRequest,
    ForceVoterRequest,
    InventoryRequest,
    LedgerPart,
    LedgerPartStored,
    RestorePageRequest,
)
from kvstore.node.requests.default_ttl import share_with_ttl, with_default_ttl
from kvstore.node.requests.key_copies import read_key_copy
from kvstore.node.requests.messages import (
    LEADERS_EPOCH,
    Acks,
    AdminResult,
    ConflictsRequest,
    CreateKeyspaceRequest,
    Failure,
    FeedRequest,
    HistoryRequest,
    HoldLevelRequest,
    KeyCopyRequest,
    OutcomeRequest,
    PageRequest,
    ReadRequest,
    RepairRequest,
    Request,
    RingRequest,
    ScrubRequest,
    StatusRequest,
    TransferRequest,
    WhyNotGcRequest,
    WriteRequest,
    Written,
)
from kvstore.node.requests.open_requests import check_bound
from kvstore.node.status import node_status
from kvstore.node.step_output import StepOutput
from kvstore.placement.keyspace_table import Place
from kvstore.replication.raft import effects as raft
from kvstore.txn.coordinator import Coordinator
from kvstore.txn.locks import TransactionId

if TYPE_CHECKING:
    from kvstore.node.node import Node


def route_request(node: "Node", out: StepOutput, handle: int, request: Request, forwarded: bool) -> None:
    """Route an admitted request to the component that answers it. If that raises KvError, nothing was done."""
    try:
        if type(request) is WriteRequest:
            _write(node, out, handle, request, forwarded)
        elif type(request) is ReadRequest:
            _read(node, out, handle, request, forwarded)
        else:
            _route_other(node, out, handle, request, forwarded)
    except KvError as error:
        out.reply(handle, Failure.of(error))


def route_deferred(node: "Node", out: StepOutput, requests: Iterable[tuple[int, Request]]) -> None:
    """Route the requests of a backlog again, unless they have expired."""
    for handle, request in requests:
        if node.open_requests.is_open(handle):
            route_request(node, out, handle, request, forwarded=handle < 0)


def resume_pages(node: "Node", out: StepOutput) -> None:
    """Serve deferred pages. They have an effort of their own in each step."""
    effort_max = out.read_effort + STEP_EFFORT_MAX
    route_deferred(node, out, node.page_backlog.resume(lambda: out.read_effort < effort_max))


def _route_other(node: "Node", out: StepOutput, handle: int, request: Request, forwarded: bool) -> None:
    assert not isinstance(request, WriteRequest | ReadRequest), "`route_request` handles these"
    match request:
        case (
            StatusRequest(node=target)
            | OutcomeRequest(node=target)
            | FeedRequest(node=target)
            | RepairRequest(node=target)
            | WhyNotGcRequest(node=target)
            | KeyCopyRequest(node=target)
            | ScrubRequest(node=target)
            | BackupMarkRequest(node=target)
            | BackupPageRequest(node=target)
            | BackupLogRequest(node=target)
            | RestorePageRequest(node=target)
            | RingRequest(node=target)
            | ConflictsRequest(node=target)
            | HoldLevelRequest(node=target)
            | InventoryRequest(node=target)
            | AcknowledgeLossRequest(node=target)
            | ForceVoterRequest(node=target)
        ) if target not in ("", node.me):
            node.forwards.forward(out, handle, request, NodeId(target))
        case PageRequest() | HistoryRequest() | OutcomeRequest():
            _read(node, out, handle, request, forwarded)
        case FeedRequest():
            _feed(node, out, handle, request, forwarded)
        case RepairRequest():
            _leaderless_partition(node, request.group).compare(
                out, handle, request, node.open_requests.deadline_of(handle)
            )
        case WhyNotGcRequest():
            leader = node.replicas.multileader_partition(request.group)
            if leader is not None:
                out.reply(handle, leader.why_not_gc(request.key, out.now.wall))
            else:
                _leaderless_partition(node, request.group).why_not_gc(
                    out, handle, request, node.open_requests.deadline_of(handle)
                )
        case BackupMarkRequest() | BackupPageRequest() | BackupLogRequest() | RestorePageRequest():
            node.backups.on_request(out, handle, request)
        case KeyCopyRequest():
            copy = read_key_copy(node.replicas, request.group, request.key, out.now.wall)
            out.reply(handle, AdminResult(msgspec.msgpack.encode(copy)))
        case ScrubRequest():
            _check_founded(node)
            node.scrubber.request_pass(handle)
        case RingRequest(epoch=epoch) if epoch == LEADERS_EPOCH:
            _check_founded(node)
            node.replicas.touch(METADATA_GROUP)
            node.replicas.metadata_group.read_epoch(out, handle)
        case RingRequest(epoch=epoch, is_stored=is_stored):
            (node.stored_epoch_waiters if is_stored else node.epoch_waiters).add(handle, epoch)
        case HoldLevelRequest(held=held):
            node.level_raise.hold(out, handle, held=held)
        case InventoryRequest():
            out.reply(handle, AdminResult(msgspec.msgpack.encode(inventory_of(node))))
        case AcknowledgeLossRequest():
            node.lost_writes.acknowledge(out, handle)
        case ForceVoterRequest():
            on_force_request(node, out, handle, request)
        case ConflictsRequest():
            out.reply(handle, AdminResult(msgspec.msgpack.encode(node.ledger.read_page(out, request))))
        case LedgerPart() | LedgerPartStored():
            node.ledger_hand_over.on_request(out, request)
            out.reply(handle, AdminResult())
        case FeedCopyRequest():
            node.feed_copies.on_request(out, request)
            out.reply(handle, AdminResult())
        case FeedCopyPage():
            node.feed_copies.on_page(out, request)
            out.reply(handle, AdminResult())
        case StatusRequest():
            out.reply(handle, AdminResult(msgspec.json.encode(node_status(node, out.now))))
        case _:
            _change(node, out, handle, request, forwarded)


def _check_founded(node: "Node") -> None:
    if not node.identity.founded:
        raise NotReady("the node has not been founded yet")


def _write(node: "Node", out: StepOutput, handle: int, request: WriteRequest, forwarded: bool) -> None:
    place = node.replicas.place_of(request.group)
    host = node.replicas.partition(request.group)
    if host is None or (isinstance(host, LeaderPartition) and not host.carrier.raft.is_leader):
        leader = host.raft.leader if host is not None else None
        _forward(node, out, handle, request, leader or _find_replica(node, out, place), forwarded)
        return
    if place.keyspace.settings.ttl_ms:
        request = with_default_ttl(request, place.keyspace.settings.ttl_ms)
    batch = node.open_requests.check_write(request, place, node.write_admission.check_write)
    if type(batch) is not PutBatch:
        check_edits(batch, node.replicas.metadata.level)
    if isinstance(batch, CommitBatch):
        assert isinstance(host, LeaderPartition), "`check_write` refuses transactions in this mode"
        _commit_all(node, out, handle, request, host, batch)
        return
    if isinstance(batch, (CommitRequest, Release)):
        node.usage.operations[place.keyspace.id] += 1
        _on_transaction(node, out, handle, host, batch, request.acks)
        return
    try:
        node.open_requests.check_clock()
    except ClockTooFarAhead:
        if not place.keyspace.settings.merges and isinstance(batch, PLAIN_BATCHES):
            node.clock_rejections.add(out.now, place.partition.group, batch)
        raise
    if isinstance(host, LeaderPartition):
        host.write(out, handle, request, batch)
        node.replicas.touch(host.carrier.group)
    elif not forwarded and _forward_if_recovering(node, out, handle, request, host):
        return
    else:
        assert isinstance(batch, PLAIN_BATCHES), "`check_write` refuses transactions in this mode"
        host.write(out, handle, request, batch, node.open_requests.deadline_of(handle))
        node.replicas.touch(host.group)
    count = len(batch)
    node.replicas.gathering.commands += count
    node.operations["write"] += count
    node.usage.operations[place.keyspace.id] += count


def _on_transaction(
    node: "Node",
    out: StepOutput,
    handle: int,
    host: LeaderPartition | CausalHost,
    batch: CommitRequest | Release,
    acks: int,
) -> None:
    """Handle a message of a transaction that is for the leader and does not go into the log."""
    assert isinstance(host, LeaderPartition), "`check_write` refuses transactions in this mode"
    if isinstance(batch, CommitRequest):
        if acks != Acks.ALL and _commit_together(node, out, handle, host, batch):
            return
        acks = Acks.ALL if acks == Acks.ALL else Acks.DEFAULT  # never fewer than the keyspace of a share requires
        node.transaction_coordinators.begin(out, handle, host, batch, node.open_requests.deadline_of(handle), acks)
        return
    host.release(out, TransactionId(batch.client, batch.sequence))
    node.replicas.touch_partition(host.group)
    out.reply(handle, Written(msgspec.msgpack.encode([]), host.receipt()))


def _commit_together(node: "Node", out: StepOutput, handle: int, host: LeaderPartition, commit: CommitRequest) -> bool:
    """Let one log entry decide a transaction, if the group of its first partition carries all others, too.

    Return False if that is not so. Raises the errors of `check_write`, ClockTooFarAhead or OperationExpired.
    """
    group = host.carrier
    found = {GroupId(number): node.replicas.partition(GroupId(number)) for number, _ in commit.shares}
    partitions = {n: each for n, each in found.items() if isinstance(each, LeaderPartition) and each.carrier is group}
    if not isinstance(group, SharedGroup) or len(partitions) < len(found):
        return False
    if any(partition.waits_for_all_replicas for partition in partitions.values()):
        return False  # the coordinator waits for each log
    node.open_requests.check_clock()
    shares = {GroupId(number): share for number, share in Coordinator.of(host.group, commit).shares.items()}
    for number, share in shares.items():
        place = node.replicas.place_of(number)
        node.open_requests.check_transaction(
            share, place, len(msgspec.msgpack.encode(share)), node.write_admission.check_write
        )
        shares[number] = share_with_ttl(share, place.keyspace.settings.ttl_ms)
    try:
        group.joints.add(JointCommit.of_one(out, handle, shares, partitions))
    except TransactionConflict:
        host.abort(out, handle, shares[host.group])
    node.replicas.touch(group.group)
    node.replicas.gathering.commands += 1
    return True


def _commit_all(
    node: "Node", out: StepOutput, handle: int, request: WriteRequest, host: LeaderPartition, batch: CommitBatch
) -> None:
    """Let one log entry decide many transactions. Raises ClockTooFarAhead or WrongPartition."""
    group, keyspace = host.carrier, KeyspaceId(host.settings.keyspace)
    if not isinstance(group, SharedGroup) or request.acks == Acks.ALL or host.waits_for_all_replicas:
        raise refusal("a batch of commits needs a shared group, and waits only for a majority")
    node.open_requests.check_clock()
    partitions = _partitions_beside(node, host, chain.from_iterable(batch.transactions))
    joint = JointCommit.of_many(out, handle, host, batch.transactions, partitions)
    if not joint.partitions:
        joint.reply(out, Index(0))
        return
    group.joints.add(joint)
    node.replicas.touch(group.group)
    node.replicas.gathering.commands += len(batch.transactions)
    node.operations["write"] += joint.stamps
    node.usage.operations[keyspace] += len(batch.transactions)


def _partitions_beside(
    node: "Node", host: LeaderPartition, numbers: Iterable[GroupId]
) -> dict[GroupId, LeaderPartition]:
    """Return those of the partitions that have the keyspace and the group of `host`."""
    partitions, keyspace = {}, host.settings.keyspace
    for number in dict.fromkeys(numbers):
        each = node.replicas.partition(number)
        if isinstance(each, LeaderPartition) and each.carrier is host.carrier and each.settings.keyspace == keyspace:
            partitions[number] = each
    return partitions


def _read(node: "Node", out: StepOutput, handle: int, request: AnyRead, forwarded: bool) -> None:
    place = node.replicas.place_of(request.group)
    node.open_requests.check_read(request, place)
    host = node.replicas.partition(request.group)
    if host is None:
        _forward(node, out, handle, request, _find_replica(node, out, place), forwarded)
        return
    if not (isinstance(host, LeaderPartition) or forwarded) and _forward_if_recovering(
        node, out, handle, request, host
    ):
        return
    if type(request) is PageRequest and not (isinstance(host, LeaderPartition) and host.raft.is_leader):
        is_step_full = out.read_effort >= STEP_EFFORT_MAX  # a leader has a queue of its own
        if node.page_backlog.defers((handle, request), is_step_full=is_step_full):
            return
    match request:
        case ReadRequest():
            node.operations["read"] += len(request.keys)
            node.usage.operations[place.keyspace.id] += len(request.keys)
        case PageRequest() | HistoryRequest():
            node.operations["page"] += 1
        case OutcomeRequest():
            node.operations["outcome"] += 1
    if isinstance(host, LeaderPartition):
        node.replicas.touch(host.carrier.group)
        if type(request) is ReadRequest and request.spans and request.lock and host.raft.is_leader:
            host.carrier.active.update(_partitions_beside(node, host, groups_of(place.keyspace, request.keys)))
        host.read(out, handle, request, forwarded=forwarded)
    else:
        assert not isinstance(request, HistoryRequest), "`check_read` refuses it in this mode"
        node.replicas.touch(host.group)
        host.read(out, handle, request, node.open_requests.deadline_of(handle))


def _feed(node: "Node", out: StepOutput, handle: int, request: FeedRequest, forwarded: bool) -> None:
    place, host = node.replicas.place_of(request.group), node.replicas.partition(request.group)
    check_bound(request.prefix)
    if host is None and request.after and place.keyspace.settings.mode == "leaderless":
        raise NotReady(f"{node.me} has no replica of this partition, and each replica has a feed of its own")
    if host is None or (isinstance(host, LeaderPartition) and not host.raft.is_leader):
        leader = host.raft.leader if host is not None else None
        _forward(node, out, handle, request, leader or _find_replica(node, out, place), forwarded)
    elif lacks_retention(host):
        node.first_readers.wait(out, handle, request, host)
    elif isinstance(host, LeaderPartition) or forwarded or not _forward_feed(node, out, handle, request, host):
        node.feeds.on_request(out, handle, request, host, place)


def _forward_if_recovering(node: "Node", out: StepOutput, handle: int, request: Request, host: CausalHost) -> bool:
    """Forward a request if this node's multileader replica recovers, arrives or leaves, and another leader is up.

    The same holds for a leaderless replica that coordinates no requests.
    """
    if isinstance(host, LeaderlessPartition):
        if host.replica.is_coordinator or isinstance(request, OutcomeRequest):
            return False
    elif host.replica.is_serving and not host.replica.is_recovering:
        return False
    other = _preferred_replica(node, out, tuple(host.replica.up))
    if other is not None:
        node.forwards.forward(out, handle, request, other)
    return other is not None


def _forward_feed(node: "Node", out: StepOutput, handle: int, request: FeedRequest, host: CausalHost) -> bool:
    """Forward a request that this node's multileader replica cannot serve, or whose cursor is older than its log."""
    if isinstance(host, LeaderlessPartition) or host.continues_feed_in_merge(request.after):
        return False
    if _forward_if_recovering(node, out, handle, request, host):
        return True
    other = _preferred_replica(node, out, host.leaders_with_older_log(request.after))
    if other is not None:
        node.forwards.forward(out, handle, request, other)
    return other is not None


def _leaderless_partition(node: "Node", group: GroupId) -> LeaderlessPartition:
    """Return this node's leaderless replica of the group. Raises WrongMode or InvalidRequest if there is none."""
    place = node.replicas.place_of(group)
    host = node.replicas.touch(group)
    if place.keyspace.settings.mode != "leaderless":
        raise WrongMode(
            f"{place.keyspace.name} is in {place.keyspace.settings.mode} mode: its replicas follow logs, and "
            "need no comparison"
        )
    if not isinstance(host, LeaderlessPartition):
        raise InvalidRequest(f"{node.me} holds no replica of partition {place.number} of {place.keyspace.name}")
    return host


def _preferred_replica(node: "Node", out: StepOutput, replicas: tuple[NodeId, ...]) -> NodeId | None:
    """Return a replica that is up, preferably one without recent errors, then a fast one, then one in this zone.

    It leads, or knows the leader.
    """
    nodes, zone = node.ring.nodes if node.ring is not None else {}, node.config.node.zone

    def distance(peer: NodeId) -> tuple[int, float, bool]:
        now, is_far = out.now.monotonic, peer not in nodes or nodes[peer].zone != zone
        return node.forwards.avoided_ms(peer, now), node.liveness.slowness(peer, now), is_far

    return min((peer for peer in replicas if node.liveness.is_up(peer)), key=distance, default=None)


def _find_replica(node: "Node", out: StepOutput, place: Place) -> NodeId | None:
    """Return a replica that is up.

    If there is none, raises QuorumUnreachable in a mode without elections, and NoLeader if all were removed.
    """
    replicas = place.partition.replicas
    found = _preferred_replica(node, out, replicas)
    if found is not None:
        return found
    nodes = node.ring.nodes if node.ring is not None else {}
    is_lost = all(each in nodes and not nodes[each].is_member for each in replicas)
    why = f"none of the key's replicas ({' '.join(replicas)}) is up; nothing was done"
    if is_lost:
        why += ". They were removed from the cluster: drop the keyspace, or run kvstore cluster recover"
    if place.keyspace.settings.mode != "leader":
        raise QuorumUnreachable(why, needed=1, got=0, replicas="")
    if is_lost:
        raise NoLeader(why)
    return None


def _forward(node: "Node", out: StepOutput, handle: int, request: Request, to: NodeId | None, forwarded: bool) -> None:
    if to is None or to == node.me:
        raise NoLeader("the group has no leader right now; nothing was written")
    if forwarded:
        raise NotLeader(f"{to} is the leader", leader=to)
    node.forwards.forward(out, handle, request, to)


def _change(
    node: "Node",
    out: StepOutput,
    handle: int,
    request: TransferRequest | LeaderRequest,
    forwarded: bool,
) -> None:
    if isinstance(request, CreateKeyspaceRequest) and request.settings.function:
        node.functions.check(request.settings.function, node.me)
    host = node.replicas.touch_partition(request.group)
    if host is None and request.group != METADATA_GROUP:
        replicas = node.replicas.place_of(request.group).partition.replicas
        _forward(node, out, handle, request, _preferred_replica(node, out, replicas), forwarded)
        return
    if host is None:
        raise NotReady("the node has not been founded yet")
    if isinstance(host, CausalHost):
        raise WrongMode("every replica of this partition accepts writes: there is no leadership to transfer")
    if not host.raft.is_leader:
        _forward(node, out, handle, request, host.raft.leader, forwarded)
    elif isinstance(request, TransferRequest):
        host.step_replica(out, raft.TransferLeadership(NodeId(request.to) if request.to else None))
        out.reply(handle, AdminResult())
    else:
        assert isinstance(host, MetadataGroup), "changes of the cluster go to group 0"
        node.metadata_leader.on_request(out, handle, host, request)


# ── direct reads ──────────────────────────────────────────────────────────────────────────────────────────────────────


def read_key(node: "Node", group: GroupId, key: bytes, now: Millis) -> bytes | None:
    """Return the value that a linearizable read of the key returns; None if it does not exist.

    Raises NotReady if only a request can find out: in other modes, without a lease, if a prepared transaction may have
    written the key, and for a value that may have expired. Raises Corruption for a damaged row.
    """
    partition = node.replicas.partition(group)
    if not isinstance(partition, LeaderPartition) or node.open_requests.stopping:
        raise NotReady("this replica does not serve direct reads")
    state = partition.state
    if state is None or state.open.locks or not partition.raft.has_lease(now):
        raise NotReady("the value may change without a new entry")
    row = state.read(key)
    if row is not None and len(row) > 2:
        raise NotReady("the value may have expired")
    node.operations["read"] += 1
    return None if row is None else row[1]
