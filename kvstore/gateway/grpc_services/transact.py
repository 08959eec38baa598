"""The call Transact.

A transaction is like etcd's Txn: if all compared versions match, everything is written, else nothing. This project's
client uses separate calls to read and commit (`kvstore/client`). A client with unary calls has read the keys before,
with any call that returns versions, and compares with these. The messages to the partitions are the same.
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvstore.client.aio.leaderless_conditions import check_one_condition
from kvstore.client.arguments.options import Level, Quorum
from kvstore.clocks.causality import EMPTY_VERSIONS
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.clocks.vector_clocks import TRANSACTION_ACTOR
from kvstore.clocks.versions import CausalVersion, Version
from kvstore.core.errors import InvalidRequest, KvError, TransactionConflict, TransactionTooLarge
from kvstore.core.ids import PartitionId
from kvstore.core.text_format import quoted
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Command, Kind, Result, encode
from kvstore.data_model.refusals import CommitRefusal
from kvstore.data_model.typed_values import escape_marked, lock_error
from kvstore.gateway.grpc_services import causal
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.fingerprints import fingerprint_for
from kvstore.gateway.grpc_services.intents import LeaderlessKeys
from kvstore.gateway.grpc_services.reads import get
from kvstore.gateway.grpc_services.versions import precondition_failed
from kvstore.gateway.grpc_services.writer import Writer
from kvstore.node.step.requests import WriteRequest
from kvstore.transactions.messages import (
    OPERATIONS_MAX,
    Check,
    CommitRequest,
    ExpiringBranch,
    FingerprintedBranch,
    PrepareRequest,
)
from kvstore.v1 import kv_pb2 as pb

ATTEMPTS_MAX: Final = 8
BACKOFF_S_MIN: Final = 0.01
"""Initial bound of the random delay between two attempts, in seconds. It doubles with each attempt."""


async def transact(writer: Writer, call: Call, request: pb.TransactRequest) -> pb.TransactReply:
    """Run a transaction. It is retried on conflicts, unless it has the caller's operation id, whose answer is final.

    Raises TransactionConflict, TransactionTooLarge, and what writes raise.
    """
    if request.isolation:
        return await causal.transact(call, request)
    return await _run(_Transaction(writer, call, request))


async def write_if(writer: Writer, call: Call, request: pb.PutRequest | pb.DeleteRequest) -> pb.WriteReply:
    """Make a conditional write in a leaderless keyspace, as a transaction with one key. Raises PreconditionFailed."""
    key = request.key
    single = pb.TransactRequest(operation=request.operation)
    single.compares.add(keyspace=request.keyspace, key=key, version=request.if_version)
    is_put = isinstance(request, pb.PutRequest)
    if isinstance(request, pb.PutRequest):
        check_one_condition(request.if_absent, request.if_version or None, request.context or None)
        single.puts.add(keyspace=request.keyspace, key=key, value=request.value, ttl_ms=request.ttl_ms)
    else:
        check_one_condition(False, request.if_version, request.context or None)
        single.deletes.add(keyspace=request.keyspace, key=key)

    level = Quorum.ALL if request.acks == pb.ACKS_ALL else request.write_quorum
    reply = await _run(_Transaction(writer, call, single, level))
    if not reply.committed:
        current = reply.otherwise.record
        raise precondition_failed(key, current.version if current.exists else None)
    if not is_put and _expects_no_value(request.if_version):
        return pb.WriteReply(receipt=reply.receipt)
    timestamp = Version.parse(reply.version).stamp
    version = call.versions_of(request.keyspace).version(key, timestamp, encode_context({TRANSACTION_ACTOR: timestamp}))
    return pb.WriteReply(version=version, found=True, receipt=reply.receipt)


def _expects_no_value(token: str) -> bool:
    version = Version.parse(token) if token else None
    return not isinstance(version, CausalVersion) or version.is_current(EMPTY_VERSIONS)


async def _run(transaction: "_Transaction") -> pb.TransactReply:
    for tries in range(1, ATTEMPTS_MAX):
        try:
            return await transaction.attempt()
        except TransactionConflict:
            if transaction.request.operation.client:
                raise
        await asyncio.sleep(random.uniform(0, BACKOFF_S_MIN * 2**tries))
    return await transaction.attempt()


@dataclass(frozen=True, slots=True)
class _Transaction:
    """The attempts of one call."""

    writer: Writer
    call: Call
    request: pb.TransactRequest
    write_level: Level | None = None
    """The number of replicas that must have its leaderless writes; None: a majority."""

    async def attempt(self) -> pb.TransactReply:
        client, sequence = self.writer.operation_id(self.request.operation)
        self._check_form()
        leaderless = await self._read_leaderless()
        branches = self._branches(client, sequence, leaderless)

        def rebuild() -> WriteRequest:
            branches[:] = self._branches(client, sequence, leaderless)
            return _commit_of(branches)

        repeatable = self.request.operation.client != 0
        result, receipt = await self.writer.write(
            self.call, _commit_of(branches), repeatable=repeatable, rebuild=rebuild
        )
        primary, first = branches[0]
        if result.status == Status.HOLDS_LOCK:
            raise lock_error(CommitRefusal.of(result, first.key_at if len(branches) == 1 else None).key)
        if result.status != Status.WRITTEN:
            otherwise = leaderless.mismatch or await self._find_mismatch(result, first)
            return pb.TransactReply(otherwise=otherwise, receipt=receipt)

        await leaderless.complete_commit(result, self.write_level)
        deciding = self._operations()[0]
        versions = self.call.versions_of(deciding.keyspace)
        version_id = primary if versions.is_causal else versions.version_id_of(deciding.key)
        version = Version(versions.timeline, version_id, Timestamp(result.timestamp))
        return pb.TransactReply(committed=True, version=str(version), committed_ms=version.wall, receipt=receipt)

    async def _read_leaderless(self) -> LeaderlessKeys:
        named = dict.fromkeys((each.keyspace, each.key) for each in self._operations())
        settings = {name: self.call.versions_of(name).keyspace.settings for name in dict(list(named))}
        keys = LeaderlessKeys(self.call, self.request)
        await keys.read([(name, key) for name, key in named if settings[name].has_intents])
        return keys

    def _check_form(self) -> None:
        request = self.request
        size = len(request.compares) + len(request.puts) + len(request.deletes)
        if not size:
            raise InvalidRequest("the transaction is empty: it needs at least one compare, put or delete")
        if size > OPERATIONS_MAX:
            raise TransactionTooLarge(f"{size} compares and writes: at most {OPERATIONS_MAX} are allowed")

        # The puts and the deletes of a request have no common order.
        written = {(each.keyspace, each.key) for writes in (request.puts, request.deletes) for each in writes}
        if len(written) < len(request.puts) + len(request.deletes):
            raise InvalidRequest("a transaction writes each key once")

    def _branches(
        self, client: int, sequence: int, leaderless: LeaderlessKeys
    ) -> list[tuple[PartitionId, PrepareRequest]]:
        """Split the transaction by partition. The partition of the first write comes first and decides the outcome.

        Raises InvalidRequest, UnknownKeyspace, WrongTimeline.
        """
        request = self.request
        keyspaces = {each.keyspace: self.call.versions_of(each.keyspace) for each in self._operations()}
        branches: dict[PartitionId, PrepareRequest] = {}

        fingerprint = fingerprint_for(request)
        new_branch: Callable[..., PrepareRequest] = PrepareRequest
        if valid_until := leaderless.valid_until:
            new_branch = partial(ExpiringBranch, fingerprint=fingerprint, valid_until=valid_until)
        elif fingerprint:
            new_branch = partial(FingerprintedBranch, fingerprint=fingerprint)

        def branch_of(keyspace: str, key: bytes) -> PrepareRequest:
            read = leaderless.reads.get((keyspace, key))
            partition_id = (keyspaces[keyspace] if read is None else read.intents).partition_id_of(key)
            return branches.setdefault(partition_id, new_branch(client, 0, sequence, 0, [], [], []))

        for put in request.puts:
            command = Command(0, int(Kind.PUT), put.key, escape_marked(put.value), ttl_ms=put.ttl_ms)
            branch_of(put.keyspace, put.key).commands.append(leaderless.command(put.keyspace, command))
        for delete in request.deletes:
            command = Command(0, int(Kind.DELETE), delete.key)
            branch_of(delete.keyspace, delete.key).commands.append(leaderless.command(delete.keyspace, command))

        # The gateway has compared the leaderless keys. The log checks that no transaction has written them since.
        for keyspace, key in leaderless.reads:
            branch_of(keyspace, key).checks.append(leaderless.check(keyspace, key))
        for compare in request.compares:
            if (compare.keyspace, compare.key) in leaderless.reads:
                continue
            timestamp = keyspaces[compare.keyspace].write_condition(compare.key, if_version=compare.version).timestamp
            branch_of(compare.keyspace, compare.key).checks.append(Check(compare.key, timestamp))
        return list(branches.items())

    def _operations(self) -> list[pb.Compare | pb.TransactPut | pb.TransactDelete]:
        return [*self.request.puts, *self.request.deletes, *self.request.compares]

    async def _find_mismatch(self, result: Result, first: PrepareRequest) -> pb.Otherwise:
        """Return the key whose version differs.

        Raises TransactionConflict if it matches now: another client was writing it.
        """
        key = CommitRefusal.of(result, first.key_at if result.status == Status.CONFLICT else None).key
        try:
            leaderless = await self._read_leaderless()
            if leaderless.mismatch is not None:
                return leaderless.mismatch
            for compare in self.request.compares:
                if compare.key == key and (compare.keyspace, key) not in leaderless.reads:
                    found = await get(self.call, pb.GetRequest(keyspace=compare.keyspace, key=key))
                    if found.record.version != compare.version:
                        return pb.Otherwise(keyspace=compare.keyspace, record=found.record)
        except KvError as error:
            raise _conflict(key) from error
        raise _conflict(key)


def _commit_of(branches: list[tuple[PartitionId, PrepareRequest]]) -> WriteRequest:
    primary, first = branches[0]
    if len(branches) == 1:
        return WriteRequest(primary, encode(first))
    encoded = [(partition_id, encode(branch)) for partition_id, branch in branches]
    return WriteRequest(primary, encode(CommitRequest(first.client, 0, first.sequence, encoded)))


def _conflict(key: bytes) -> TransactionConflict:
    subject = f"{quoted(key)} was" if key else "its keys were"
    return TransactionConflict(
        f"{subject} being written by another client; nothing was written: run it again, with a new operation id",
        key=key,
    )
