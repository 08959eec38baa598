"""The edits of a leaderless or multileader keyspace, where no log could apply them atomically.

`Expire` reads the key, and writes the values that it has read again with their new expiry. A CRDT gets only the new
expiry. In a keyspace with transactions, one of them reads and writes. `Increment` adds to a counter of a keyspace
with CRDTs, and then reads the sum.
"""

from typing import TYPE_CHECKING, Any

from kvstore.client.aio.crdt_edits import after_addition, send_crdt_edit, sum_in
from kvstore.client.aio.transaction import AsyncTransaction, attempt_of
from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.deadlines import clocks
from kvstore.client.options import LAST_WRITER_WINS
from kvstore.client.records import conflict_error
from kvstore.client.rpc.bulk import Bulk, BulkWrite, WriteColumns
from kvstore.client.rpc.routing import Route
from kvstore.client.siblings import found, is_present
from kvstore.client.transactions import leaderless
from kvstore.core.causality import Versions, encode_context
from kvstore.core.commands import Kind, edits_unavailable
from kvstore.core.edits import Edit, Edited, EditResult, Expire, Increment, apply_edit
from kvstore.core.errors import ConflictError, KvError
from kvstore.core.format_levels import Feature, require_level
from kvstore.core.limits import RECORD_BYTES_MAX

if TYPE_CHECKING:
    from kvstore.client.aio.data_space import AsyncDataSpace


async def edit_without_leader(
    view: KeyspaceView[Any],
    plain: "AsyncDataSpace[bytes]",
    route: Route,
    key: bytes,
    edit: Edit,
    ttl_ms: int,
    deadline: float,
) -> EditResult:
    """Apply an edit to a stored key. `plain` runs its transaction. Raises WrongMode for edits that need a leader."""
    await view.runtime.direct_calls.move_to_loop()
    if isinstance(edit, Expire):
        return await _expire(view, plain, route, key, edit, deadline)
    if not (isinstance(edit, Increment) and edit.field is None and route.info.merges):
        raise edits_unavailable(route.info.mode, route.info.conflicts)

    await send_crdt_edit(view, route, key, edit, deadline, ttl_ms=ttl_ms)
    with after_addition(key):
        known, _ = await view.read_siblings(key, deadline)
        return EditResult(True, sum_in(key, known, edit.amount))


async def _expire(
    view: KeyspaceView[Any], plain: "AsyncDataSpace[bytes]", route: Route, key: bytes, edit: Expire, deadline: float
) -> EditResult:
    view.options.write_mode(route.info)  # refuses the options of another mode, even if nothing is written
    if route.info.has_intents and view.options.session is None:
        with view.time_limit(view.seconds_until(deadline)):
            committed = await plain.run_transaction(_expire_in, route, key, edit, deadline)
        if committed is not None:
            return committed

    known, _ = await view.read_siblings(key, deadline)
    result, edited = _decide(view, route, key, known, edit)
    if not result.changed:
        return result

    left = [each for each in edited if each.value is not None]
    if not left:
        await _replace(view, route, known, [BulkWrite(Kind.DELETE, key)], deadline)
    elif route.info.merges:
        await send_crdt_edit(view, route, key, Expire(edit.ttl_ms, edit.expires), deadline, seen=known.context)
    else:
        require_level(Feature.KEPT_EXPIRY, view.runtime.cluster_map.level)
        writes = [_put_of(key, each, edit) for each in left]
        if _has_hidden_values(route, known, edited):
            writes.append(_hiding_delete(view, route, key, known))
        await _replace(view, route, known, writes, deadline)
    return result


async def _expire_in(
    tx: AsyncTransaction[Any], route: Route, key: bytes, edit: Expire, deadline: float
) -> EditResult | None:
    """Change the expiry in a transaction, so that it cannot undo a conditional write such as the release of a claim.

    Return None, and write nothing, if the key has siblings: a transaction writes only one value.
    """
    attempt = attempt_of(tx)
    known, _ = await leaderless.read(attempt, route, key, deadline, exclusive=True)
    result, edited = _decide(view_of(tx), route, key, known, edit)
    if not result.changed:
        return result
    if len(edited) > 1 or _has_hidden_values(route, known, edited):
        return None

    ((value, expires, _),) = edited
    ttl_ms = edit.ttl_ms or None
    if edit.expires:
        intents = await leaderless.intents_route(attempt, route, deadline)
        ttl_ms = max(1, expires - await attempt.now_ms(intents, key, deadline))
    await leaderless.write(attempt, route, key, value, ttl_ms, deadline)
    return result


def _decide(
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

    Concurrent calls leave equal siblings. These become one, with their last expiry; otherwise they would multiply.
    """
    expiries: dict[bytes | None, int] = {}
    for sibling in found(known, None):
        other = expiries.pop(sibling.value, sibling.expires)
        expiries[sibling.value] = other and sibling.expires and max(other, sibling.expires)

    # The replica has found the values alive, whatever this machine's clock says.
    now = min([round(clocks.get().wall() * 1000), *(each - 1 for each in expiries.values() if each)])
    return [apply_edit(value, expires, now, edit, bytes_max=RECORD_BYTES_MAX) for value, expires in expiries.items()]


def _has_hidden_values(route: Route, known: Versions, edited: list[Edited]) -> bool:
    """Return whether values are left that the resolver `lww` must not find, because the newest sibling is gone."""
    if route.info.conflicts != "siblings" or all(each.value is None for each in edited):
        return False
    return edited[-1].value is None or not is_present(known, LAST_WRITER_WINS)


def _hiding_delete(view: KeyspaceView[Any], route: Route, key: bytes, known: Versions) -> BulkWrite:
    """Return the write that keeps the rewritten values from becoming the newest. Raises ConflictError."""
    if route.info.mode == "leaderless":
        return BulkWrite(Kind.DELETE, key)

    # In multileader mode a delete leaves no tombstone.
    record = view.record(route, key, known)
    raise ConflictError(
        f"the newest sibling of {record.key!r} expires before older ones, which a new expiry would bring back for the "
        "resolver lww; nothing was written: resolve the key to the value that you want, or delete it",
        key=record.key,
        record=record,
    )


def _put_of(key: bytes, edited: Edited, edit: Expire) -> BulkWrite:
    assert edited.value is not None, "the caller has left out the deleted values"
    if edited.result.changed and edit.ttl_ms:  # it counts from the replica's clock, like any ttl
        return BulkWrite(Kind.PUT, key, edited.value, ttl_ms=edit.ttl_ms)
    return BulkWrite(Kind.PUT_UNTIL, key, edited.value, ttl_ms=edited.expires)


async def _replace(
    view: KeyspaceView[Any], route: Route, known: Versions, writes: list[BulkWrite], deadline: float
) -> None:
    """Replace what was read by these writes, all or none. They become siblings of each other, in their order."""
    context = encode_context(known.context)
    columns = WriteColumns.of([write._replace(context=context) for write in writes])
    bulk = Bulk(view.runtime, route.latest, deadline)
    for ended in await bulk.write(columns, view.options.write_mode(route.info), atomic=len(writes) > 1):
        if isinstance(ended, KvError):
            raise ended
