"""Finds the format level that a program must read to understand a record or a change set.

Backups, restores and the streams to offline leaders need it, because their other side may be an older version. The
records of leaderless mode have the same form. `merges` says that the values are CRDTs. Both functions raise Corruption.
"""

from kvstore.clocks import encoding
from kvstore.core.format_levels import FIRST_LEVEL, Feature
from kvstore.crdt import deltas, state
from kvstore.replication.crdt.causal_records import level_of
from kvstore.replication.multileader.change_sets import decode_change_set


def level_of_record(record: bytes, *, merges: bool) -> int:
    if not record or (merges and not encoding.may_expire(record)):
        return FIRST_LEVEL

    siblings = encoding.decode(record).siblings
    if not merges:
        return Feature.RENEWALS.level if any(each.renewed for each in siblings) else FIRST_LEVEL
    return max((level_of(state.decode(each.value).fields) for each in siblings if each.value), default=FIRST_LEVEL)


def level_of_change_set(change_set: bytes, *, merges: bool) -> int:
    changes = decode_change_set(change_set).changes
    if not merges:
        return Feature.RENEWALS.level if any(change.renewed for change in changes) else FIRST_LEVEL

    encoded = filter(None, (change.sibling.value for change in changes))
    return max((level_of(fields) for delta in encoded for fields in deltas.decode(delta)), default=FIRST_LEVEL)
