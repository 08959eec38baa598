"""Renewals: changes of the expiry of plain values, in the modes leaderless and multileader.

A renewal is no new value. The value keeps its dot and its timestamp, and gets another `expires` with the timestamp of
that change in `renewed`. So a delete or put that has seen the value also replaces its renewals, and a renewal never
becomes a sibling or the last writer. Of two copies of a value, a merge keeps the newer renewal
(`causality.later_copy`).

The renewal uses up a dot that no sibling has. Sessions, watches and the vectors of leaders track it by that dot.

A replica may have missed a renewal. So it only hides a value that it finds expired (`hidden_values.py`).
"""

from collections.abc import Iterable

from msgspec.structs import replace

from kvstore.clocks.causality import Sibling, Versions, later_copy
from kvstore.core.ids import Millis
from kvstore.core.limits import RECORD_BYTES_MAX, TTL_MS_MAX
from kvstore.data_model import edits
from kvstore.data_model.commands import Command


def renewed_values(
    known: Versions, command: Command, timestamp: int, wall: Millis, is_merged: bool = False
) -> tuple[Sibling, ...]:
    """Return the values whose expiry an `Expire` edit changes, each with its new one. Expired values stay expired."""
    edit = edits.decode(command.value)
    alive = [each for each in known.siblings if each.value is not None and not each.has_expired(wall)]
    renewed = []
    for each in alive:
        # Readers get merged or equal siblings as one value, with the last expiry. If it meets the condition, all do.
        expiries = [other.expires for other in alive if is_merged or other.value == each.value]
        last_expiry = max(expiries) if all(expiries) else 0
        edited = edits.apply_edit(each.value, last_expiry, wall, edit, bytes_max=RECORD_BYTES_MAX)
        if not edited.result.changed:  # a sibling that lasts longer must not prevent the renewal of this one
            edited = edits.apply_edit(each.value, each.expires, wall, edit, bytes_max=RECORD_BYTES_MAX)

        if edited.result.changed:
            is_in_past = edited.value is None
            expires = wall if is_in_past else min(edited.expires, wall + TTL_MS_MAX)
            # The previous renewal may come from a faster clock.
            renewed.append(replace(each, expires=expires, renewed=max(timestamp, each.renewed + 1)))
    return tuple(renewed)


def with_renewals(siblings: Iterable[Sibling], copies: Iterable[Sibling]) -> tuple[Sibling, ...]:
    """Return the siblings with the renewals that these copies of them have. A copy of another value has no effect."""
    renewed = {each.dot: each for each in copies if each.renewed}
    return tuple(_with_renewal(each, renewed[each.dot]) if each.dot in renewed else each for each in siblings)


def _with_renewal(sibling: Sibling, copy: Sibling) -> Sibling:
    if sibling.value is None and not sibling.expires:
        return sibling  # a multi-leader state transfer can leave a tombstone under the dot of a deleted value

    # The copy may come from an offline leader, which must not change the timestamp or the operation.
    return later_copy(sibling, replace(sibling, value=copy.value, expires=copy.expires, renewed=copy.renewed))
