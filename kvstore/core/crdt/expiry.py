"""The expiry of a CRDT in the modes leaderless and multileader.

The expiry is a part of the state: a register of the type `Type.EXPIRY` beside the *content*. So it is merged, repaired
and backed up like any update, and of concurrent changes the newest counts. The state does not change when it expires.
Readers find no value from then on, and the next write removes the content that its replica has, as a delete does.

An actor's part of a counter includes all its earlier additions. An addition that is in transit at the expiry would
therefore bring the whole sum back. So each addition repeats the expiry under its own dot, and a part counts no longer
if the key was created again after that time.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from kvstore.core import causality, edits
from kvstore.core.causality import Context, Versions, fully_expired_at, write_order
from kvstore.core.commands import Command, Kind
from kvstore.core.crdt import deltas, updates
from kvstore.core.crdt.data_types import EMPTY_STORE, Dot, Leaf
from kvstore.core.crdt.maps import Fields
from kvstore.core.crdt.state import Refusal, State, apply_update, decode, encode, merge_states
from kvstore.core.crdt.updates import Type, Update, Verb
from kvstore.core.hybrid_clock import COUNTER_BITS, STAMP_MAX
from kvstore.core.ids import Millis
from kvstore.core.limits import TTL_MS_MAX

NEVER: Final = STAMP_MAX >> COUNTER_BITS
"""The time that `persist` assigns. Removing the register instead would lose to any concurrent addition."""
_EXPIRY: Final = int(Type.EXPIRY)
_COUNTER: Final = int(Type.COUNTER)


class Expiry(NamedTuple):
    """One entry of the register. The times are milliseconds since 1970."""

    stamp: int
    """When it was assigned."""
    expires: int
    created: int
    """When the key was created; 0: unknown."""


def expires_of(fields: Fields) -> int:
    """Return when a value expires; 0 if it has no register."""
    return _merged_entry(fields[_EXPIRY]).expires if _EXPIRY in fields else 0


def content_at(fields: Fields, wall: int) -> Fields:
    """Return what readers find at this time, without the register."""
    if _EXPIRY not in fields:
        return fields  # the usual case
    entries = fields[_EXPIRY]
    expiry = _merged_entry(entries)
    if expiry.expires <= wall:
        return {}

    outdated = {dot for dot, (_, expires, _) in entries.items() if expires <= expiry.created}
    parts = {dot: part for dot, part in fields.get(_COUNTER, EMPTY_STORE).items() if dot not in outdated}
    content = {**fields, _COUNTER: parts}
    return {kind: store for kind, store in content.items() if store and kind != _EXPIRY}


def without_outdated_parts(fields: Fields) -> Fields:
    """Return the same value in a form that does not depend on its dots."""
    content = content_at(fields, 0)
    if _EXPIRY not in fields or not content:
        return content
    return {**content, _EXPIRY: {max(fields[_EXPIRY]): _merged_entry(fields[_EXPIRY])._replace(created=0)}}


def _merged_entry(entries: Leaf) -> Expiry:
    stamp, expires, _ = max(entries.values())
    return Expiry(stamp, expires, max(created for _, _, created in entries.values()))


# ── writes ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def updated(content: State, command: Command, dot: Dot, stamp: int, seen: Context | None) -> State | Refusal:
    """Return the content after an update, or after one of the two edits that CRDTs have."""
    if command.kind == Kind.UPDATE:
        return apply_update(content, command.value, dot, stamp, seen)
    edit = edits.decode(command.value)
    if isinstance(edit, edits.Increment):
        addition = Update(Type.COUNTER, Verb.ADD, (edit.amount,))
        return apply_update(content, updates.encode(addition), dot, stamp)
    return State(causality.joined(content.seen, {dot[0]: dot[1]}), content.fields)


def may_grow(command: Command) -> bool:
    """Return whether a command can add content. The others are exempt from the size limit of values."""
    if command.kind == Kind.EDIT:
        return not isinstance(edits.decode(command.value), edits.Expire)
    return command.kind != Kind.DELETE


def with_expiry(content: Fields, before: Fields, command: Command, dot: Dot, stamp: int, wall: Millis) -> Fields:
    """Return the whole value after a command, given its new content and the whole value before."""
    entries = before.get(_EXPIRY, EMPTY_STORE)
    if not content or not (entries or command.ttl_ms or command.kind == Kind.EDIT):
        return content

    edit = edits.decode(command.value) if command.kind == Kind.EDIT else None
    present = _merged_entry(entries) if entries else Expiry(0, 0, 0)
    is_created = not content_at(before, wall)
    is_addition = dot in content.get(_COUNTER, EMPTY_STORE)

    if isinstance(edit, edits.Expire):
        expires = wall + edit.ttl_ms if edit.ttl_ms else edit.expires
        entries = {dot: Expiry(stamp, min(expires, wall + TTL_MS_MAX) or NEVER, present.created)}
    elif is_created and (entries or command.ttl_ms):
        entries = {dot: Expiry(stamp, wall + command.ttl_ms if command.ttl_ms else NEVER, wall)}
    elif is_addition and entries:
        of_others = {each: entry for each, entry in entries.items() if each[0] != dot[0]}
        entries = {**of_others, dot: present}
    return {**content, _EXPIRY: entries} if entries else content


# ── records ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def visible_at(record: bytes, wall: Millis) -> bytes:
    """Like `causality.visible_at`, for a CRDT. Raises Corruption.

    Readers get the expiry as that of a plain value, and never the register.
    """
    if not causality.may_expire(record):
        return record  # the usual case
    known = causality.decode(record)
    state = merge_states(known)
    content = content_at(state.fields, wall)

    newest = max(known.siblings, key=write_order)
    value = encode(State(state.seen, content)) if content else None
    expires = expires_of(state.fields)
    is_expiring = value is not None and expires != NEVER
    sibling = replace(newest, value=value, expires=expires if is_expiring else 0)
    return causality.encode(Versions(known.context, (sibling,)))


def is_in_record(record: bytes) -> bool:
    """Return whether a record has the register, which releases before 0.5 cannot read. Raises Corruption."""
    if not causality.may_expire(record):
        return False
    values = (each.value for each in causality.decode(record).siblings if each.value is not None)
    return any(_EXPIRY in decode(value).fields for value in values)


def is_in_delta(delta: bytes) -> bool:
    """The same for the encoded delta of a multileader write."""
    return any(_EXPIRY in fields for fields in deltas.decode(delta))


def gone_from(known: Versions) -> Millis | None:
    """Like `causality.fully_expired_at`, for a CRDT. The expiry of one sibling applies to the others, too."""
    if len(known.siblings) > 1 and any(each.expires for each in known.siblings):
        fields = merge_states(known).fields
        expires = Millis(expires_of(fields)) or None
        gone = expires if content_at(fields, 0) else Millis(0)
    else:
        gone = fully_expired_at(known)
    return None if gone == NEVER else gone
