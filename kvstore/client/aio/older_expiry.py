"""Changes the expiry of plain values as version 0.5 does, until the upgrade to format level 6 is complete.

The client reads the key, and writes the values again with their new expiry. That can undo a concurrent delete or put.
In a keyspace with transactions, the read and the write form one transaction.
"""

from typing import TYPE_CHECKING, Any

from kvstore.client.aio.expiry_decision import decide
from kvstore.client.aio.transaction import AsyncTransaction, attempt_of
from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.options import LAST_WRITER_WINS
from kvstore.client.rpc.bulk import Bulk, BulkWrite, WriteColumns
from kvstore.client.rpc.routing import Route
from kvstore.client.siblings import is_present
from kvstore.client.transactions import leaderless
from kvstore.client.transactions.nesting import as_plain_call
from kvstore.clocks.causality import Versions
from kvstore.clocks.encoding import encode_context
from kvstore.core.errors import ConflictError, KvError
from kvstore.core.format_levels import Feature, require_level
from kvstore.data_model.commands import Kind
from kvstore.data_model.edits import Edited, EditResult, Expire

if TYPE_CHECKING:
    from kvstore.client.aio.data_space import AsyncDataSpace


async def rewrite_with_expiry(
    view: KeyspaceView[Any], plain: "AsyncDataSpace[bytes]", route: Route, key: bytes, edit: Expire, deadline: float
) -> EditResult:
    """Apply an `Expire` to a key of a leaderless or multi-leader keyspace by writing its values again."""
    if route.info.has_intents and view.options.session is None:
        with view.time_limit(view.seconds_until(deadline)), as_plain_call():
            committed = await plain.run_transaction(_expire_in, route, key, edit, deadline)
        if committed is not None:
            return committed

    known, _ = await view.read_for_removal(key, deadline)
    result, edited = decide(view, route, key, known, edit)
    if not result.changed:
        return result

    left = [each for each in edited if each.value is not None]
    if not left:
        await _replace(view, route, known, [BulkWrite(Kind.DELETE, key)], deadline)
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
    result, edited = decide(view_of(tx), route, key, known, edit)
    if not result.changed:
        return result
    if len(edited) > 1 or _has_hidden_values(route, known, edited):
        return None

    ((value, expires, _),) = edited
    ttl_ms = edit.ttl_ms or None
    if edit.expires:
        # Expiry follows the clock of the hidden keyspace with a leader in which these transactions commit.
        intents = await leaderless.intents_route(attempt, route, deadline)
        ttl_ms = max(1, expires - await attempt.now_ms(intents, key, deadline))
    await leaderless.write(attempt, route, key, value, ttl_ms, deadline)
    return result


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
