"""Decides from a read what `Expire` does to the siblings of a leaderless or multi-leader key."""

from typing import Any

from kvstore.client.aio.view import KeyspaceView
from kvstore.client.arguments.siblings import found, is_present
from kvstore.client.basics.deadlines import clocks
from kvstore.client.routes.routing import Route
from kvstore.client.values.records import conflict_error
from kvstore.clocks.causality import Versions
from kvstore.core.limits import RECORD_BYTES_MAX
from kvstore.data_model.edits import Edited, EditResult, Expire, apply_edit


def decide(
    view: KeyspaceView[Any], route: Route, key: bytes, known: Versions, edit: Expire
) -> tuple[EditResult, list[Edited]]:
    """Return the result for the caller, and the values after the edit. Raises ConflictError."""
    if not is_present(known, view.options.resolver):
        return EditResult(False), []

    edited = _edit_each(known, edit)
    if edit.returns_value and len(edited) > 1:
        raise conflict_error(view.record(route, key, known))
    return EditResult(any(each.result.changed for each in edited), 0, edited[0].result.value), edited


def _edit_each(known: Versions, edit: Expire) -> list[Edited]:
    """Apply the edit to each distinct value, oldest first.

    Equal siblings count as one value, with their last expiry.
    """
    expiries: dict[bytes | None, int] = {}
    for sibling in found(known, None):
        other = expiries.pop(sibling.value, sibling.expires)
        expiries[sibling.value] = other and sibling.expires and max(other, sibling.expires)

    # The replica has found the values alive, whatever this machine's clock says.
    now = min([round(clocks.get().wall() * 1000), *(each - 1 for each in expiries.values() if each)])
    return [apply_edit(value, expires, now, edit, bytes_max=RECORD_BYTES_MAX) for value, expires in expiries.items()]
