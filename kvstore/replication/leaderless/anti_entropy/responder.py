"""Passive side of anti-entropy: answers the requests of `merkle_exchange.py`, and keeps no state between them."""

from typing import Final, assert_never

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import Millis
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import ReplicaView, is_young
from kvstore.replication.leaderless.messages import (
    Answer,
    CompareTrees,
    FetchHashes,
    HashesFetched,
    LeavesListed,
    ListLeaves,
    Pull,
    Pulled,
    Question,
    Repair,
    Repaired,
    TreesCompared,
)
from kvstore.replication.leaderless.settings import ExchangeSettings
from kvstore.replication.merkle import BITS_MAX, FIRST_BITS, children

_HASHES_MAX: Final = 1 << BITS_MAX
"""Maximum number of hashes in a response, whatever was requested."""


def respond_to(request: Question, ours: ReplicaView, settings: ExchangeSettings, wall: Millis) -> Answer:
    """Return the response to a request. Raise InvalidRequest if the request is invalid."""
    match request:
        case CompareTrees():
            return _compare_trees(request, ours)
        case FetchHashes():
            return _fetch_hashes(request, ours)
        case ListLeaves():
            return _list_leaves(request, ours, settings)
        case Pull():
            return _pull(request, ours, settings, wall)
        case Repair():
            return _repair(request, ours)
        case _:
            assert_never(request)


def _compare_trees(request: CompareTrees, ours: ReplicaView) -> TreesCompared:
    tree = ours.tree
    recovering = ours.recovering
    if tree.bits != request.bits:
        return TreesCompared(request.id, tree.bits, recovering=recovering)
    if tree.root == request.root:
        return TreesCompared(request.id, tree.bits, equal=True, recovering=recovering)
    hashes = tree.hashes(FIRST_BITS, range(1 << FIRST_BITS))
    return TreesCompared(request.id, tree.bits, recovering=recovering, hashes=hashes)


def _fetch_hashes(request: FetchHashes, ours: ReplicaView) -> HashesFetched:
    depth = request.depth
    nodes = request.nodes
    below = request.below
    if not depth <= below <= ours.tree.bits:
        raise InvalidRequest(f"there are no hashes at depth {below} below depth {depth}")
    if len(nodes) << (below - depth) > _HASHES_MAX or any(node >> depth for node in nodes):
        raise InvalidRequest(f"cannot return the hashes at depth {below} of {len(nodes)} nodes at depth {depth}")
    return HashesFetched(request.id, ours.tree.hashes(below, children(nodes, depth, below)))


def _list_leaves(request: ListLeaves, ours: ReplicaView, settings: ExchangeSettings) -> LeavesListed:
    leaves = frozenset(request.leaves) if request.leaves else None
    page = ours.page(leaves, request.start, max(1, min(request.limit, settings.page_keys)))
    keys = [key for key, _ in page.entries]
    return LeavesListed(request.id, keys, [digest for _, digest in page.entries], page.upto)


def _pull(request: Pull, ours: ReplicaView, settings: ExchangeSettings, wall: Millis) -> Pulled:
    records: list[bytes] = []
    size = 0
    for key, digest in zip(request.keys, request.digests, strict=True):
        record = ours.record(key)
        if record_digest(key_hash(key), record) == digest:
            record = b""
        if record and not request.young and is_young(record, wall, settings.settle_ms):
            record = b""
        if records and size + len(record) > settings.batch_bytes:
            break
        records.append(record)
        size += len(record)
    return Pulled(request.id, records, ours.gc_epoch)


def _repair(request: Repair, ours: ReplicaView) -> Repaired:
    before = [ours.record(key) for key, _ in request.records]
    ours.merge(request.records)
    changed = sum(ours.record(key) != was for (key, _), was in zip(request.records, before, strict=True))
    return Repaired(request.id, changed)
