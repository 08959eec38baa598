"""Repair, scrub, tombstone queries, holds of the format level: asks the nodes concerned and collects their answers."""

import asyncio
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import NamedTuple

import msgspec

from kvstore.core.commands import check_key
from kvstore.core.errors import DeadlineExceeded, InvalidRequest, NoLeader, WrongMode
from kvstore.core.ids import NodeId
from kvstore.node.requests import (
    AdminResult,
    Answer,
    ComparedPeer,
    Failure,
    HoldLevelRequest,
    RepairRequest,
    Scrubbed,
    ScrubRequest,
    WhyNotGc,
    WhyNotGcRequest,
)
from kvstore.placement.hashing import partition_of
from kvstore.placement.keyspaces import Keyspace, Partition
from kvstore.placement.ring import Ring
from kvstore.server.grpc_api.node_handle import NodeHandle, now
from kvstore.v1 import admin_pb2 as pb

PARTITIONS_AT_ONCE = 4
"""Number of partitions that are compared at the same time."""
HOLD_MS_MAX = 1_500
"""Milliseconds for nodes to store that they hold the format level. Older versions never answer."""
REPLY_RESERVE_MS = 100
"""Milliseconds of the caller's deadline that are reserved for the reply."""
_PEERS = msgspec.json.Decoder(list[ComparedPeer])


class RepairJob(NamedTuple):
    """One partition whose replicas are compared."""

    keyspace: Keyspace
    number: int
    partition: Partition


async def repair(handle: NodeHandle, ring: Ring, request: pb.RepairRequest, deadline_ms: int) -> pb.RepairReply:
    """Compare each pair of replicas. Pairs that cannot be compared are in the reply, with the reason.

    Raises UnknownKeyspace, WrongMode, or InvalidRequest for a partition that does not exist.
    """
    ends_at = now() + (deadline_ms - REPLY_RESERVE_MS) / 1000
    semaphore = asyncio.Semaphore(PARTITIONS_AT_ONCE)

    async def of(work: RepairJob) -> list[pb.ComparedPair]:
        async with semaphore:
            return await _compare(handle, work, request.check, ends_at)

    found = await asyncio.gather(*map(of, _repair_jobs(ring, request)))
    return pb.RepairReply(pairs=chain.from_iterable(found))


def _repair_jobs(ring: Ring, request: pb.RepairRequest) -> Iterator[RepairJob]:
    keyspaces = [ring.keyspace(request.keyspace)] if request.keyspace else sorted(ring.keyspaces, key=lambda k: k.name)
    for keyspace in keyspaces:
        if keyspace.settings.mode != "leaderless":
            if request.keyspace:
                raise WrongMode(
                    f"{keyspace.name} is in {keyspace.settings.mode} mode: its replicas apply the same log, so there "
                    "is nothing to repair"
                )
            continue
        count = len(keyspace.partitions)
        if request.HasField("partition") and request.partition >= count:
            raise InvalidRequest(
                f"partition {request.partition}: {keyspace.name} has {count}, numbered from 0 to {count - 1}"
            )
        for number, partition in enumerate(keyspace.partitions):
            if not request.HasField("partition") or number == request.partition:
                yield RepairJob(keyspace, number, partition)


async def _compare(handle: NodeHandle, work: RepairJob, check: bool, ends_at: float) -> list[pb.ComparedPair]:
    """Compare each pair of replicas once. The replica with the smaller name starts the comparison. One replica after
    the other is asked, so that no peer is busy with another comparison.
    """
    names: list[str] = sorted(work.partition.replicas)
    pairs: list[pb.ComparedPair] = []
    for nth, node in enumerate(names[:-1]):
        peers = names[nth + 1 :]
        left_ms = int((ends_at - now()) * 1000)
        if left_ms <= 0:
            results = [ComparedPeer(peer, "not started: the deadline was too short") for peer in peers]
        else:
            repair_request = RepairRequest(work.partition.group, node, peers, check)
            results = _decode_comparisons(node, peers, await handle.request(repair_request, left_ms))
        pairs += [
            pb.ComparedPair(
                keyspace=work.keyspace.name,
                partition=work.number,
                asker=node,
                peer=result.peer,
                failed=result.failed,
                differing=result.differing,
                pulled=result.pulled,
                pushed=result.pushed,
                skipped=result.skipped,
                bytes=result.bytes,
                ms=result.ms,
            )
            for result in sorted(results, key=lambda result: result.peer)
        ]
    return pairs


def _decode_comparisons(node: str, peers: Sequence[str], answer: Answer) -> list[ComparedPeer]:
    if isinstance(answer, AdminResult):
        return _PEERS.decode(answer.json)
    why = answer.message if isinstance(answer, Failure) else "it sent an unexpected answer"
    if isinstance(answer, Failure) and answer.code == NoLeader.code:
        why = f"{node} is down"
    return [ComparedPeer(peer, why) for peer in peers]


async def why_not_gc(handle: NodeHandle, ring: Ring, request: pb.WhyNotGcRequest, deadline_ms: int) -> pb.WhyNotGcReply:
    """Ask the node that collects the key's tombstone why it is still there. Raises UnknownKeyspace, WrongMode, or the
    error of that node.

    In a multileader keyspace each leader collects its own tombstones; the first one that is up is asked.
    """
    keyspace = ring.keyspace(request.keyspace)
    if keyspace.settings.mode == "leader":
        raise WrongMode(
            f"{keyspace.name} is in {keyspace.settings.mode} mode: deleted keys are removed together with their history"
        )
    check_key(request.key)
    partition = keyspace.partitions[partition_of(request.key, len(keyspace.partitions))]
    collectors = partition.replicas if keyspace.settings.mode == "multileader" else partition.replicas[:1]
    for collector in collectors:
        answer = await handle.request(WhyNotGcRequest(partition.group, collector, request.key), deadline_ms)
        if not (isinstance(answer, Failure) and answer.code == NoLeader.code):
            break
    if isinstance(answer, Failure) and answer.code == NoLeader.code:
        why = "is down: this node collects the tombstone and would know the reason"
        return pb.WhyNotGcReply(state="unknown", objections=[pb.Objection(node=collector, why=why)])
    if isinstance(answer, Failure):
        raise answer.error()
    assert isinstance(answer, AdminResult), "a node answers this request with AdminResult"
    found = msgspec.json.decode(answer.json, type=WhyNotGc)
    objections = [pb.Objection(node=node, why=why) for node, why in sorted(found.objections.items())]
    return pb.WhyNotGcReply(state=found.state, objections=objections)


async def scrub(handle: NodeHandle, ring: Ring, request: pb.ScrubRequest, deadline_ms: int) -> pb.ScrubReply:
    """Let nodes verify their disks. Nodes that are down or not done in time are in the reply, with the reason."""
    if request.node and NodeId(request.node) not in ring.nodes:
        raise InvalidRequest(f"there is no node {request.node!r}")
    names = [request.node] if request.node else sorted(ring.nodes)
    left_ms = max(1, deadline_ms - REPLY_RESERVE_MS)
    answers = await asyncio.gather(*(handle.request(ScrubRequest(name), left_ms) for name in names))
    return pb.ScrubReply(nodes=map(_scrubbed, names, answers))


def _scrubbed(name: str, answer: Answer) -> pb.ScrubbedNode:
    if isinstance(answer, AdminResult):
        found = msgspec.json.decode(answer.json, type=Scrubbed)
        return pb.ScrubbedNode(
            node=name, rows=found.rows, bytes=found.bytes, damaged=found.damaged, mending=found.mending, ms=found.ms
        )
    why = answer.message if isinstance(answer, Failure) else "it sent an unexpected answer"
    if isinstance(answer, Failure) and answer.code == NoLeader.code:
        why = f"{name} is down"
    if isinstance(answer, Failure) and answer.code == DeadlineExceeded.code:
        why = "not finished yet: the scrub continues, and `status` shows its result"
    return pb.ScrubbedNode(node=name, failed=why)


async def hold_level(
    handle: NodeHandle, ring: Ring, request: pb.HoldLevelRequest, deadline_ms: int
) -> pb.HoldLevelReply:
    """Let all nodes hold the format level back, or release it. The reply names those that did not answer in time."""
    names = sorted(ring.nodes)
    left_ms = min(HOLD_MS_MAX, max(1, deadline_ms - REPLY_RESERVE_MS))
    answers = await asyncio.gather(*(handle.request(HoldLevelRequest(name, request.held), left_ms) for name in names))
    silent = [name for name, answer in zip(names, answers, strict=True) if not isinstance(answer, AdminResult)]
    return pb.HoldLevelReply(silent=silent)
