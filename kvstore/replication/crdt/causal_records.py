"""The record of a CRDT in the modes leaderless and multileader: what readers get of it, and when it can be removed.

A sibling whose state has metadata always has an `expires`, if only `NEVER`. So one byte of the record shows whether
readers can get it unchanged (`causality.may_expire`).
"""

from msgspec.structs import replace

from kvstore.clocks import causality
from kvstore.clocks.causality import Versions, fully_expired_at, write_order
from kvstore.core.format_levels import FIRST_LEVEL, Feature
from kvstore.core.ids import Millis
from kvstore.crdt import counter_resets
from kvstore.crdt.data_types import EMPTY_STORE
from kvstore.crdt.maps import Fields
from kvstore.crdt.state import State, encode, merge_states
from kvstore.crdt.updates import METADATA_TYPES, Type
from kvstore.replication.crdt import older_expiry
from kvstore.replication.crdt.expiry import NEVER, ExpiryTimes


def visible_at(record: bytes, wall: Millis) -> bytes:
    """Like `causality.visible_at`, for a CRDT. Raises Corruption.

    Readers get the expiry as that of a plain value, and never the metadata.
    """
    if not causality.may_expire(record):
        return record
    known = causality.decode(record)
    state = merge_states(known)
    times = ExpiryTimes(state)
    content, expires = _content_at(state, times, wall)
    last_expiry = times.last if expires and times.last != NEVER else 0

    value = encode(State(state.seen, content)) if content else None
    sibling = replace(max(known.siblings, key=write_order), value=value, expires=expires)
    return causality.encode_merged(known.context, sibling, expires, last_expiry)


def content_at(state: State, wall: int) -> tuple[Fields, int]:
    """Return what readers find at this time, and when that or a part of it expires; 0: never."""
    return _content_at(state, ExpiryTimes(state), wall)


def _content_at(state: State, times: ExpiryTimes, wall: int) -> tuple[Fields, int]:
    content = times.content_at(wall)

    if histories := state.fields.get(Type.SUM_HISTORY):
        removed = counter_resets.removed_parts(state.fields.get(Type.RESET, EMPTY_STORE))
        content = counter_resets.subtracted(content, histories, removed + times.expired_parts(wall))

    expires = times.next_after(wall)
    return content, 0 if expires == NEVER else expires


def stored_expiry(state: State) -> int:
    """Return the `expires` of the sibling that has this state."""
    if Feature.CRDT_RESETS.is_at(level_of(state.fields)):
        return ExpiryTimes(state).last
    return older_expiry.stored_expiry(state.fields)


def gone_from(known: Versions) -> Millis | None:
    """Like `causality.fully_expired_at`, for a CRDT. The expiry of one sibling may apply to the others, too."""
    if len(known.siblings) > 1 and any(each.expires for each in known.siblings):
        gone: Millis | None = Millis(ExpiryTimes(merge_states(known)).last)
    else:
        gone = fully_expired_at(known)
    return None if gone == NEVER else gone


def level_of(fields: Fields) -> int:
    """Return the format level that a version must read to understand these fields."""
    metadata = METADATA_TYPES.intersection(fields)
    if not metadata:
        return FIRST_LEVEL
    return Feature.CRDT_EDITS.level if metadata == {Type.EXPIRY} else Feature.CRDT_RESETS.level
