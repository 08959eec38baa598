"""Conditional writes in a leaderless keyspace with transactions: each is a transaction with one key."""

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kvstore.client.aio.transaction import AsyncTransaction, AsyncTransactionSpace
from kvstore.client.aio.view import KeyspaceView, time_limit_of
from kvstore.client.keys import Token, context_of, is_newer_than
from kvstore.client.options import Options
from kvstore.client.records import Record, Written
from kvstore.client.siblings import record_of
from kvstore.client.transactions import leaderless
from kvstore.core.causality import Context, decode_context
from kvstore.core.commands import Command
from kvstore.core.errors import InvalidRequest, PreconditionFailed
from kvstore.core.ids import OperationId
from kvstore.placement.keyspaces import majority_of

if TYPE_CHECKING:
    from kvstore.client.aio.space import AsyncSpace


def check_one_condition(if_absent: bool, if_version: Token | None, context: Token | None) -> None:
    if context is not None or (if_absent and if_version is not None):
        raise InvalidRequest("if_absent, if_version and context cannot be combined")


async def commit_if(
    space: "AsyncSpace[Any]", options: Options, command: Command, if_version: Token | None, deadline: float
) -> Written:
    """Put or delete a key if it has this version; None: if it does not exist. Raises PreconditionFailed."""
    runtime = space._runtime
    key = command.key
    inner = key[len(space._prefix) :]
    if options.session is not None:
        raise InvalidRequest("a leaderless keyspace has no conditions in a session: make this call outside")
    await runtime.direct_calls.move_to_loop()
    seen = await _expected_context(space, key, if_version, deadline)
    route = await space._route(deadline)

    async def write(tx: AsyncTransaction[bytes]) -> Written:
        attempt = tx._attempt
        known, receipt = await leaderless.read(attempt, route, key, deadline, exclusive=True)
        if not leaderless.has_version(known, seen):
            current = space._record(route.latest, key, known, receipt)
            state = (
                f"its version is {current.version}" if current.exists else "it does not exist (if_absent creates it)"
            )
            message = f"the condition for {inner!r} does not hold: {state}; nothing was written"
            raise PreconditionFailed(message, key=key, current=current)
        value = command.value if command.is_put else None
        intent = await leaderless.write(attempt, route, key, value, command.ttl_ms, deadline)
        intents = await leaderless.intents_route(attempt, route, deadline)
        await attempt.commit(deadline)
        ids = runtime.operation_ids
        operation = attempt.operation or OperationId(ids.client, ids.allocate(1))
        if not tx.writes:  # there was nothing to delete
            return Written(inner, None, operation, receipt)
        version = record_of(route.latest, key, inner, intent.record(attempt.committed), bytes, None).version
        copies = majority_of(len(runtime.cluster_map.replicas_of(intents.group_of(key))))
        receipt = replace(receipt, acknowledged=copies, on_disk=copies, stamp=attempt.committed, siblings=1)
        return Written(inner, version, operation, receipt)

    with time_limit_of(space, max(0.001, deadline - runtime.clock())):
        return await space._raw_space(options).run_transaction(write)


async def has_version_in(tx: AsyncTransactionSpace[Any], key: bytes, version: Token) -> bool:
    """Return whether a stored key meets `if_version`, as a transaction has read it."""
    deadline = tx._deadline(None)
    known, _ = await leaderless.read(tx._attempt, await tx._route(deadline), key, deadline, exclusive=False)
    return leaderless.has_version(known, await _expected_context(tx, key, version, deadline))


async def _expected_context(space: KeyspaceView[Any], key: bytes, version: Token | None, deadline: float) -> Context:
    """Return the context of a version; an empty one if the key must not exist."""
    if version is None:
        return {}
    route = await space._route(deadline)
    if is_newer_than(route, version):
        await space._fetch_latest_ring(deadline)
    context = context_of(route, key, version)
    was_missing = isinstance(version, Record) and not version.exists
    return decode_context(context) if context and not was_missing else {}
