"""Passive side of anti-entropy: responds to the requests of an exchange, and repairs damaged rows from other replicas.

`respond_to` answers the requests of `merkle_exchange.py`, and keeps no state between them. `RowRepair` tracks the keys
whose rows this replica cannot read, and fetches their records with `QuorumReads.repair_row`.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, assert_never

from kvstore.core.errors import Corruption, InvalidRequest
from kvstore.core.ids import Instant, Millis
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import ReplicaView, is_young
from kvstore.replication.leaderless.effects import Effects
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

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica
_HASHES_MAX: Final = 1 << BITS_MAX
"""Maximum number of hashes in a response, whatever was requested."""
_REQUESTS_PER_TICK: Final = 100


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


# ── damaged rows ──────────────────────────────────────────────────────────────────────────────────────────────────────


class RowRepair:
    """The damaged rows of one replica."""

    def __init__(self) -> None:
        self._keys: set[bytes] = set()
        """Rows that are not repaired yet."""
        self._due: list[bytes] = []
        """Those among them to be requested at the end of this step."""
        self._ever_damaged: set[bytes] = set()
        """All rows that were damaged since the start, including repaired ones."""
        self.found = 0
        """Number of damaged rows since the start."""

    def __bool__(self) -> bool:
        return bool(self._keys)

    def add(self, key: bytes) -> bool:
        """Record a damaged row. Return False if it is recorded already."""
        if key in self._keys:
            return False
        self._keys.add(key)
        self._ever_damaged.add(key)
        self._due.append(key)
        self.found += 1
        return True

    def has_damaged(self, keys: Iterable[bytes]) -> bool:
        """Return whether the row of one of these keys is damaged."""
        return not self._keys.isdisjoint(keys)

    def is_lost(self, replica: "LeaderlessReplica", key: bytes) -> bool:
        """Return whether the row is damaged, and there is no other replica to repair it from."""
        return key in self._keys and len(replica.configuration.nodes) == 1

    def check_not_lost(self, replica: "LeaderlessReplica", keys: Iterable[bytes]) -> None:
        """Raise Corruption if one of these keys is lost."""
        for key in keys:
            if self.is_lost(replica, key):
                raise Corruption.of_lost_key(key)

    def was_damaged(self, key: bytes) -> bool:
        """Return whether the row was damaged at any time since the start."""
        return key in self._ever_damaged

    def on_repaired(self, key: bytes) -> bool:
        """Record that the row is repaired. Return False if it was not damaged."""
        if key not in self._keys:
            return False
        self._keys.discard(key)
        return True

    def tick(self, replica: "LeaderlessReplica") -> None:
        """Request the rows again for which no request is in progress."""
        self._due = [key for key in sorted(self._keys) if not replica.reads.is_repairing(key)][:_REQUESTS_PER_TICK]

    def end_step(self, replica: "LeaderlessReplica", now: Instant, out: Effects) -> None:
        """Request the rows from the other replicas."""
        if self._due:
            out.damaged = self._due
            self._due = []
            needed = replica.others_needed(replica.replicas)
            for key in out.damaged:
                replica.reads.repair_row(replica, now, key, needed, out)
