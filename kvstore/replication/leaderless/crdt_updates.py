"""Updates of CRDTs: a coordinator joins all siblings of the key, applies the update, and replaces them with the result.

So siblings arise only from coordinators that had not seen each other's updates, and the next update removes them;
readers join them in the same way. For storage, comparison and repair a CRDT is a value like any other.

The state after an update contains not only this update but everything that its coordinator had. So neither of two
attempts of one operation may replace the other, as is done for plain values (`record_store.py`).
"""

from collections.abc import Sequence
from typing import NamedTuple

from kvstore.core.causality import Context, Versions, descends, joined
from kvstore.core.commands import Command, Kind
from kvstore.core.crdt.data_types import Dot
from kvstore.core.crdt.imports import imported_with_history
from kvstore.core.crdt.state import (
    EMPTY_EXPIRES,
    Refusal,
    State,
    apply_and_encode,
    decode,
    emptied,
    encode,
    encode_within_limit,
    merge_states,
)
from kvstore.core.errors import InvalidRequest, NotReady

_PUT, _DELETE, _UPDATE = int(Kind.PUT), int(Kind.DELETE), int(Kind.UPDATE)


def check_contexts(
    commands: Sequence[Command], contexts: Sequence[Context], known: Sequence[Versions], latest: Dot
) -> None:
    """Raise NotReady if a client removes something that it has seen elsewhere, and this replica lacks updates that the
    client has seen.

    The replica could not mark the removed part as seen without marking the other updates as seen, too; those would be
    lost. Raise InvalidRequest for a whole value that has seen later writes of this replica than `latest`, its last dot.
    """
    for command, context, versions in zip(commands, contexts, known, strict=True):
        if command.kind == _PUT and decode(command.value).seen.get(latest[0], 0) > latest[1]:
            raise InvalidRequest("the value contains updates that never happened", key=command.key)
        if command.kind == _UPDATE and not descends(versions.context, context):
            raise NotReady(
                "this replica lacks updates of the key that the client has seen; nothing was written",
                key=command.key,
            )


class ReplacementValue(NamedTuple):
    """A value that replaces all siblings, the context that covers them, and its expiry."""

    value: bytes
    context: Context
    expires: int


def replacement_for(
    known: Versions, command: Command, context: Context, dot: Dot, stamp: int, bytes_max: int
) -> ReplacementValue | Refusal:
    """Return the value after an update, after a delete of what `context` covers, or with a whole value merged in.

    A delete leaves a value as well, which is empty except for the context. Otherwise a concurrent update by a
    coordinator that had not received the delete would restore everything. Raise InvalidRequest or Corruption.
    """
    state = merge_states(known)
    context = {actor: counter for actor, counter in context.items() if actor > 0}  # the vector part of a dotted context
    everything = joined(known.context, context)
    seen = context if command.context else None
    if command.kind == _DELETE:
        remaining = emptied(state, dot, seen)
        return ReplacementValue(encode(remaining), everything, EMPTY_EXPIRES if remaining.is_empty else 0)
    bytes_before = max(map(len, known.values), default=0)
    if command.kind == _PUT:
        both = imported_with_history(command.key, state, command.value)
        everything = joined(everything, both.seen)
        result = encode_within_limit(State(joined(both.seen, {dot[0]: dot[1]}), both.fields), bytes_before, bytes_max)
    else:
        result = apply_and_encode(
            state, command.value, dot, stamp, bytes_before=bytes_before, bytes_max=bytes_max, seen=seen
        )
    if isinstance(result, Refusal):
        return result
    return ReplacementValue(result.data, everything, EMPTY_EXPIRES if result.is_empty else 0)
