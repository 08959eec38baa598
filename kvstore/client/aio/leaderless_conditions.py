"""Conditional writes in a leaderless keyspace with transactions: each is a transaction with one key."""

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kvstore.client.aio.conditions import expected_version, meets, unmet_error
from kvstore.client.aio.transaction import AsyncTransaction, AsyncTransactionSpace
from kvstore.client.aio.view import time_limit_of
from kvstore.client.keys import Token
from kvstore.client.options import Acks, Options, Quorum
from kvstore.client.records import Written
from kvstore.client.siblings import written_version
from kvstore.client.transactions import leaderless
from kvstore.core.causality import encode_context
from kvstore.core.commands import Command
from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import OperationId
from kvstore.placement.keyspaces import majority_of

if TYPE_CHECKING:
    from kvstore.client.aio.data_space import AsyncDataSpace


def check_one_condition(if_absent: bool, if_version: Token | None, context: Token | None) -> None:
    if context is not None or (if_absent and if_version is not None):
        raise InvalidRequest("if_absent, if_version and context cannot be combined")


async def commit_if(
    space: "AsyncDataSpace[Any]", options: Options, command: Command, if_version: Token | None, deadline: float
) -> Written:
    """Put or delete a key if it has this version; None: if it does not exist. Raises PreconditionFailed."""
    runtime = space._runtime
    key = command.key
    inner = key[len(space._prefix) :]
    if options.session is not None:
        raise InvalidRequest("a leaderless keyspace has no conditions in a session: make this call outside")
    await runtime.direct_calls.move_to_loop()
    expected = await expected_version(space, key, if_version, deadline)
    route = await space._route(deadline)
    replace(options, acks=None).write_mode(route.info)  # refuses a wrong number of replicas before the commit

    async def write(tx: AsyncTransaction[bytes]) -> Written:
        attempt = tx._attempt
        known, receipt = await leaderless.read(attempt, route, key, deadline, exclusive=True)
        if not meets(route, known, expected):
            raise unmet_error(space, route.latest, key, known, receipt)

        value = command.value if command.is_put else None
        intent = await leaderless.write(attempt, route, key, value, command.ttl_ms, deadline)
        intents = await leaderless.intents_route(attempt, route, deadline)
        await attempt.commit(deadline)
        ids = runtime.operation_ids
        operation = attempt.operation or OperationId(ids.client, ids.allocate(1))
        if not tx.writes:  # there was nothing to delete
            return Written(inner, None, operation, receipt)

        context = encode_context(intent.record(attempt.committed).context)
        version = written_version(route.latest, key, attempt.committed, context)
        replicas = len(runtime.cluster_map.replicas_of(intents.group_of(key)))
        copies = replicas if options.acks is Acks.ALL or options.write is Quorum.ALL else majority_of(replicas)
        receipt = replace(receipt, acknowledged=copies, on_disk=copies, stamp=attempt.committed, siblings=1)
        return Written(inner, version, operation, receipt)

    with time_limit_of(space, max(0.001, deadline - runtime.clock())):
        return await space._raw_space(options).run_transaction(write)


async def has_version_in(tx: AsyncTransactionSpace[Any], key: bytes, version: Token) -> bool:
    """Return whether a stored key meets `if_version`, as a transaction has read it."""
    deadline = tx._deadline(None)
    route = await tx._route(deadline)
    known, _ = await leaderless.read(tx._attempt, route, key, deadline, exclusive=False)
    return meets(route, known, await expected_version(tx, key, version, deadline))
