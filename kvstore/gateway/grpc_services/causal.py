"""The calls Put, Delete and Transact with `isolation` causal. The caller's client executes them."""

from kvstore.client.aio.causal_transaction import CausalSpace, CausalTransaction
from kvstore.client.basics.omitted import OMITTED
from kvstore.client.routes.request_modes import WriteMode
from kvstore.client.values.records import Written
from kvstore.core.errors import InvalidRequest, PreconditionFailed
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.records import encode_read_receipt, encode_record
from kvstore.gateway.grpc_services.sessions import write_once
from kvstore.gateway.grpc_services.space import CallSpace
from kvstore.node.metadata.state import DEFAULT_KEYSPACE
from kvstore.transactions.causal_commits import CAUSAL
from kvstore.v1 import kv_pb2 as pb


async def write(call: Call, request: pb.PutRequest | pb.DeleteRequest) -> pb.WriteReply:
    _check(request)
    try:
        written = await write_once(_write(call, request))
    except PreconditionFailed as error:
        current = error.facts.pop("current")
        error.facts["version"] = str(current.version) if current.exists else None
        raise
    version = str(written.version or "")
    return pb.WriteReply(version=version, found=written.found, receipt=encode_read_receipt(written.receipt))


async def _write(call: Call, request: pb.PutRequest | pb.DeleteRequest) -> Written:
    space = CallSpace(call, request.keyspace, writes=WriteMode(request.acks, request.write_quorum))
    version = (request.if_version or None) if request.HasField("if_version") else OMITTED
    context = request.context or None
    if isinstance(request, pb.DeleteRequest):
        return await space.erase(request.key, if_version=version, context=context, level=CAUSAL)

    absent = request.if_absent or version is None
    ttl = request.ttl_ms / 1_000 or None
    return await space.write(
        request.key,
        request.value,
        if_absent=absent,
        if_version=version,
        context=context,
        ttl=ttl,
        level=CAUSAL,
    )


async def transact(call: Call, request: pb.TransactRequest) -> pb.TransactReply:
    _check(request)
    if not (request.compares or request.puts or request.deletes):
        raise InvalidRequest("the transaction is empty: it needs at least one compare, put or delete")
    return await write_once(CallSpace(call, "").run_transaction(_compare_and_write, request, level=CAUSAL))


async def _compare_and_write(tx: CausalTransaction[bytes], request: pb.TransactRequest) -> pb.TransactReply:
    def keyspace(name: str) -> CausalSpace[bytes]:
        return tx.keyspace(name or DEFAULT_KEYSPACE)

    if request.compares:
        await keyspace(request.compares[0].keyspace).prefetch([each.key for each in request.compares])
    for compare in request.compares:
        if not await keyspace(compare.keyspace).has_version(compare.key, compare.version or None):
            record = encode_record(await keyspace(compare.keyspace).read(compare.key))
            return pb.TransactReply(otherwise=pb.Otherwise(keyspace=compare.keyspace, record=record))
    for put in request.puts:
        await keyspace(put.keyspace).put(put.key, put.value, ttl=put.ttl_ms / 1_000 or None)
    for delete in request.deletes:
        await keyspace(delete.keyspace).delete(delete.key)
    return pb.TransactReply(committed=True)


def _check(request: pb.PutRequest | pb.DeleteRequest | pb.TransactRequest) -> None:
    if request.isolation != CAUSAL:
        raise InvalidRequest(f"isolation is {CAUSAL!r} or empty, not {request.isolation!r}")
    if request.operation.client:
        raise InvalidRequest("a causal write takes no operation id: another leader would not recognise its repetition")
