"""Interface through which an anti-entropy exchange reads and repairs a replica; also finds young records."""

from collections.abc import Collection
from typing import NamedTuple, Protocol

from kvstore.core.causality import decode
from kvstore.core.hybrid_clock import Stamp, wall_of
from kvstore.core.ids import Millis
from kvstore.replication.leaderless.messages import Record
from kvstore.replication.merkle import Tree


class Page(NamedTuple):
    """Keys in order, with their digests (`placement.hashing.record_digest`). They are complete up to `upto` (b"": the
    end).

    `inspected`: the number of keys that were inspected to find them.
    """

    entries: list[tuple[bytes, int]]
    upto: bytes
    inspected: int


class ReplicaView(Protocol):
    """The records of one replica. They do not change between two calls, except by `merge`."""

    @property
    def tree(self) -> Tree:
        """The Merkle tree, updated in the same step as the records."""

    @property
    def is_complete(self) -> bool:
        """Whether the tree covers all records. Until then, nothing is compared."""

    @property
    def recovering(self) -> bool:
        """Whether the disk was lost and is not rebuilt from the other replicas yet."""

    @property
    def tag(self) -> int:
        """How new the records are, sent with them (`kvstore/replication/leaderless/tombstone_gc.py`)."""

    def accepts(self, tag: int) -> bool:
        """Return whether records with this tag may be merged."""

    def page(self, leaves: Collection[int] | None, start: bytes, limit: int) -> Page:
        """Return the keys in these leaves (None: all) from `start` on. Inspects at most `limit` keys, and at least
        one.
        """

    def record(self, key: bytes) -> bytes:
        """Return the encoded versions of a key; b"" if there is no record, or if the row is damaged, so that it is
        repaired.
        """

    def merge(self, records: list[Record]) -> None:
        """Merge these records. They reach the disk later."""


def is_young(record: bytes, wall: Millis, settle_ms: Millis) -> bool:
    """Return whether a sibling was written less than `settle_ms` ago, by its coordinator's clock.

    Its coordinator has then probably sent it to all replicas, and sending it again would repair nothing. A stamp that
    is more than `settle_ms` in the future comes from a clock that is ahead and does not show the age of the write; such
    a record is not young.
    """
    newest = max((sibling.stamp for sibling in decode(record).siblings), default=0)
    return -settle_ms <= wall - wall_of(Stamp(newest)) < settle_ms
