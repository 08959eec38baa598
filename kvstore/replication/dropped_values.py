"""Dropped values: values that lost against a concurrent write, or that a node refused.

A write replaces the values that its client has seen; that is no conflict and is not recorded here. A value is dropped
in two other cases. Where a key keeps one of several concurrent values, the others are lost although no client meant to
replace them. And a node refuses a value if the key has too many siblings, or if the clock of the node is wrong. The
code that drops a value creates a `DroppedValue`; the node keeps these for a while (`node/causal/conflict_ledger.py`).
"""

from collections.abc import Iterable
from enum import StrEnum

import msgspec

from kvstore.clocks.causality import Context, Sibling, Versions, covers, newest_only
from kvstore.core.ids import ClientId, OperationId


class Reason(StrEnum):
    """Why a value was dropped."""

    LAST_WRITER_WINS = "lww"
    """Another value had a larger timestamp."""
    MERGED = "merge"
    """A merge function combined it with others, and the result, or a later write based on it, replaced them."""
    TOO_MANY_SIBLINGS = "siblings"
    """It was refused: the key had too many siblings."""
    CLOCK_AHEAD = "clock"
    """It was refused: the clock of the node was too far ahead. Another node may have accepted it."""

    @property
    def is_refusal(self) -> bool:
        """Whether the client received an error: the value was never stored."""
        return self not in (Reason.LAST_WRITER_WINS, Reason.MERGED)


class DroppedValue(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A dropped value, and the value that won; None if it was refused or is unknown. Either may be a delete."""

    key: bytes
    reason: Reason
    loser: Sibling
    winner: Sibling | None = None

    @property
    def id(self) -> OperationId:
        """The operation id, the same on every replica that drops the value."""
        return operation_id_of(self.loser)


def operation_id_of(sibling: Sibling) -> OperationId:
    """Return the operation id of the write, which a retry under another dot shares. Without a client, use the dot."""
    return OperationId(
        ClientId(sibling.client or sibling.actor), sibling.sequence if sibling.client else sibling.counter
    )


def dropped_by(winner: Sibling, others: Iterable[Sibling], key: bytes) -> list[DroppedValue]:
    """Return those of the concurrent values that are lost if `winner` is kept. Values equal to it are not."""
    return [
        DroppedValue(key, Reason.LAST_WRITER_WINS, each, winner)
        for each in others
        if each.value != winner.value
        and (operation_id_of(each) != operation_id_of(winner) or each.fingerprint != winner.fingerprint)
    ]


def dropped_unseen(key: bytes, seen: Context, before: Versions, after: Versions) -> list[DroppedValue]:
    """Return the values that a write has replaced by its timestamp, although its client had seen only `seen`."""
    unseen = [each for each in before.siblings if each.value is not None and not covers(seen, each.dot)]
    kept = {each.dot for each in after.siblings}
    gone = [each for each in unseen if each.dot not in kept]
    return dropped_by(after.siblings[0], gone, key) if gone else []


def keep_newest(key: bytes, versions: Versions, lost: list[DroppedValue]) -> Versions:
    """Apply `newest_only` to concurrent siblings, and append the dropped values to `lost`."""
    if len(versions.siblings) <= 1:
        return versions
    left = newest_only(versions)
    lost += dropped_by(left.siblings[0], versions.siblings, key)
    return left


def dropped_by_merge(key: bytes, before: Versions, after: Versions) -> list[DroppedValue]:
    """Return the values that a key loses in a write that replaces several values, where readers get one merged value.

    Expiring values are not counted, and neither are those replaced by a delete, which is meant to remove them.
    """
    winner = next((each for each in after.siblings if each not in before.siblings), None)
    gone = [
        each for each in before.siblings if each.value is not None and not each.expires and each not in after.siblings
    ]
    if winner is None or winner.value is None or len(gone) <= 1:
        return []
    return [DroppedValue(key, Reason.MERGED, each, winner) for each in gone if each.value != winner.value]
