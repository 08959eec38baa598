"""The call PutMany. The client sends the pairs of one Raft group together, and those of several groups concurrently."""

from kvstore.access.rights import Right
from kvstore.client.arguments.keys import check_replace
from kvstore.client.arguments.times import ttl_ms_of
from kvstore.client.routes.request_modes import WriteMode
from kvstore.client.rpc.bulk import BulkWrite, Ended
from kvstore.core.errors import InvalidRequest, KvError, ValueTooLarge
from kvstore.data_model.commands import Kind, alternative_to_atomic, check_key
from kvstore.data_model.typed_values import escape_marked
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.records import split_messages
from kvstore.gateway.grpc_services.space import CallSpace
from kvstore.gateway.grpc_services.versions import KeyspaceVersions
from kvstore.gateway.grpc_services.wording import reworded
from kvstore.node.step.requests import Failure
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import encode_failure

_PUT = int(Kind.PUT)  # members of an enum are slow to look up


async def put_many(call: Call, request: pb.PutManyRequest) -> pb.PutManyReply:
    pairs = list(request.pairs)  # protobuf would create their objects again in each pass
    keys = [pair.key for pair in pairs]
    tokens = [pair.context for pair in pairs]
    if request.replace:
        check_replace(any(tokens))
        if len(set(keys)) < len(keys):  # its values would become siblings
            raise InvalidRequest("with replace each key may occur once; nothing was written")

    versions = await call.versions_for(request.keyspace, filter(None, tokens))
    settings = versions.keyspace.settings
    may_write_all = call.caller.allows(Right.WRITE, settings.name)

    writes = []
    for key, token, pair in zip(keys, tokens, pairs, strict=True):
        if not may_write_all:
            call.caller.require(Right.WRITE, settings.name, key)  # before any pair is written
        context = versions.causal_version(key, token).context if token else b""
        writes.append(BulkWrite(_PUT, key, escape_marked(pair.value), context=context, ttl_ms=pair.ttl_ms))
    if request.atomic:
        _check_one_partition(versions, writes)

    space = CallSpace(call, settings.name, writes=WriteMode(request.acks, request.write_quorum, request.sloppy))
    refusals = [_refusal_of(write, settings.value_bytes_max) for write in writes]
    if request.atomic and any(refusals):
        return _reply(writes, [next(filter(None, refusals))] * len(writes))

    valid = [write for write, refusal in zip(writes, refusals, strict=True) if refusal is None]
    results = iter(await _write(space, valid, request))
    return _reply(writes, [refusal or next(results) for refusal in refusals])


def _check_one_partition(versions: KeyspaceVersions, writes: list[BulkWrite]) -> None:
    count = len({versions.partition_id_of(write.key) for write in writes})
    if count > 1:
        settings = versions.keyspace.settings
        remedy = alternative_to_atomic(settings.mode, settings.hash_tags)
        raise InvalidRequest(f"an atomic batch stays in one partition; these keys are in {count}; {remedy}")


def _refusal_of(write: BulkWrite, value_bytes_max: int) -> KvError | None:
    """Return why a write is invalid. The node would refuse all the writes that are sent with it."""
    try:
        check_key(write.key)
        if write.ttl_ms:
            ttl_ms_of(write.ttl_ms / 1_000)
    except KvError as error:
        return error.with_traceback(None)
    if len(write.value) > value_bytes_max:
        return ValueTooLarge(key=write.key, size=len(write.value), limit=value_bytes_max)
    return None


async def _write(space: CallSpace, writes: list[BulkWrite], request: pb.PutManyRequest) -> list[Ended]:
    if not writes:
        return []
    try:
        return await space.write_all(writes, atomic=request.atomic, replace=request.replace)
    except KvError as error:
        return [error.with_traceback(None)] * len(writes)


def _reply(writes: list[BulkWrite], results: list[Ended]) -> pb.PutManyReply:
    versions = ["" if isinstance(result, KvError) else str(result) for result in results]
    failures = (
        _failure(result, write.key)
        for write, result in zip(writes, results, strict=True)
        if isinstance(result, KvError)
    )
    return pb.PutManyReply(versions=versions, failures=next(split_messages(failures), []))


def _failure(error: KvError, key: bytes) -> pb.Failure:
    copy = reworded(Failure.of(error).error())
    copy.facts["key"] = key
    return encode_failure(Failure.of(copy))
