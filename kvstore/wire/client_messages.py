"""Converts data requests and responses (`node/step/requests.py`) to and from `Call` and `Reply` of kv.proto."""

from typing import Final

from msgspec.structs import astuple

from kvstore.core.errors import MalformedFrame
from kvstore.core.ids import PartitionId
from kvstore.node.step.requests import (
    Answer,
    DataRequest,
    Failure,
    FeedFound,
    FeedRequest,
    Found,
    HistoryRequest,
    OutcomeFound,
    OutcomeRequest,
    PageFound,
    PageRequest,
    ReadRequest,
    Receipt,
    WriteRequest,
    Written,
)
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.short_calls import ShortReceipt, ShortReply

REPLY_OVERHEAD_BYTES: Final = 64
"""Usual size of the id and the receipt of a reply."""


def decode_request(call: pb.Call) -> DataRequest:
    """Decode the request of a call. Raises MalformedFrame if the call is empty."""
    partition_id = PartitionId(call.group)
    # The fields are passed by position, so their order here must be that of the request's class.
    match call.WhichOneof("body"):
        case "write":
            write = call.write
            return WriteRequest(
                partition_id,
                write.commands,
                write.acks,
                write.write_quorum,
                write.sloppy,
                write.after,
                write.spans,
                write.divisible,
                write.expires_at,
                write.age_ms,
                write.to_first_leader,
                tuple(write.quota_exemptions),
                write.bulk_calls,
                write.bulk_keys,
                write.only_node,
                write.never_waits,
                write.caller_wall,
                write.ignores_claims,
            )

        case "read":
            read = call.read
            keys = read.keys[:]
            return ReadRequest(
                partition_id,
                keys,
                read.level,
                read.max_staleness_ms,
                read.read_quorum,
                read.after,
                read.as_of,
                read.lock,
                read.spans,
                read.divisible,
                read.to_first_leader,
                read.digests,
                read.is_validated,
                read.caller_wall,
            )

        case "page":
            page = call.page
            return PageRequest(
                partition_id,
                page.start,
                page.end,
                page.limit,
                page.bytes_max,
                page.keys_only,
                page.level,
                page.max_staleness_ms,
                page.read_quorum,
                page.after,
                page.as_of,
                page.may_be_empty,
                page.spans,
                tuple(page.beside),
                page.omit,
                page.caller_wall,
                page.index,
            )

        case "history":
            history = call.history
            return HistoryRequest(
                partition_id,
                history.key,
                history.limit,
                history.before,
                history.level,
                history.max_staleness_ms,
                history.after,
            )

        case "outcome":
            return OutcomeRequest(partition_id, call.outcome.client, call.outcome.sequence, node=call.outcome.node)

        case "feed":
            feed = call.feed
            return FeedRequest(
                partition_id, feed.after, feed.prefix, feed.is_key, feed.wait_ms, feed.node, feed.expirations, feed.peek
            )
    raise MalformedFrame(f"call {call.id} has no request")


def encode_call(number: int, deadline_ms: int, request: DataRequest) -> pb.Call:
    """Encode a request as call `number`."""
    call = pb.Call(id=number, group=request.group, deadline_ms=deadline_ms)
    match request:
        case WriteRequest():
            call.write.commands = request.commands
            call.write.acks = request.acks  # type: ignore[assignment]
            call.write.write_quorum = request.write_quorum
            call.write.sloppy = request.sloppy  # type: ignore[assignment]
            call.write.after = request.after
            call.write.spans = request.spans
            call.write.divisible = request.divisible
            call.write.expires_at = request.expires_at
            call.write.age_ms = request.age_ms
            call.write.only_node = request.only_node
            call.write.to_first_leader = request.to_first_leader
            call.write.quota_exemptions.extend(request.quota_exemptions)
            call.write.bulk_calls = request.bulk_calls
            call.write.bulk_keys = request.bulk_keys
            call.write.never_waits = request.never_waits
            call.write.caller_wall = request.caller_wall
            call.write.ignores_claims = request.ignores_claims

        case ReadRequest():
            call.read.SetInParent()
            call.read.keys.extend(request.keys)
            call.read.level = request.level  # type: ignore[assignment]
            call.read.max_staleness_ms = request.max_staleness_ms
            call.read.read_quorum = request.read_quorum
            call.read.to_first_leader = request.to_first_leader
            call.read.digests = request.digests
            call.read.is_validated = request.is_validated
            call.read.after = request.after
            call.read.divisible = request.divisible
            call.read.as_of = request.as_of
            call.read.lock = request.lock
            call.read.spans = request.spans
            call.read.caller_wall = request.caller_wall

        case PageRequest():
            call.page.SetInParent()
            call.page.start = request.start
            call.page.end = request.end
            call.page.limit = request.limit
            call.page.bytes_max = request.bytes_max
            call.page.keys_only = request.keys_only
            call.page.max_staleness_ms = request.max_staleness_ms
            call.page.level = request.level  # type: ignore[assignment]
            call.page.read_quorum = request.read_quorum
            call.page.after = request.after
            call.page.as_of = request.as_of
            call.page.may_be_empty = request.may_be_empty
            call.page.spans = request.spans
            call.page.beside.extend(request.beside)
            call.page.omit = request.omit
            call.page.caller_wall = request.caller_wall
            call.page.index = request.index

        case HistoryRequest():
            call.history.SetInParent()
            call.history.key = request.key
            call.history.limit = request.limit
            call.history.before = request.before
            call.history.level = request.level  # type: ignore[assignment]
            call.history.max_staleness_ms = request.max_staleness_ms
            call.history.after = request.after

        case OutcomeRequest():
            call.outcome.client = request.client
            call.outcome.sequence = request.sequence

        case FeedRequest():
            call.feed.SetInParent()
            call.feed.after = request.after
            call.feed.prefix = request.prefix
            call.feed.is_key = request.is_key
            call.feed.wait_ms = request.wait_ms
            call.feed.expirations = request.expirations
            call.feed.peek = request.peek
    return call


def encode_receipt(receipt: Receipt) -> pb.Receipt:
    encoded = pb.Receipt()
    _put_receipt(encoded, receipt)
    return encoded


def _put_receipt(to: pb.Receipt, receipt: Receipt) -> None:
    """Encode a receipt. Setting a field is expensive, so those that are usually empty are skipped then."""
    to.mode = receipt.mode
    to.node = receipt.node
    to.group = receipt.group
    to.partition = receipt.partition
    to.term = receipt.term
    to.index = receipt.index
    to.stamp = receipt.stamp

    if receipt.acknowledged or receipt.on_disk:
        to.acknowledged = receipt.acknowledged
        to.on_disk = receipt.on_disk
    if receipt.by_lease:
        to.by_lease = True
    if receipt.covers_keyspace or receipt.covers_partition:
        to.covers_keyspace = receipt.covers_keyspace
        to.covers_partition = receipt.covers_partition
    if receipt.staleness_ms or receipt.sloppy or receipt.siblings or receipt.repaired or receipt.position:
        to.staleness_ms = receipt.staleness_ms
        to.sloppy = receipt.sloppy
        to.position = receipt.position
        to.siblings = receipt.siblings
        to.repaired = receipt.repaired
    if receipt.repaired_nodes:
        to.repaired_nodes.extend(receipt.repaired_nodes)
    if receipt.answered_by:
        to.answered_by.extend(receipt.answered_by)
    if receipt.queued_ms:
        to.queued_ms = receipt.queued_ms


def decode_receipt(receipt: pb.Receipt) -> Receipt:
    return Receipt(
        mode=receipt.mode,
        group=PartitionId(receipt.group),
        partition=receipt.partition,
        term=receipt.term,
        node=receipt.node,
        acknowledged=receipt.acknowledged,
        on_disk=receipt.on_disk,
        index=receipt.index,
        stamp=receipt.stamp,
        staleness_ms=receipt.staleness_ms,
        by_lease=receipt.by_lease,
        sloppy=receipt.sloppy,
        siblings=receipt.siblings,
        repaired=receipt.repaired,
        position=receipt.position,
        covers_keyspace=receipt.covers_keyspace,
        covers_partition=receipt.covers_partition,
        repaired_nodes=tuple(receipt.repaired_nodes),
        queued_ms=receipt.queued_ms,
        answered_by=tuple(receipt.answered_by),
    )


def encode_failure(failure: Failure) -> pb.Failure:
    return pb.Failure(
        code=failure.code,
        message=failure.message,
        definite=failure.definite,
        retryable=failure.retryable,
        facts=failure.facts,
    )


def decode_failure(failure: pb.Failure) -> Failure:
    return Failure(failure.code, failure.message, failure.definite, failure.retryable, failure.facts)


def encode_reply(number: int, answer: Answer) -> pb.Reply:
    """Encode a response as the reply to call `number`."""
    reply = pb.Reply()
    put_reply(reply, number, answer)
    return reply


def put_reply(to: pb.Reply, number: int, answer: Answer) -> None:
    """Encode a response into an empty reply, which may be part of a message already."""
    to.id = number
    if isinstance(answer, Written):
        to.results = answer.results
    elif isinstance(answer, Found):
        to.versions = answer.versions
    elif isinstance(answer, PageFound):
        to.page.rows = answer.rows
        to.page.more = answer.more
        to.page.resume = answer.resume
        to.page.spans = answer.spans
        to.page.counted = answer.counted
    elif isinstance(answer, OutcomeFound):
        to.outcome = answer.outcome
    elif isinstance(answer, FeedFound):
        to.feed.feed = answer.feed
        to.feed.position = answer.position
        to.feed.behind_ms = answer.behind_ms
        to.feed.kept_bytes = answer.kept_bytes
    elif isinstance(answer, Failure):
        to.failure.CopyFrom(encode_failure(answer))
        return  # a failure has no receipt
    else:
        to.admin = answer.json
        return  # nor has the result of an admin call

    _put_receipt(to.receipt, answer.receipt)


def short_reply(number: int, answer: Answer, clock_ms: int) -> ShortReply | None:
    """Return a response as the reply to short call `number`; None if it has no such form."""
    if type(answer) is Written:
        return ShortReply(number, clock_ms, ShortReceipt(*astuple(answer.receipt)), answer.results)
    if type(answer) is Found:
        return ShortReply(number, clock_ms, ShortReceipt(*astuple(answer.receipt)), b"", answer.versions)
    return None


def reply_size(answer: Answer) -> int:
    """Return the approximate size of a response as a reply, in bytes, without encoding it."""
    if isinstance(answer, Written):
        return REPLY_OVERHEAD_BYTES + len(answer.results)
    if isinstance(answer, Found):
        return REPLY_OVERHEAD_BYTES + len(answer.versions)
    if isinstance(answer, FeedFound):
        return REPLY_OVERHEAD_BYTES + len(answer.feed) + len(answer.position)
    return REPLY_OVERHEAD_BYTES + sum(len(part) for part in astuple(answer) if isinstance(part, bytes | str))


def decode_answer(reply: pb.Reply) -> Answer:
    """Decode a response. Raises MalformedFrame if the reply is empty."""
    match reply.WhichOneof("body"):
        case "results":
            return Written(reply.results, decode_receipt(reply.receipt))
        case "versions":
            return Found(reply.versions, decode_receipt(reply.receipt))
        case "page":
            page = reply.page
            return PageFound(page.rows, page.more, decode_receipt(reply.receipt), page.resume, page.spans, page.counted)
        case "outcome":
            return OutcomeFound(reply.outcome, decode_receipt(reply.receipt))
        case "feed":
            feed = reply.feed
            return FeedFound(feed.feed, feed.position, feed.behind_ms, decode_receipt(reply.receipt), feed.kept_bytes)
        case "failure":
            return decode_failure(reply.failure)
    raise MalformedFrame(f"reply {reply.id} has no response")
