"""Updates of CRDTs: a coordinator joins all siblings of the key, applies the update, and replaces them with the result.

So siblings arise only from coordinators that had not seen each other's updates, and the next update removes them;
readers join them in the same way. For storage, comparison and repair a CRDT is a value like any other.

The state after an update contains not only this update but everything that its coordinator had. So neither of two
attempts of one operation may replace the other, as is done for plain values (`record_store.py`). If a second
attempt brings back what was removed since the first, the replica adds a state without it (`without_returned`). That
attempt may arrive within the state of a later update, which then names it (`earlier_updates.py`).

A put carries a whole CRDT, which is merged into the present one.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from kvstore.clocks.causality import Context, Versions, includes, joined, vector_part
from kvstore.core.errors import InvalidRequest, NotReady
from kvstore.core.ids import Millis
from kvstore.crdt import deltas
from kvstore.crdt.data_types import Dot
from kvstore.crdt.maps import Fields
from kvstore.crdt.state import (
    EMPTY_EXPIRES,
    Refusal,
    State,
    decode,
    emptied,
    merge_states,
)
from kvstore.crdt.updates import Type
from kvstore.data_model.commands import Command, Kind
from kvstore.replication.crdt import causal_records
from kvstore.replication.crdt.causal_writes import CrdtWrite, Origin
from kvstore.replication.crdt.expiry import Deadlines
from kvstore.replication.crdt.imports import imported_with_history

_PUT = int(Kind.PUT)
_DELETE = int(Kind.DELETE)


def check_contexts(
    commands: Sequence[Command], contexts: Sequence[Context], known: Sequence[Versions], latest: Dot
) -> None:
    """Raise NotReady if a client removes something, and has seen updates that this replica lacks.

    The replica could not mark the removed part as seen without marking the other updates as seen, too; those would be
    lost. Raise InvalidRequest for a whole value that has seen later writes of this replica than `latest`, its last dot.
    """
    for command, context, versions in zip(commands, contexts, known, strict=True):
        if command.kind == _PUT and decode(command.value).seen.get(latest[0], 0) > latest[1]:
            raise InvalidRequest("the value contains updates that never happened", key=command.key)
        if command.kind not in (_PUT, _DELETE) and not includes(versions.context, context):
            raise NotReady(
                "this replica lacks updates of the key that the client has seen; nothing was written",
                key=command.key,
            )


class ReplacementValue(NamedTuple):
    """A value that replaces all siblings, the context that covers them, and its expiry."""

    value: bytes
    context: Context
    expires: int
    has_elements: bool
    """Whether it is a set or a map. Only there does an update leave the content of earlier ones as it is."""


def replacement_for(
    known: Versions, command: Command, context: Context, origin: Origin, bytes_max: int
) -> ReplacementValue | Refusal:
    """Return the value after an update, after a delete of what `context` covers, or with a whole value merged in.

    A delete leaves a value as well, which has a context but no content. Otherwise a concurrent update by a
    coordinator that had not received the delete would restore everything. Raise InvalidRequest or Corruption.
    """
    write = CrdtWrite(merge_states(known), command, context if command.context else None, origin)
    dot = origin.dot
    context = vector_part(context)
    everything = joined(known.context, context)

    after: State | Refusal
    if command.kind == _DELETE:
        after = emptied(write.content, dot, context if command.context else None)
    elif command.kind == _PUT:
        both = imported_with_history(command.key, write.content, command.value)
        everything = joined(everything, both.seen)
        after = State(joined(both.seen, {dot[0]: dot[1]}), both.fields)
    else:
        after = write.updated()
    if isinstance(after, Refusal):
        return after

    fields = write.with_metadata(after)
    if isinstance(fields, Refusal):
        return fields
    whole = State(after.seen, fields)
    value = write.encode_within_limit(whole, bytes_max)
    if isinstance(value, Refusal):
        return value
    expires = EMPTY_EXPIRES if value.is_empty else causal_records.stored_expiry(whole)
    return ReplacementValue(value.data, everything, expires, has_elements=Type.SET in fields or Type.MAP in fields)


def without_returned(whole: State, added: Fields, before: Fields, dot: Dot) -> State | None:
    """Return a merged state without what second attempts have added to places that were empty before the merge.

    It is that of a write with the dot `dot`. Return None if there is nothing to remove.
    """
    returned = deltas.in_empty_places(added, before)
    return State(joined(whole.seen, dict([dot])), deltas.without(whole.fields, returned)) if returned else None


def has_expired(known: Versions, wall: Millis) -> bool:
    """Return whether an update would create the key again.

    Its coordinator first fetches the records of the others, because it may have missed a later expiry.
    """
    return any(EMPTY_EXPIRES < each.expires <= wall for each in known.siblings)


def hides_content(known: Versions, wall: int) -> bool:
    """Return whether a record has content that had expired by this time. An update removes it if `is_final`."""
    return EMPTY_EXPIRES < (causal_records.hides_from(known) or 0) <= wall


def is_final(known: Versions, until: int, contexts: Iterable[Context]) -> bool:
    """Return whether no renewal can overrule the deadlines up to a time.

    `contexts` are those of the records that all other replicas have sent after that time, and that `known` includes.
    """
    deadlines = Deadlines(merge_states(known))
    return all(includes(known.context, each) and deadlines.is_final(until, each) for each in contexts)
