"""Messages between leaderless replicas: `replication/leaderless/messages.py` as protobuf (peer.proto).

Each message has one function to encode and one to decode.
"""

from collections.abc import Callable, Sequence
from typing import Any

from kvstore.core.errors import MalformedFrame
from kvstore.core.ids import NodeId
from kvstore.replication.leaderless.messages import (
    Collect,
    Collected,
    CompareTrees,
    Fetch,
    Fetched,
    FetchHashes,
    FetchOperations,
    FetchPage,
    GcFloorReply,
    GcFloorRequest,
    HashesFetched,
    LeavesListed,
    ListLeaves,
    Message,
    NotStored,
    OperationsFetched,
    PageFetched,
    Propose,
    Pull,
    Pulled,
    Record,
    Repair,
    Repaired,
    Run,
    Store,
    Stored,
    Superseded,
    TreesCompared,
    Voted,
)
from kvstore.v1 import peer_pb2 as pb


def _records_of(keys: Sequence[bytes], versions: Sequence[bytes]) -> list[Record]:
    if len(keys) != len(versions):
        raise MalformedFrame(f"{len(versions)} versions for {len(keys)} keys")
    return list(zip(keys, versions, strict=True))


def _put_store(addressed: pb.Addressed, message: Store) -> None:
    to = addressed.store
    to.id = message.id
    to.owner = message.owner
    to.tag = message.tag
    to.keys.extend([key for key, _ in message.records])
    to.versions.extend([versions for _, versions in message.records])
    if message.replaced is not None:
        _put_replaced(to.replaced, message.replaced)


def _store_of(it: pb.Store) -> Store:
    replaced = _replaced_of(it.replaced) if it.HasField("replaced") else None
    return Store(it.id, _records_of(it.keys, it.versions), NodeId(it.owner), it.tag, replaced)


def _put_replaced(to: pb.Superseded, replaced: Superseded) -> None:
    to.has_siblings = replaced.has_siblings
    to.digests.extend(replaced.digests)
    to.runs.extend([number for run in replaced.runs for number in run])


def _replaced_of(it: pb.Superseded) -> Superseded:
    return Superseded(list(it.digests), _runs_of(list(it.runs)), it.has_siblings)


def _runs_of(numbers: list[int]) -> list[Run]:
    if len(numbers) % 4:
        raise MalformedFrame(f"{len(numbers)} numbers do not encode runs of operations")
    return list(zip(*[iter(numbers)] * 4, strict=True))


def _put_stored(addressed: pb.Addressed, message: Stored) -> None:
    addressed.stored.id = message.id


def _stored_of(it: pb.Stored) -> Stored:
    return Stored(it.id)


def _put_not_stored(addressed: pb.Addressed, message: NotStored) -> None:
    addressed.not_stored.id = message.id
    addressed.not_stored.why = message.why


def _not_stored_of(it: pb.NotStored) -> NotStored:
    return NotStored(it.id, it.why)


def _put_fetch(addressed: pb.Addressed, message: Fetch) -> None:
    to = addressed.fetch
    to.id = message.id
    to.digests = message.digests
    to.is_repair = message.is_repair
    to.keys.extend(message.keys)


def _fetch_of(it: pb.Fetch) -> Fetch:
    return Fetch(it.id, list(it.keys), it.digests, it.is_repair)


def _put_fetched(addressed: pb.Addressed, message: Fetched) -> None:
    to = addressed.fetched
    to.id = message.id
    to.recovering = message.recovering
    to.tag = message.tag
    to.answers.extend(message.answers)


def _fetched_of(it: pb.Fetched) -> Fetched:
    return Fetched(it.id, list(it.answers), it.recovering, it.tag)


def _put_fetch_page(addressed: pb.Addressed, message: FetchPage) -> None:
    to = addressed.fetch_page
    to.id = message.id
    to.start = message.start
    to.end = message.end
    to.limit = message.limit
    to.bytes_max = message.bytes_max
    to.is_repair = message.is_repair


def _fetch_page_of(it: pb.FetchPage) -> FetchPage:
    return FetchPage(it.id, it.start, it.end, it.limit, it.bytes_max, it.is_repair)


def _put_page_fetched(addressed: pb.Addressed, message: PageFetched) -> None:
    to = addressed.page_fetched
    to.id = message.id
    to.upto = message.upto
    to.recovering = message.recovering
    to.tag = message.tag
    to.keys.extend([key for key, _ in message.records])
    to.versions.extend([versions for _, versions in message.records])


def _page_fetched_of(it: pb.PageFetched) -> PageFetched:
    return PageFetched(it.id, _records_of(it.keys, it.versions), it.upto, it.recovering, it.tag)


def _put_fetch_operations(addressed: pb.Addressed, message: FetchOperations) -> None:
    to = addressed.fetch_operations
    to.id = message.id
    to.bound = message.bound
    to.start = message.start


def _fetch_operations_of(it: pb.FetchOperations) -> FetchOperations:
    return FetchOperations(it.id, it.bound, it.start)


def _put_operations_fetched(addressed: pb.Addressed, message: OperationsFetched) -> None:
    to = addressed.operations_fetched
    to.id = message.id
    to.upto = message.upto
    to.stamp = message.stamp
    to.actor = message.actor
    numbers = [number for run in message.runs for number in run]
    differences = (number - before for number, before in zip(numbers, [0, 0, 0, 0, *numbers], strict=False))
    to.runs.extend([(each + (1 << 63)) % (1 << 64) - (1 << 63) for each in differences])


def _operations_fetched_of(it: pb.OperationsFetched) -> OperationsFetched:
    numbers = [0, 0, 0, 0]
    for difference in it.runs:
        numbers.append((numbers[-4] + difference) % (1 << 64))
    return OperationsFetched(it.id, _runs_of(numbers[4:]), it.upto, it.stamp, it.actor)


# ── anti-entropy ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _check_digests(keys: Sequence[bytes], digests: Sequence[int]) -> None:
    if len(keys) != len(digests):
        raise MalformedFrame(f"{len(digests)} digests for {len(keys)} keys")


def _put_compare_trees(addressed: pb.Addressed, message: CompareTrees) -> None:
    to = addressed.compare_trees
    to.id = message.id
    to.bits = message.bits
    to.root = message.root


def _compare_trees_of(it: pb.CompareTrees) -> CompareTrees:
    return CompareTrees(it.id, it.bits, it.root)


def _put_trees_compared(addressed: pb.Addressed, message: TreesCompared) -> None:
    to = addressed.trees_compared
    to.id = message.id
    to.bits = message.bits
    to.equal = message.equal
    to.busy = message.busy
    to.recovering = message.recovering
    to.hashes.extend(message.hashes)


def _trees_compared_of(it: pb.TreesCompared) -> TreesCompared:
    return TreesCompared(it.id, it.bits, it.equal, it.busy, it.recovering, list(it.hashes))


def _put_fetch_hashes(addressed: pb.Addressed, message: FetchHashes) -> None:
    to = addressed.fetch_hashes
    to.id = message.id
    to.depth = message.depth
    to.below = message.below
    to.nodes.extend(message.nodes)


def _fetch_hashes_of(it: pb.FetchHashes) -> FetchHashes:
    return FetchHashes(it.id, it.depth, list(it.nodes), it.below)


def _put_hashes_fetched(addressed: pb.Addressed, message: HashesFetched) -> None:
    to = addressed.hashes_fetched
    to.id = message.id
    to.hashes.extend(message.hashes)


def _hashes_fetched_of(it: pb.HashesFetched) -> HashesFetched:
    return HashesFetched(it.id, list(it.hashes))


def _put_list_leaves(addressed: pb.Addressed, message: ListLeaves) -> None:
    to = addressed.list_leaves
    to.id = message.id
    to.start = message.start
    to.limit = message.limit
    to.leaves.extend(message.leaves)


def _list_leaves_of(it: pb.ListLeaves) -> ListLeaves:
    return ListLeaves(it.id, list(it.leaves), it.start, it.limit)


def _put_leaves_listed(addressed: pb.Addressed, message: LeavesListed) -> None:
    to = addressed.leaves_listed
    to.id = message.id
    to.upto = message.upto
    to.keys.extend(message.keys)
    to.digests.extend(message.digests)


def _leaves_listed_of(it: pb.LeavesListed) -> LeavesListed:
    _check_digests(it.keys, it.digests)
    return LeavesListed(it.id, list(it.keys), list(it.digests), it.upto)


def _put_pull(addressed: pb.Addressed, message: Pull) -> None:
    to = addressed.pull
    to.id = message.id
    to.young = message.young
    to.keys.extend(message.keys)
    to.digests.extend(message.digests)


def _pull_of(it: pb.Pull) -> Pull:
    _check_digests(it.keys, it.digests)
    return Pull(it.id, list(it.keys), list(it.digests), it.young)


def _put_pulled(addressed: pb.Addressed, message: Pulled) -> None:
    to = addressed.pulled
    to.id = message.id
    to.tag = message.tag
    to.records.extend(message.records)


def _pulled_of(it: pb.Pulled) -> Pulled:
    return Pulled(it.id, list(it.records), it.tag)


def _put_repair(addressed: pb.Addressed, message: Repair) -> None:
    to = addressed.repair
    to.id = message.id
    to.tag = message.tag
    to.keys.extend([key for key, _ in message.records])
    to.versions.extend([versions for _, versions in message.records])


def _repair_of(it: pb.Repair) -> Repair:
    return Repair(it.id, _records_of(it.keys, it.versions), it.tag)


def _put_repaired(addressed: pb.Addressed, message: Repaired) -> None:
    addressed.repaired.id = message.id
    addressed.repaired.changed = message.changed


def _repaired_of(it: pb.Repaired) -> Repaired:
    return Repaired(it.id, it.changed)


# ── tombstone garbage collection ──────────────────────────────────────────────────────────────────────────────────────


def _check_keys(keys: Sequence[bytes], digests: Sequence[bytes]) -> None:
    if len(keys) != len(digests):
        raise MalformedFrame(f"{len(digests)} digests for {len(keys)} keys")


def _put_propose(addressed: pb.Addressed, message: Propose) -> None:
    to = addressed.propose
    to.id = message.id
    to.round = message.round
    to.keys.extend(message.keys)
    to.digests.extend(message.digests)


def _propose_of(it: pb.Propose) -> Propose:
    _check_keys(it.keys, it.digests)
    return Propose(it.id, it.round, list(it.keys), list(it.digests))


def _put_voted(addressed: pb.Addressed, message: Voted) -> None:
    to = addressed.voted
    to.id = message.id
    to.round = message.round
    to.why = message.why
    to.agreed.extend(message.agreed)


def _voted_of(it: pb.Voted) -> Voted:
    return Voted(it.id, it.round, list(it.agreed), it.why)


def _put_collect(addressed: pb.Addressed, message: Collect) -> None:
    to = addressed.collect
    to.round = message.round
    to.keys.extend(message.keys)
    to.digests.extend(message.digests)


def _collect_of(it: pb.Collect) -> Collect:
    _check_keys(it.keys, it.digests)
    return Collect(it.round, list(it.keys), list(it.digests))


def _put_collected(addressed: pb.Addressed, message: Collected) -> None:
    addressed.collected.round = message.round


def _collected_of(it: pb.Collected) -> Collected:
    return Collected(it.round)


def _put_gc_floor_request(addressed: pb.Addressed, message: GcFloorRequest) -> None:
    addressed.gc_floor_request.id = message.id


def _gc_floor_request_of(it: pb.GcFloorRequest) -> GcFloorRequest:
    return GcFloorRequest(it.id)


def _put_gc_floor_reply(addressed: pb.Addressed, message: GcFloorReply) -> None:
    addressed.gc_floor_reply.id = message.id
    addressed.gc_floor_reply.round = message.round


def _gc_floor_reply_of(it: pb.GcFloorReply) -> GcFloorReply:
    return GcFloorReply(it.id, it.round)


ENCODERS: dict[type, Callable[[pb.Addressed, Any], None]] = {
    Store: _put_store,
    Stored: _put_stored,
    NotStored: _put_not_stored,
    Fetch: _put_fetch,
    Fetched: _put_fetched,
    FetchPage: _put_fetch_page,
    PageFetched: _put_page_fetched,
    FetchOperations: _put_fetch_operations,
    OperationsFetched: _put_operations_fetched,
    CompareTrees: _put_compare_trees,
    TreesCompared: _put_trees_compared,
    FetchHashes: _put_fetch_hashes,
    HashesFetched: _put_hashes_fetched,
    ListLeaves: _put_list_leaves,
    LeavesListed: _put_leaves_listed,
    Pull: _put_pull,
    Pulled: _put_pulled,
    Repair: _put_repair,
    Repaired: _put_repaired,
    Propose: _put_propose,
    Voted: _put_voted,
    Collect: _put_collect,
    Collected: _put_collected,
    GcFloorRequest: _put_gc_floor_request,
    GcFloorReply: _put_gc_floor_reply,
}

DECODERS: dict[str, Callable[[Any], Message]] = {
    "store": _store_of,
    "stored": _stored_of,
    "not_stored": _not_stored_of,
    "fetch": _fetch_of,
    "fetched": _fetched_of,
    "fetch_page": _fetch_page_of,
    "page_fetched": _page_fetched_of,
    "fetch_operations": _fetch_operations_of,
    "operations_fetched": _operations_fetched_of,
    "compare_trees": _compare_trees_of,
    "trees_compared": _trees_compared_of,
    "fetch_hashes": _fetch_hashes_of,
    "hashes_fetched": _hashes_fetched_of,
    "list_leaves": _list_leaves_of,
    "leaves_listed": _leaves_listed_of,
    "pull": _pull_of,
    "pulled": _pulled_of,
    "repair": _repair_of,
    "repaired": _repaired_of,
    "propose": _propose_of,
    "voted": _voted_of,
    "collect": _collect_of,
    "collected": _collected_of,
    "gc_floor_request": _gc_floor_request_of,
    "gc_floor_reply": _gc_floor_reply_of,
}
