"""Merkle tree of a leaderless replica (`replication/merkle.py`) over the records of its `CausalState`.

The state reports every change before it happens, which costs a write two hashes of records, one of the key and a few
XORs. The tree is in memory only. After a start the records are counted once, page by page, in the order of their keys,
while the replica works. Changes of keys before the cursor are counted at once, the others when the cursor gets there.
Until it is at the end, the tree cannot be used (`is_complete`). It has no rows on disk: its leaves are in random
order: their rows would be written about as often as those they describe, and each flush would have to read every row
that it replaces.

A damaged row cannot be counted. It counts as nothing until another record replaces it. If it was counted when it could
still be read, everything is counted again.
"""

from collections.abc import Collection, Sequence

from kvstore.node.causal.state import CausalState, Change
from kvstore.placement.hashing import digest_change, key_hash, record_digest
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import DigestPage
from kvstore.replication.merkle import Tree
from kvstore.replication.table_scans import readable_page
from kvstore.storage.engine import DiskBatch

PAGE_BYTES = 1 << 20
"""Size of the records that are read at once, which takes some milliseconds."""


class StateTree:
    """The tree over one state, which reports its changes to the tree from now on."""

    has_rows = False

    def __init__(self, state: CausalState, bits: int) -> None:
        self.tree = Tree(bits)
        self._state = state
        self._cursor: bytes | None = b""
        """Keys before this one are counted; None: all of them."""
        self.damaged_keys: set[bytes] = set()
        """Keys of damaged rows, which count as nothing."""
        state.tree = self

    @property
    def is_complete(self) -> bool:
        """Whether everything is counted."""
        return self._cursor is None

    def on_change(self, key: bytes, before: bytes | None, after: bytes) -> None:
        """See `RowTree`."""
        if self._cursor is not None and key >= self._cursor:
            return
        if key in self.damaged_keys:  # counts as nothing, even if a copy in memory can be read
            self.damaged_keys.discard(key)
            before = b""
        elif before is None:
            self._recount()
            return
        digest, change = digest_change(key, before, after)
        self.tree.change(digest, change, 0)

    def on_changes(self, keys: Sequence[bytes], hashes: list[int], old: list[int], new: list[int]) -> None:
        """See `RowTree`."""
        if self._cursor is None and not self.damaged_keys:
            self.tree.change_all(hashes, old, new)
            return
        for key, digest, was, becomes in zip(keys, hashes, old, new, strict=True):
            if self._cursor is None or key < self._cursor:
                self.tree.change(digest, 0 if key in self.damaged_keys else was, becomes)
                self.damaged_keys.discard(key)

    def put_rows(self, batch: DiskBatch, changes: list[Change]) -> None:
        """Do nothing: the tree has no rows."""

    def _recount(self) -> None:
        self.tree, self._cursor = Tree(self.tree.bits), b""
        self.damaged_keys.clear()

    def count(self, limit: int) -> int:
        """Count the next records, at most `limit`. Return how many were read: 0 once `is_complete`."""
        if self._cursor is None:
            return 0
        records, upto, unread = readable_page(self._state, self._cursor, b"", limit, PAGE_BYTES)
        for key, record in records:
            digest = key_hash(key)
            self.tree.change(digest, 0, record_digest(digest, record))
        self.damaged_keys.update(unread)
        self._cursor = upto or None
        return len(records) + len(unread)

    def page(self, leaves: Collection[int] | None, start: bytes, limit: int) -> DigestPage:
        """Return the digests of a page of records, for exchanges with other replicas, without damaged rows."""
        records, upto, unread = readable_page(self._state, start, b"", limit, PAGE_BYTES)
        hashed = [(key, key_hash(key), record) for key, record in records]
        if leaves is not None:
            mask = (1 << self.tree.bits) - 1
            hashed = [each for each in hashed if each[1] & mask in leaves]
        entries = [(key, record_digest(whole, record)) for key, whole, record in hashed]
        return DigestPage(entries, upto, len(records) + len(unread))
