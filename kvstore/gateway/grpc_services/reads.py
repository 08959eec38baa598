"""The calls of the service Kv that read: Get, GetMany, Scan, History and Outcome."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Final

from kvstore.access.rights import Right
from kvstore.client.basics.argument_checks import check_limit
from kvstore.client.routes.request_modes import ReadMode
from kvstore.client.rpc.scan import Range
from kvstore.client.values.records import Record, Verdict
from kvstore.core.errors import InvalidRequest, RequestTooLarge
from kvstore.core.ids import ClientId, OperationId
from kvstore.core.ranges import range_after, start_after
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.direct_get import get_directly
from kvstore.gateway.grpc_services.levels import reconciled_read
from kvstore.gateway.grpc_services.records import PART_BYTES, encode_read_receipt, encode_record, split_messages
from kvstore.gateway.grpc_services.space import CallSpace
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1.coordination_pb2 import TransactionScanRequest
from kvstore.wire.session_frames import RESPONSE_BYTES_MAX

RECORD_HEAD_BYTES: Final = 6
"""Maximum size of a record's tag and length in a message."""
_OUTCOMES: Final = {
    Verdict.WRITTEN: pb.OutcomeReply.OUTCOME_WRITTEN,
    Verdict.REFUSED: pb.OutcomeReply.OUTCOME_REFUSED,
    Verdict.NOT_SEEN: pb.OutcomeReply.OUTCOME_NOT_SEEN,
}
_Read = pb.GetRequest | pb.GetManyRequest | pb.ScanRequest


def _space_of(call: Call, request: _Read) -> CallSpace:
    return CallSpace(call, request.keyspace, reads=_mode_of(call, request))


def _mode_of(call: Call, request: _Read) -> ReadMode:
    versions = call.versions_of(request.keyspace)
    as_of = versions.snapshot_timestamp(request)
    level = request.level
    if as_of:
        level = pb.READ_LEVEL_SNAPSHOT
    elif not level and not versions.is_causal:
        level = pb.READ_LEVEL_LINEARIZABLE
    staleness_ms = 0
    if not isinstance(request, pb.ScanRequest) and request.HasField("max_staleness_ms"):
        staleness_ms = max(1, request.max_staleness_ms)
    return reconciled_read(ReadMode(level, staleness_ms, request.read_quorum, as_of=as_of), versions.keyspace.settings)


async def get(call: Call, request: pb.GetRequest) -> pb.GetReply:
    reply = await get_directly(call, request, _mode_of(call, request))
    if reply is not None:
        return reply
    record = await _space_of(call, request).read(request.key)
    return pb.GetReply(record=encode_record(record), receipt=encode_read_receipt(record.receipt))


async def get_many(call: Call, request: pb.GetManyRequest) -> pb.GetManyReply:
    """Read the keys in slices, so that the node never holds much more than it can send."""
    space = _space_of(call, request)
    value_bytes_max = call.versions_of(request.keyspace).keyspace.settings.value_bytes_max
    slice_keys = max(1, 2 * RESPONSE_BYTES_MAX // value_bytes_max)

    reply = pb.GetManyReply()
    size = 0
    for start in range(0, len(request.keys), slice_keys):
        keys = request.keys[start : start + slice_keys]
        records = await space.read_many(keys, timeout=call.client_timeout_s)
        for key in keys:
            record = encode_record(records[key])
            size += record.ByteSize() + RECORD_HEAD_BYTES
            _check_reply_size(request, size)
            reply.records.append(record)
    return reply


def _check_reply_size(request: pb.GetManyRequest, size: int) -> None:
    if size > RESPONSE_BYTES_MAX:
        raise RequestTooLarge(
            f"these {len(request.keys)} records have more than {RESPONSE_BYTES_MAX} bytes together, the most that a "
            "node sends: ask for fewer keys in a call"
        )
    if 0 < request.reply_bytes_max < size and len(request.keys) > 1:
        raise RequestTooLarge(
            f"these {len(request.keys)} records have more than reply_bytes_max, {request.reply_bytes_max} bytes, "
            "together: ask for fewer keys in a call, or let the client receive more"
        )


def limit_of(request: pb.ScanRequest | pb.HistoryRequest | TransactionScanRequest) -> int | None:
    """Return the largest number of results; None if the request has no limit. Raises InvalidRequest."""
    limit = request.limit if request.HasField("limit") else None
    check_limit(limit)
    return limit


async def scan(call: Call, request: pb.ScanRequest) -> AsyncGenerator[pb.ScanReply]:
    keyspace = call.versions_of(request.keyspace).keyspace.name
    if request.prefix and (request.start or request.end):
        raise InvalidRequest("a scan takes either a prefix, or start and end")

    start = request.prefix or request.start
    if request.after:
        start = max(start, start_after(request.after))
    end = range_after(request.prefix) if request.prefix else request.end
    keys = Range(start, end, limit_of(request) or 0, request.keys_only)

    async with aclosing(_space_of(call, request).scan_pages(keys, siblings_only=request.siblings_only)) as pages:
        while records := await _gather(pages, request.keys_only):
            for part in split_messages(records):
                call.caller.require_range(Right.READ, keyspace, keys.start, keys.end)  # it may have been revoked
                yield pb.ScanReply(records=part)


async def _gather(pages: AsyncIterator[list[Record[bytes]]], keys_only: bool) -> list[pb.Record]:
    """Return the next records, enough for a reply: a page of the client may have a single one."""
    gathered = []
    size = 0
    async for page in pages:
        for record in map(encode_record, page):
            if keys_only:
                record.ClearField("value")
                record.ClearField("siblings")
            gathered.append(record)
            size += record.ByteSize()
        if size >= PART_BYTES // 2:
            break
    return gathered


async def history(call: Call, request: pb.HistoryRequest) -> AsyncGenerator[pb.HistoryReply]:
    kept = max(1, call.versions_of(request.keyspace).keyspace.settings.history_versions)
    limit = min(kept, limit_of(request) or kept)
    async for page in CallSpace(call, request.keyspace).history_pages(request.key, limit):
        for part in split_messages(map(encode_record, page)):
            yield pb.HistoryReply(records=part)


async def outcome(call: Call, request: pb.OutcomeRequest) -> pb.OutcomeReply:
    keyspace = call.versions_of(request.keyspace).keyspace.name
    if not request.operation.client:
        raise InvalidRequest("operation is required: set `client` and `sequence` to those of the write")
    operation = OperationId(ClientId(request.operation.client), request.operation.sequence)
    found = await CallSpace(call, keyspace).outcome(operation, key=request.key or None)
    return pb.OutcomeReply(outcome=_OUTCOMES[found.verdict], version=str(found.version or ""))
