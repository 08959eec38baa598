"""Keeps a Merkle tree over the records of a replica up to date, so that replicas can find where they differ.

The hash of a key selects a leaf, and a leaf is the XOR of the digests of its records. Counting a record adds its digest
to its leaf. Leaderless anti-entropy and multileader state transfers compare such trees.

The tree is kept in memory. Its user calls `count` repeatedly, which reads the records page by page in key order while
the replica works, until the tree `is_complete`. The state reports every change before it happens: a key that `count`
has passed is counted at once, and any other when `count` gets there. The tree is stored only at an orderly stop
(`stop_summary.py`), because flushes would write its leaves about as often as the rows.

A damaged row cannot be counted. It counts as nothing until another record replaces it. If it was counted when it could
still be read, everything is counted again.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from kvstore.node.causal.state import CausalState
from kvstore.partitioning.hashing import digest_change, key_hash, record_digest
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import DigestPage
from kvstore.replication.merkle import Tree
from kvstore.replication.table_scans import readable_page

PAGE_BYTES = 1 << 20
"""Size of the records that are read at once, which takes some milliseconds."""


class SavedTree(NamedTuple):
    """A tree that has counted the keys before `cursor`; None: all of them."""

    bits: int
    leaves: dict[int, int] | bytes
    cursor: bytes | None


class StateTree:
    """The tree over one state, which reports its changes to the tree from now on."""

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

    def save(self) -> SavedTree | None:
        """Return what is counted; None if damaged rows were left out."""
        return None if self.damaged_keys else SavedTree(self.tree.bits, self.tree.export_leaves(), self._cursor)

    def resume(self, saved: SavedTree) -> None:
        """Continue with a tree that was saved when the state had its present records."""
        if saved.bits == self.tree.bits:
            self.tree = Tree.from_leaves(saved.bits, saved.leaves)
            self._cursor = saved.cursor

    def on_change(self, key: bytes, before: bytes | None, after: bytes) -> None:
        """Handle that a record is replaced. b"" stands for no record; `before` is None if its row is damaged."""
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
        """Handle the same for many keys, with their hashes and the digests of their records before and after."""
        if self._cursor is None and not self.damaged_keys:
            self.tree.change_all(hashes, old, new)
            return
        for key, digest, was, becomes in zip(keys, hashes, old, new, strict=True):
            if self._cursor is None or key < self._cursor:
                self.tree.change(digest, 0 if key in self.damaged_keys else was, becomes)
                self.damaged_keys.discard(key)

    def _recount(self) -> None:
        self.tree = Tree(self.tree.bits)
        self._cursor = b""
        self.damaged_keys.clear()

    def count(self, limit: int) -> int:
        """Count the next records, at most `limit`, and return how many were read.

        That is 0 once `is_complete`, and while the next page is still being loaded from the disk.
        """
        if self._cursor is None or not self.is_page_loaded(self, self._cursor, limit):
            return 0
        records, upto, unread = readable_page(self._state, self._cursor, b"", limit, PAGE_BYTES)
        for key, record in records:
            digest = key_hash(key)
            self.tree.change(digest, 0, record_digest(digest, record))
        self.damaged_keys.update(unread)
        self._cursor = upto or None
        return len(records) + len(unread)

    def is_page_loaded(self, reader: object, start: bytes, limit: int) -> bool:
        return self._state.is_page_loaded(reader, start, limit, PAGE_BYTES)

    def page(self, leaves: Collection[int] | None, start: bytes, limit: int) -> DigestPage:
        """Return the digests of a page of records, for exchanges with other replicas, without damaged rows."""
        records, upto, unread = readable_page(self._state, start, b"", limit, PAGE_BYTES)
        hashed = [(key, key_hash(key), record) for key, record in records]
        if leaves is not None:
            mask = (1 << self.tree.bits) - 1
            hashed = [(key, hash_, record) for key, hash_, record in hashed if hash_ & mask in leaves]
        entries = [(key, record_digest(hash_, record)) for key, hash_, record in hashed]
        return DigestPage(entries, upto, len(records) + len(unread))
