"""The gRPC service Kv: the Session stream of this project's clients, and calls for other languages.

A session (`server/sessions/session.py`) has two tasks on its stream: one reads requests, the other writes replies.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, TypeVar

import grpc
import msgspec

from kvstore.core import edits
from kvstore.core.causality import Versions, context_before, covers, encode_context
from kvstore.core.commands import Command, Kind, Result, Status, alternative_to_atomic, batch_of, decode_results, encode
from kvstore.core.crdt import updates
from kvstore.core.crdt.updates import Verb
from kvstore.core.errors import InvalidRequest, KvError, NotReady, RequestTooLarge, UnknownKeyspace
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.ids import GroupId, OperationId
from kvstore.core.rights import Right
from kvstore.core.text_format import quoted
from kvstore.core.typed_values import escape_marked
from kvstore.core.versions import Version
from kvstore.node.metadata.state import DEFAULT_KEYSPACE
from kvstore.node.requests.messages import (
    Answer,
    DataRequest,
    Failure,
    Found,
    HistoryRequest,
    OutcomeFound,
    OutcomeRequest,
    PageFound,
    PageRequest,
    ReadLevel,
    ReadRequest,
    Receipt,
    WriteRequest,
    Written,
)
from kvstore.node.status.readiness import reaches_majority
from kvstore.placement.keyspaces import Keyspace
from kvstore.placement.ring import Ring
from kvstore.server.access.views import unknown_keyspace_for
from kvstore.server.grpc_api.admission import current_call
from kvstore.server.grpc_api.cross_partition import Scan, TransactCall
from kvstore.server.grpc_api.errors import Context, handle_errors, remaining_ms, write_error
from kvstore.server.grpc_api.record_encoding import KeyState, RecordEncoder, decode_update, split_messages
from kvstore.server.grpc_api.retry import WriteAttempts, first_known, retry
from kvstore.server.grpc_api.unread_replies import UnreadReplies
from kvstore.server.grpc_api.watch import WatchBackend, WatchCall
from kvstore.server.runtime import NodeRuntime
from kvstore.server.sessions.session import ServerSession, SessionStream
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import kv_pb2_grpc
from kvstore.wire.client_messages import encode_failure, encode_receipt
from kvstore.wire.session_frames import RESPONSE_BYTES_MAX

# ── the Session stream ────────────────────────────────────────────────────────────────────────────────────────────────


class GrpcSessionStream:
    """See `kvstore.server.sessions.session.SessionStream`."""

    def __init__(self, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        self._context = context
        self._message: pb.SessionReply | None = None
        """The message that is being written."""
        self._has_work = asyncio.Event()
        self._may_read = asyncio.Event()
        self._is_closed = False
        self._broken = ""

    async def run(self, session: ServerSession) -> None:
        """Serve until the session or the stream ends."""
        writer = asyncio.ensure_future(self._write(session))
        reader = asyncio.ensure_future(self._read(session))
        try:
            await asyncio.wait([reader, writer], return_when=asyncio.FIRST_COMPLETED)
            if not writer.done():
                reader.result()
            await writer  # gRPC hangs if a message is cancelled while it is being written
        finally:
            session.close()
            reader.cancel()
            writer.cancel()
            await asyncio.wait([reader, writer])
        if self._broken:
            await self._context.abort(grpc.StatusCode.UNAVAILABLE, self._broken)

    async def _read(self, session: ServerSession) -> None:
        while (request := await self._context.read()) is not grpc.aio.EOF:
            session.receive(request)
            while not session.is_reading:
                self._may_read.clear()
                await self._may_read.wait()
        session.end()

    def resume_reading(self) -> None:
        self._may_read.set()

    @property
    def writable(self) -> bool:
        return self._message is None

    def write(self, message: pb.SessionReply) -> None:
        self._message = message
        self._has_work.set()

    async def _write(self, session: ServerSession) -> None:
        while self._message is not None or not self._is_closed:
            if self._message is None:
                self._has_work.clear()
                await self._has_work.wait()
            else:
                await self._context.write(self._message)
                self._message = None
                session.flush()

    def close(self, broken: str = "") -> None:
        self._is_closed, self._broken = True, broken
        self._has_work.set()


# ── the service ───────────────────────────────────────────────────────────────────────────────────────────────────────

log = logging.getLogger("kvstore.server.kv")

Kept = TypeVar("Kept", Written, Found, PageFound, OutcomeFound)
_METRIC_LABELS: dict[type[DataRequest], str] = {
    WriteRequest: "write",
    ReadRequest: "read",
    PageRequest: "page",
    HistoryRequest: "history",
    OutcomeRequest: "outcome",
}
RECORD_HEAD_BYTES = 6
"""Maximum size of a record's tag and length in a message."""
_PUT, _DELETE, _UPDATE = int(Kind.PUT), int(Kind.DELETE), int(Kind.UPDATE)


class KvService(kv_pb2_grpc.KvServicer):
    """Implements proto/kvstore/v1/kv.proto."""

    def __init__(self, runtime: NodeRuntime, open_session: Callable[[SessionStream], ServerSession]) -> None:
        self._runtime, self._open_session = runtime, open_session
        self._client = secrets.randbits(62) | 1
        self._sequence = 0
        self._unread = UnreadReplies(runtime.config.limits.queue_bytes_max)

    # ── Session stream ────────────────────────────────────────────────────────────────────────────────────────────────

    async def Session(self, request_iterator: Any, context: Context) -> None:
        stream = GrpcSessionStream(context)
        await stream.run(self._open_session(stream))

    # ── unary calls and streams of replies ────────────────────────────────────────────────────────────────────────────

    async def Get(self, request: pb.GetRequest, context: Context) -> pb.GetReply:
        async with handle_errors(context):
            reply = await self._get(context, request)
            self._unread.add(context, reply.ByteSize())
            return reply

    async def GetMany(self, request: pb.GetManyRequest, context: Context) -> pb.GetManyReply:
        async with handle_errors(context):
            keys, encoder = list(request.keys), self._encoder(request.keyspace)
            found = await self._read(context, keys, request)
            reply = pb.GetManyReply()
            bytes_max, size = request.reply_bytes_max, 0
            for key, (row, _) in zip(keys, found, strict=True):
                reply.records.append(encoder.record(key, row))
                size += reply.records[-1].ByteSize() + RECORD_HEAD_BYTES
                if 0 < bytes_max < size and len(keys) > 1:
                    raise RequestTooLarge(
                        f"these {len(keys)} records have more than reply_bytes_max, {bytes_max} bytes, together: ask "
                        "for fewer keys in a call, or let the client receive more"
                    )
            self._unread.add(context, size)
            return reply

    async def Put(self, request: pb.PutRequest, context: Context) -> pb.WriteReply:
        async with handle_errors(context):
            condition = self._encoder(request.keyspace).write_condition(
                request.key, request.if_absent, _if_version(request), request.context
            )
            command = Command(0, _PUT, request.key, escape_marked(request.value), *condition, ttl_ms=request.ttl_ms)
            return await self._write(context, request, command)

    async def Delete(self, request: pb.DeleteRequest, context: Context) -> pb.WriteReply:
        async with handle_errors(context):
            encoder = self._encoder(request.keyspace)
            condition = encoder.write_condition(request.key, False, _if_version(request), request.context)
            if encoder.is_causal and not (request.context or request.HasField("if_version")):
                current = await self._current_context(context, request)
                if isinstance(current, pb.WriteReply):
                    return current
                condition = (*condition[:2], current)
            return await self._write(context, request, Command(0, _DELETE, request.key, b"", *condition))

    async def Update(self, request: pb.UpdateRequest, context: Context) -> pb.WriteReply:
        async with handle_errors(context):
            encoder, update = self._encoder(request.keyspace), decode_update(request)
            condition = encoder.write_condition(request.key, False, None, request.context)
            if encoder.is_causal and update.verb == Verb.REMOVE and not request.context:
                current = await self._current_context(context, request)
                if isinstance(current, pb.WriteReply):
                    return current
                condition = (*condition[:2], current)
            command = Command(0, _UPDATE, request.key, updates.encode(update), *condition)
            once = encoder.is_causal and not update.is_repeatable
            return await self._write(context, request, command, once=once)

    async def Increment(self, request: pb.IncrementRequest, context: Context) -> pb.EditReply:
        return await self._edit(context, request, edits.Increment(request.amount), request.ttl_ms)

    async def Expire(self, request: pb.ExpireRequest, context: Context) -> pb.EditReply:
        return await self._edit(context, request, edits.Expire(request.ttl_ms, request.expires_ms))

    async def _edit(
        self, context: Context, call: pb.IncrementRequest | pb.ExpireRequest, edit: edits.Edit, ttl_ms: int = 0
    ) -> pb.EditReply:
        async with handle_errors(context):
            group, (client, sequence) = self._encoder(call.keyspace).group_of(call.key), self._operation(call.operation)
            batch = batch_of(client, 0, [Command(sequence, Kind.EDIT, call.key, edits.encode(edit), ttl_ms=ttl_ms)])
            written = await self._request(context, WriteRequest(group, encode(batch)))
            if not isinstance(written, Written):
                raise write_error(_expect_failure(written), repeatable=call.operation.client != 0)
            result = edits.decode_reply(decode_results(written.results)[0].context, call.key)
            return pb.EditReply(changed=result.changed, sum=result.number, receipt=encode_receipt(written.receipt))

    async def _current_context(
        self, context: Context, request: pb.DeleteRequest | pb.UpdateRequest
    ) -> bytes | pb.WriteReply:
        """Return the context of the versions that a delete would remove, or the reply if there are none.

        Return b"", which stands for any version, if the record is too large to be read.
        """
        try:
            versions, receipt = (await self._read(context, [request.key], pb.GetRequest(keyspace=request.keyspace)))[0]
        except RequestTooLarge:
            return b""
        assert isinstance(versions, Versions), "a leaderless keyspace has no other rows"
        if versions.is_deleted:
            return pb.WriteReply(receipt=encode_receipt(receipt))
        stamp = await self._stamp_of_earlier_attempt(context, request)
        if stamp is None:
            return encode_context(versions.context)
        older = context_before(versions, stamp)
        if any(each.value is not None and covers(older, each.dot) for each in versions.siblings):
            return encode_context(older)
        version = self._encoder(request.keyspace).version(request.key, stamp, encode_context(older))
        return pb.WriteReply(version=version, found=True, receipt=encode_receipt(receipt))

    async def _stamp_of_earlier_attempt(
        self, context: Context, request: pb.DeleteRequest | pb.UpdateRequest
    ) -> int | None:
        """Return the stamp with which a replica has executed this delete; None if none that answers in time has.

        The caller may have sent it to another node, too. Then what this node has just read may be newer than the
        delete. The parts of a CRDT have no stamps that would show it.
        """
        keyspace, operation = self._keyspace(request.keyspace), request.operation
        if not operation.client or keyspace.settings.merges:
            return None
        partition = keyspace.partitions[keyspace.partition_of(request.key)]
        queries = [
            OutcomeRequest(partition.group, operation.client, operation.sequence, each) for each in partition.replicas
        ]
        with suppress(KvError):
            found = await first_known(queries, lambda query: self._submit(query, remaining_ms(context) // 4))
            return None if found is None else found[1].stamp
        return None

    async def PutMany(self, request: pb.PutManyRequest, context: Context) -> pb.PutManyReply:
        async with handle_errors(context):
            return await self._put_many(request, context)

    async def Transact(self, request: pb.TransactRequest, context: Context) -> pb.TransactReply:
        async with handle_errors(context):
            request_node, get = partial(self._request, context), partial(self._get, context)
            return await TransactCall(request, self._encoder, self._operation, request_node, get).run()

    async def Scan(self, request: pb.ScanRequest, context: Context) -> AsyncIterator[pb.ScanReply]:
        async with handle_errors(context):
            async for reply in self._unread.stream(context, self._scan(request, context)):
                yield reply

    async def _scan(self, request: pb.ScanRequest, context: Context) -> AsyncGenerator[pb.ScanReply]:
        encoder = self._encoder(request.keyspace)
        async for rows in Scan(encoder, request, partial(self._request, context)).rows():
            for records in split_messages(_without_values(request, encoder.record(*row)) for row in rows):
                current_call().caller.require_range(Right.READ, encoder.keyspace.name, request.start, request.end)
                yield pb.ScanReply(records=records)

    async def Watch(self, request: pb.WatchRequest, context: Context) -> AsyncIterator[pb.WatchReply]:
        async with handle_errors(context):
            runtime = self._runtime
            access = WatchBackend(
                self._submit,
                partial(self._request, context),
                lambda: runtime.node.open_requests.stopping,
                lambda partition: reaches_majority(partition.replicas, runtime.node.liveness),
                lambda partition: place.partition if (place := self._ring().place_of(partition.group)) else partition,
            )
            call = WatchCall(request, self._encoder(request.keyspace), access)
            async with aclosing(self._unread.stream(context, call.replies())) as replies:
                async for reply in replies:
                    yield reply

    async def History(self, request: pb.HistoryRequest, context: Context) -> AsyncIterator[pb.HistoryReply]:
        async with handle_errors(context):
            async for reply in self._history(request, context):
                yield reply

    async def Outcome(self, request: pb.OutcomeRequest, context: Context) -> pb.OutcomeReply:
        async with handle_errors(context):
            encoder = self._encoder(request.keyspace)
            keyspace = encoder.keyspace
            partitions = keyspace.partitions
            if request.key:
                partitions = (partitions[keyspace.partition_of(request.key)],)
            operation = request.operation
            if not operation.client:
                raise InvalidRequest("operation is required: set `client` and `sequence` to those of the write")
            queries = [
                OutcomeRequest(partition.group, operation.client, operation.sequence, node)
                for partition in partitions
                for node in (partition.replicas if encoder.is_causal else ("",))
            ]
            found = await first_known(queries, lambda one: self._request(context, one))
            if found is None:
                return pb.OutcomeReply(outcome=pb.OutcomeReply.OUTCOME_NOT_SEEN)
            return self._outcome_reply(encoder, request.key, *found)

    async def _request(self, context: Context, request: DataRequest, *, once: bool = False) -> Answer:
        """Send a request to the node, with retries while leaders change. It is measured like the requests of
        sessions.
        """
        arrived, metrics, kind = time.perf_counter(), self._runtime.metrics, _METRIC_LABELS[type(request)]
        runtime = self._runtime
        answer = await retry(
            self._sender_of(request),
            remaining_ms(context),
            lambda: runtime.node.open_requests.stopping,
            once=once,
        )
        metrics.request_seconds.labels(kind).observe(time.perf_counter() - arrived)
        if isinstance(answer, Failure):
            metrics.errors.labels(kind, answer.code).inc()
        return answer

    # ── requests to the node ──────────────────────────────────────────────────────────────────────────────────────────

    def _sender_of(self, request: DataRequest) -> Callable[[int], Awaitable[Answer]]:
        """Return the function that makes one attempt of a request, given the remaining milliseconds."""
        if isinstance(request, WriteRequest):
            place = self._ring().place_of(request.group)
            if place is not None and place.keyspace.settings.mode != "leader":
                return WriteAttempts(request, self._submit, self._runtime.clock.monotonic).send
        return partial(self._submit, request)

    async def _submit(self, request: DataRequest, deadline_ms: int) -> Answer:
        call = current_call()
        return await self._runtime.gate.guard.request(call.caller, call.share, request, deadline_ms)

    def _ring(self) -> Ring:
        ring = self._runtime.node.ring
        if ring is None:
            raise NotReady("the node does not know the ring yet")
        return ring

    def _keyspace(self, name: str) -> Keyspace:
        """Return a keyspace. A caller without a right in it does not find out whether it exists."""
        caller, name = current_call().caller, name or DEFAULT_KEYSPACE
        if not caller.sees(name):
            raise caller.denied(f"a right in keyspace {quoted(name)}")
        try:
            return self._ring().keyspace(name)
        except UnknownKeyspace as error:
            if not self._runtime.node.readiness.has_present_ring:
                raise NotReady("the node does not know the present keyspaces yet; nothing was done") from None
            raise unknown_keyspace_for(caller, error) from None

    def _encoder(self, name: str) -> RecordEncoder:
        return RecordEncoder(self._keyspace(name), self._ring().timeline)

    def _operation(self, operation: pb.OperationId) -> OperationId:
        """Return the client's operation id, or a new one if it sent none. Raises InvalidRequest for an incomplete
        id.
        """
        if operation.client:
            return OperationId(operation.client, operation.sequence)  # type: ignore[arg-type]
        if operation.sequence:
            raise InvalidRequest("operation.client is 0: draw a random number from 1 to 2**63 - 1, once per client")
        self._sequence += 1
        return OperationId(self._client, self._sequence)  # type: ignore[arg-type]

    async def _get(self, context: Context, request: pb.GetRequest) -> pb.GetReply:
        row, receipt = (await self._read(context, [request.key], request))[0]
        record = self._encoder(request.keyspace).record(request.key, row)
        return pb.GetReply(record=record, receipt=encode_receipt(receipt))

    async def _read(
        self, context: Context, keys: list[bytes], original: pb.GetRequest | pb.GetManyRequest
    ) -> list[tuple[KeyState, Receipt]]:
        encoder = self._encoder(original.keyspace)
        as_of = encoder.snapshot_stamp(original)
        level = ReadLevel.SNAPSHOT if as_of else original.level
        staleness_ms = max(1, original.max_staleness_ms) if original.HasField("max_staleness_ms") else 0
        groups: dict[GroupId, list[int]] = {}
        for position, key in enumerate(keys):
            groups.setdefault(encoder.group_of(key), []).append(position)
        rows: dict[int, tuple[KeyState, Receipt]] = {}
        size = 0
        for group, positions in groups.items():
            group_keys = [keys[position] for position in positions]
            request = ReadRequest(group, group_keys, level, staleness_ms, original.read_quorum, as_of=as_of)
            found = _expect(await self._request(context, request), Found)
            if (size := size + len(found.versions)) > RESPONSE_BYTES_MAX:
                raise RequestTooLarge(
                    f"these {len(keys)} records have more than {RESPONSE_BYTES_MAX} bytes together, the most that a "
                    "node sends: ask for fewer keys in a call"
                )
            for position, row in zip(positions, encoder.rows(found.versions), strict=True):
                rows[position] = (row, found.receipt)
        return [rows[position] for position in range(len(keys))]

    async def _write(
        self,
        context: Context,
        request: pb.PutRequest | pb.DeleteRequest | pb.UpdateRequest,
        command: Command,
        *,
        once: bool = False,
    ) -> pb.WriteReply:
        encoder = self._encoder(request.keyspace)
        client, sequence = self._operation(request.operation)
        command = msgspec.structs.replace(command, sequence=sequence)
        data = encode(batch_of(client, 0, [command]))
        group = encoder.group_of(command.key)
        write = WriteRequest(group, data, request.acks, request.write_quorum, request.sloppy)
        written = await self._request(context, write, once=once)
        if not isinstance(written, Written):
            repeatable = not once and (_spares_later_writes(encoder, request) or request.operation.client != 0)
            raise write_error(_expect_failure(written), repeatable=repeatable)
        version = encoder.written(command.key, decode_results(written.results)[0])
        return pb.WriteReply(version=version, found=bool(version), receipt=encode_receipt(written.receipt))

    async def _put_many(self, request: pb.PutManyRequest, context: Context) -> pb.PutManyReply:
        encoder = self._encoder(request.keyspace)
        groups: dict[GroupId, list[int]] = {}
        for position, pair in enumerate(request.pairs):
            current_call().caller.require(Right.WRITE, encoder.keyspace.name, pair.key)  # before any pair is written
            groups.setdefault(encoder.group_of(pair.key), []).append(position)
        if request.atomic and len(groups) > 1:
            remedy = alternative_to_atomic(encoder.keyspace.settings.mode)
            raise InvalidRequest(f"an atomic batch stays in one partition; these keys are in {len(groups)}; {remedy}")
        conditions = [encoder.write_condition(pair.key, False, None, pair.context) for pair in request.pairs]
        reply = pb.PutManyReply(versions=[""] * len(request.pairs))
        for group, positions in groups.items():
            commands = []
            for position in positions:
                pair, number = request.pairs[position], self._operation(pb.OperationId())[1]
                command = Command(
                    number, _PUT, pair.key, escape_marked(pair.value), *conditions[position], ttl_ms=pair.ttl_ms
                )
                commands.append(command)
            data = encode(batch_of(self._client, 0, commands, atomic=request.atomic))
            write = WriteRequest(group, data, request.acks, request.write_quorum, request.sloppy)
            self._add_results(encoder, request, positions, await self._request(context, write), reply)
        if reply.failures:
            del reply.failures[len(next(split_messages(reply.failures))) :]
        return reply

    @staticmethod
    def _add_results(
        encoder: RecordEncoder, request: pb.PutManyRequest, positions: list[int], answer: Answer, reply: pb.PutManyReply
    ) -> None:
        """Add the results for the pairs of one partition to the reply."""
        if not isinstance(answer, Written):
            failed = _expect_failure(answer)
            reply.failures.extend(_with_key(failed, request.pairs[position].key) for position in positions)
            return
        for position, result in zip(positions, decode_results(answer.results), strict=True):
            try:
                reply.versions[position] = encoder.written(request.pairs[position].key, result)
            except KvError as error:
                reply.failures.append(encode_failure(Failure.of(error)))

    async def _history(self, request: pb.HistoryRequest, context: Context) -> AsyncIterator[pb.HistoryReply]:
        encoder = self._encoder(request.keyspace)
        kept = max(1, encoder.keyspace.settings.history_versions)
        left, before, more = min(kept, request.limit or kept), 0, True
        while more and left:
            page_request = HistoryRequest(encoder.group_of(request.key), request.key, left, before)
            page = _expect(await self._request(context, page_request), PageFound)
            records = encoder.history(request.key, page.rows)
            more, left = page.more, left - len(records)
            if records:
                before = Version.parse(records[-1].version).stamp
                for part in split_messages(records):
                    yield pb.HistoryReply(records=part)

    @staticmethod
    def _outcome_reply(encoder: RecordEncoder, key: bytes, group: GroupId, result: Result) -> pb.OutcomeReply:
        """Return the outcome of a write. The version of a leaderless write can only be given if its key is known."""
        if result.status != Status.WRITTEN:
            return pb.OutcomeReply(outcome=pb.OutcomeReply.OUTCOME_REFUSED)
        version = ""
        if not encoder.is_causal:
            version = str(Version(encoder.timeline, group, Stamp(result.stamp)))
        elif key and result.context:
            version = encoder.version(key, result.stamp, result.context)
        return pb.OutcomeReply(outcome=pb.OutcomeReply.OUTCOME_WRITTEN, version=version)


def _spares_later_writes(encoder: RecordEncoder, request: pb.PutRequest | pb.DeleteRequest | pb.UpdateRequest) -> bool:
    """Return whether a repetition of the call leaves a write of another client in between as a sibling."""
    if not encoder.is_causal or encoder.keyspace.settings.conflicts == "lww":
        return False
    return isinstance(request, pb.PutRequest) or (isinstance(request, pb.DeleteRequest) and bool(request.context))


def _without_values(request: pb.ScanRequest, record: pb.Record) -> pb.Record:
    """Return the record, without values if only keys are wanted."""
    if request.keys_only:
        record.ClearField("value")
        record.ClearField("siblings")
    return record


def _if_version(request: pb.PutRequest | pb.DeleteRequest) -> str | None:
    """Return None if the field is absent. An empty version is a condition: the key must not exist."""
    return request.if_version if request.HasField("if_version") else None


def _expect(answer: Answer, kind: type[Kept]) -> Kept:
    if isinstance(answer, kind):
        return answer
    raise _expect_failure(answer).error()


def _expect_failure(answer: Answer) -> Failure:
    assert isinstance(answer, Failure), f"an answer of another kind than asked: {type(answer).__name__}"
    return answer


def _with_key(failure: Failure, key: bytes) -> pb.Failure:
    error = failure.error()
    error.facts["key"] = key
    return encode_failure(Failure.of(error))
