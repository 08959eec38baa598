"""The service Transactions: keeps a transaction of the caller's client from Begin to Commit."""

import asyncio
import secrets
from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, cast

from kvstore.client.aio.transaction import AsyncTransaction, AsyncTransactionSpace
from kvstore.client.transactions.attempt import DURATION_S_MAX
from kvstore.core.errors import (
    ConflictError,
    InvalidRequest,
    KvError,
    OutcomeUnknown,
    Overloaded,
    TransactionConflict,
    TransactionExpired,
)
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.reads import limit_of
from kvstore.gateway.grpc_services.records import PART_BYTES
from kvstore.node.metadata.state import DEFAULT_KEYSPACE
from kvstore.server.access.caller import Caller
from kvstore.server.grpc_api.errors import MaybeApplied
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import coordination_pb2 as pb

OPEN_MAX: Final = 1_000
"""Open transactions of one user on a node."""
RESULTS_MAX: Final = 10_000
"""A node keeps the results of this many commits, for calls that are repeated."""
PAIR_HEAD_BYTES: Final = 16


@dataclass(slots=True)
class _Open:
    """A transaction between Begin and its end."""

    transaction: AsyncTransaction[bytes]
    expiry: asyncio.TimerHandle
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Calls run one after the other, so that a commit validates every read."""

    def keyspace(self, name: str) -> AsyncTransactionSpace[bytes]:
        return self.transaction.keyspace(name or DEFAULT_KEYSPACE)


class _Id(NamedTuple):
    caller: Caller
    transaction: str


class Transactions:
    """The transactions that were begun on this node. Each one belongs to its caller."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._loop = runtime.loop
        self._node = runtime.config.node.id
        self._open: dict[_Id, _Open] = {}
        self._open_per_user: Counter[str] = Counter()
        self._commits: dict[_Id, asyncio.Task[KvError | None]] = {}
        """The oldest one is first."""

    async def begin(self, call: Call, request: pb.BeginRequest) -> pb.BeginReply:
        if self._open_per_user[call.caller.name] >= OPEN_MAX:
            raise Overloaded(f"{OPEN_MAX:,} transactions are open: commit or roll back each one", retry_after_ms=1_000)
        seconds = request.timeout_ms / 1_000 or DURATION_S_MAX
        strategy = cast(Any, request.strategy or None)
        level = cast(Any, request.isolation or "serializable")
        transaction = call.client.transaction(strategy=strategy, level=level, timeout=seconds)  # checks the texts
        name = _Id(call.caller, f"{self._node}/{secrets.token_hex(16)}")
        self._open[name] = _Open(transaction, self._loop.call_later(seconds, self._close, name))
        self._open_per_user[call.caller.name] += 1
        return pb.BeginReply(transaction=name.transaction)

    async def get(self, call: Call, request: pb.TransactionGetRequest) -> pb.TransactionGetReply:
        found = self._find(call, request.transaction)
        async with found.turn:
            keys = found.keyspace(request.keyspace)
            try:
                value = await (keys.get_for_update(request.key) if request.for_update else keys.get(request.key))
            except ConflictError as error:
                siblings = [each.value for each in error.facts["record"].siblings]
                return pb.TransactionGetReply(exists=True, siblings=siblings)
        return pb.TransactionGetReply(exists=value is not None, value=value or b"")

    async def scan(self, call: Call, request: pb.TransactionScanRequest) -> pb.TransactionScanReply:
        found = self._find(call, request.transaction)
        reply = pb.TransactionScanReply()
        size = 0
        limit = limit_of(request)
        more = None if limit is None else limit + 1  # one more shows where the next page begins
        async with found.turn:
            pairs = found.keyspace(request.keyspace).scan(start=request.start, end=request.end, limit=more)
            async for key, value in pairs:
                size += len(key) + len(value) + PAIR_HEAD_BYTES
                if reply.pairs and (size > PART_BYTES or len(reply.pairs) == limit):
                    reply.next = key
                    break
                reply.pairs.add(key=key, value=value)
        return reply

    async def commit(self, call: Call, request: pb.CommitRequest) -> pb.CommitReply:
        name = _Id(call.caller, request.transaction)
        # The commit runs in a task that is kept, so a repeated call gets the same result.
        if (found := self._close(name)) is not None:
            self._commits[name] = self._loop.create_task(_commit(found, request))
            if len(self._commits) > RESULTS_MAX:
                del self._commits[next(iter(self._commits))]
        if name not in self._commits:
            message = f"{self._unknown()}. This call wrote nothing, but an earlier Commit may have: read the keys"
            raise MaybeApplied(OutcomeUnknown(message))

        error = await asyncio.shield(self._commits[name])
        if error is None:
            return pb.CommitReply()
        if error.maybe_applied:
            raise MaybeApplied(error)
        if error.retryable:  # only the whole transaction can be repeated, not this call
            raise TransactionConflict(str(error), **error.facts)
        raise _without_frames(error)

    async def rollback(self, call: Call, request: pb.RollbackRequest) -> pb.RollbackReply:
        if _Id(call.caller, request.transaction) in self._commits:
            raise InvalidRequest("Commit was called for this transaction: call it again for the result")
        if (found := self._close(_Id(call.caller, request.transaction))) is not None:
            await found.transaction.rollback()
        return pb.RollbackReply()

    def _find(self, call: Call, transaction: str) -> _Open:
        found = self._open.get(_Id(call.caller, transaction))
        if found is None:
            raise TransactionExpired(f"{self._unknown()}. Begin it again")
        return found

    def _unknown(self) -> str:
        return (
            f"node {self._node} does not have this transaction: it has ended or expired, or was begun on another node"
        )

    def _close(self, name: _Id) -> _Open | None:
        """Accept no further call. After its time limit the transaction releases its locks by itself."""
        found = self._open.pop(name, None)
        if found is not None:
            found.expiry.cancel()
            self._open_per_user[name.caller.name] -= 1
        return found


def _without_frames(error: KvError) -> KvError:
    """Copy an error. The frames of a result, or of its cause, would keep the values of the commit in memory."""
    return type(error)(str(error), **error.facts)


async def _commit(found: _Open, request: pb.CommitRequest) -> KvError | None:
    """Write and commit. Return the error, if any."""
    async with found.turn:
        try:
            async with found.transaction:
                for put in request.puts:
                    await found.keyspace(put.keyspace).put(put.key, put.value, ttl=put.ttl_ms / 1_000 or None)
                for delete in request.deletes:
                    await found.keyspace(delete.keyspace).delete(delete.key)
        except KvError as error:
            return _without_frames(error)
    return None
