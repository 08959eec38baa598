"""Apply CRDT updates to stored values, and map refusals to errors. The same code serves all replication modes."""

from typing import Final, NamedTuple

from kvstore.core.causality import Context, Sibling, Versions
from kvstore.core.commands import Status
from kvstore.core.crdt import updates
from kvstore.core.crdt.data_types import BoundsExceeded
from kvstore.core.crdt.dots import Dot
from kvstore.core.crdt.maps import TypeDiffers
from kvstore.core.crdt.state import State, applied, decode, encode, merged_all
from kvstore.core.errors import InvalidRequest, KvError, ValueTooLarge, WrongType
from kvstore.core.text_format import quoted


class Refusal(NamedTuple):
    """A refused update: a Status, and the `stamp` of the command's result."""

    status: int
    detail: int


class Value(NamedTuple):
    """An encoded state."""

    data: bytes
    is_empty: bool


def apply_update(state: State, update: bytes, dot: Dot, stamp: int, seen: Context | None = None) -> State | Refusal:
    """Apply an update that was checked."""
    try:
        return applied(state, updates.decode(update), dot, stamp, seen)
    except TypeDiffers as other:
        return Refusal(Status.WRONG_TYPE, other.args[0])
    except BoundsExceeded:
        return Refusal(Status.FAILED_CONDITION, 0)
    except OverflowError:
        return Refusal(Status.OUT_OF_RANGE, 0)


def encode_within_limit(state: State, bytes_before: int, bytes_max: int) -> Value | Refusal:
    """Encode the state. It may exceed the limit only if it is not larger than before."""
    data = encode(state)
    if len(data) > max(bytes_max, bytes_before):
        return Refusal(Status.TOO_LARGE, len(data))
    return Value(data, state.is_empty)


def apply_and_encode(
    state: State, update: bytes, dot: Dot, stamp: int, *, bytes_before: int, bytes_max: int, seen: Context | None = None
) -> Value | Refusal:
    """Apply an update that was checked, and encode the new state within the limit."""
    after = apply_update(state, update, dot, stamp, seen)
    return after if isinstance(after, Refusal) else encode_within_limit(after, bytes_before, bytes_max)


def error_of(refusal: Refusal, key: bytes) -> KvError | None:
    """Return the error for the client; None if the status is none of these."""
    match refusal.status:
        case Status.WRONG_TYPE:
            there = f"a {updates.Type(refusal.detail).word}" if refusal.detail else "a plain value: use put and get"
            return WrongType(f"{quoted(key)} holds {there}", key=key)
        case Status.TOO_LARGE:
            return ValueTooLarge(
                f"{quoted(key)} would have {refusal.detail} bytes, which is more than this keyspace allows "
                "(value_bytes_max): remove something, or spread it over several keys",
                key=key,
                size=refusal.detail,
            )
        case Status.OUT_OF_RANGE:
            return InvalidRequest(f"the counter {quoted(key)} would leave 64 bits; nothing was written", key=key)
    return None


# ── siblings of a leaderless keyspace ────────────────────────────────────────────────────────────────────────────────

EMPTY_EXPIRES: Final = 1
"""The expiry of an empty value, long ago, so that it is collected like any deleted key."""


def merge_states(known: Versions) -> State:
    """Merge the states of all siblings. Twins count, too: each state contains more than its own update."""
    return merged_all(decode(each.value) for each in known.siblings if each.value is not None)


def merge_siblings(known: Versions) -> Versions:
    """Merge all siblings into the newest one; it becomes a tombstone if the merged state is empty."""
    if not known.siblings or (len(known.siblings) == 1 and not known.siblings[0].expires):
        return known  # the usual case: an empty value has an expiry time
    state = merge_states(known)
    newest = max(known.siblings, key=lambda each: (each.stamp, each.dot))
    value = None if state.is_empty else encode(state)
    one = Sibling(newest.actor, newest.counter, newest.stamp, value, newest.client, newest.sequence)
    return Versions(known.context, (one,))
