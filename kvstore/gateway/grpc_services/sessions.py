"""The service Sessions. Each call continues the session of its token, and returns the next token."""

from collections.abc import Awaitable
from datetime import datetime

from kvstore.client.records import Record
from kvstore.core.errors import KvError
from kvstore.gateway.grpc_services.dispatch import Call
from kvstore.server.grpc_api.errors import MaybeApplied
from kvstore.v1 import coordination_pb2 as pb
from kvstore.v1 import kv_pb2


async def get(call: Call, request: pb.SessionGetRequest) -> pb.SessionGetReply:
    session = call.keyspace(request.keyspace).session(request.token or None)
    record = await session.read(request.key)
    return pb.SessionGetReply(token=session.token, record=_encode(record))


async def put(call: Call, request: pb.SessionPutRequest) -> pb.SessionWriteReply:
    session = call.keyspace(request.keyspace).session(request.token or None)
    await _write(session.put(request.key, request.value, ttl=request.ttl_ms / 1_000 or None))
    return pb.SessionWriteReply(token=session.token)


async def delete(call: Call, request: pb.SessionDeleteRequest) -> pb.SessionWriteReply:
    session = call.keyspace(request.keyspace).session(request.token or None)
    await _write(session.delete(request.key))
    return pb.SessionWriteReply(token=session.token)


async def _write(write: Awaitable[object]) -> None:
    """Wait for a write. A repeated call would be another write, so a doubtful one must not end as UNAVAILABLE."""
    try:
        await write
    except KvError as error:
        if error.maybe_applied:
            raise MaybeApplied(error) from None
        raise


def _encode(record: Record[bytes]) -> kv_pb2.Record:
    """Return the record as Kv.Get does."""
    encoded = kv_pb2.Record(
        key=record.key,
        exists=record.exists,
        version="" if record.version is None else str(record.version),
        written_ms=_ms(record.written) if record.exists else 0,
        expires_ms=_ms(record.expires),
    )
    if len(record.siblings) <= 1:
        encoded.value = record.value or b""
        return encoded
    for one in record.siblings:
        encoded.siblings.add(
            value=one.value, version=str(one.version), written_ms=_ms(one.written), expires_ms=_ms(one.expires)
        )
    return encoded


def _ms(time: datetime | None) -> int:
    return 0 if time is None else round(time.timestamp() * 1_000)
