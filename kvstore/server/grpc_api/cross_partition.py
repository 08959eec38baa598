"""Unary calls that span partitions: scans and transactions.

A scan merges the keys of all partitions into one order.

A transaction is like etcd's Txn: if all compared versions match, everything is written, else nothing. This project's
client uses separate calls to read and commit (`kvstore/client`). A client with unary calls has read the keys before,
with any call that returns versions, and compares with these. The messages to the partitions are the same.
"""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from kvstore.core.causality import Versions
from kvstore.core.commands import Command, Kind, Result, Status, decode_results, encode
from kvstore.core.errors import InvalidRequest, KvError, TransactionConflict, TransactionTooLarge
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.ids import GroupId, OperationId
from kvstore.core.limits import MERGED_PAGE_BYTES, MERGED_PAGE_ROWS, MERGED_PARTITIONS_MAX
from kvstore.core.page_merger import PageMerger
from kvstore.core.ranges import page_limit
from kvstore.core.text_format import quoted
from kvstore.core.transaction_messages import OPERATIONS_MAX, Check, CommitRequest, PrepareRequest
from kvstore.core.typed_values import escape_marked
from kvstore.core.versions import Version
from kvstore.node.requests.messages import Answer, Failure, PageFound, PageRequest, ReadLevel, WriteRequest, Written
from kvstore.server.grpc_api.errors import write_error
from kvstore.server.grpc_api.record_encoding import KeyState, RecordEncoder
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import encode_receipt

ATTEMPTS_MAX: Final = 8
BACKOFF_S_MIN: Final = 0.01
"""Initial bound of the random delay between two attempts, in seconds. It doubles with each attempt."""
_PUT, _DELETE = int(Kind.PUT), int(Kind.DELETE)


@dataclass(frozen=True, slots=True)
class TransactCall:
    """One call, with the functions of the service that it needs."""

    request: pb.TransactRequest
    encoder: Callable[[str], RecordEncoder]
    """Returns the encoder of a keyspace."""
    name: Callable[[pb.OperationId], OperationId]
    write: Callable[[WriteRequest], Awaitable[Answer]]
    get: Callable[[pb.GetRequest], Awaitable[pb.GetReply]]

    async def run(self) -> pb.TransactReply:
        """Run the transaction. It is retried on conflicts, unless the client named the operation, whose answer is
        final.

        Raises TransactionConflict, TransactionTooLarge, and what writes raise.
        """
        for tries in range(1, ATTEMPTS_MAX):
            try:
                return await self._attempt()
            except TransactionConflict:
                if self.request.operation.client:
                    raise
            await asyncio.sleep(random.uniform(0, BACKOFF_S_MIN * 2**tries))
        return await self._attempt()

    async def _attempt(self) -> pb.TransactReply:
        client, sequence = self.name(self.request.operation)
        shares = self._shares(client, sequence)
        anchor, first = shares[0]
        message: PrepareRequest | CommitRequest = first
        if len(shares) > 1:
            message = CommitRequest(client, 0, sequence, [(group, encode(share)) for group, share in shares])
        answer = await self.write(WriteRequest(anchor, encode(message)))
        if isinstance(answer, Failure):
            raise write_error(answer, repeatable=self.request.operation.client != 0)
        assert isinstance(answer, Written), f"{answer} is no answer to a write"
        result, receipt = decode_results(answer.results)[0], encode_receipt(answer.receipt)
        if result.status != Status.WRITTEN:
            return pb.TransactReply(otherwise=await self._find_mismatch(result, first), receipt=receipt)
        version = Version(self.encoder(self._operations()[0].keyspace).timeline, anchor, Stamp(result.stamp))
        return pb.TransactReply(committed=True, version=str(version), committed_ms=version.wall, receipt=receipt)

    def _shares(self, client: int, sequence: int) -> list[tuple[GroupId, PrepareRequest]]:
        """Split the transaction by partition. The partition of the first write comes first and decides the outcome.

        Raises InvalidRequest, TransactionTooLarge, UnknownKeyspace, WrongTimeline.
        """
        request = self.request
        size = len(request.compares) + len(request.puts) + len(request.deletes)
        if not size:
            raise InvalidRequest("the transaction is empty: it needs at least one compare, put or delete")
        if size > OPERATIONS_MAX:
            raise TransactionTooLarge(f"{size} compares and writes: at most {OPERATIONS_MAX} are allowed")
        encoders = {each.keyspace: self.encoder(each.keyspace) for each in self._operations()}
        shares: dict[GroupId, PrepareRequest] = {}

        def share_of(keyspace: str, key: bytes) -> PrepareRequest:
            return shares.setdefault(
                encoders[keyspace].group_of(key), PrepareRequest(client, 0, sequence, 0, [], [], [])
            )

        for put in request.puts:
            command = Command(0, _PUT, put.key, escape_marked(put.value), ttl_ms=put.ttl_ms)
            share_of(put.keyspace, put.key).commands.append(command)
        for delete in request.deletes:
            share_of(delete.keyspace, delete.key).commands.append(Command(0, _DELETE, delete.key))
        for compare in request.compares:
            _, stamp, _ = encoders[compare.keyspace].write_condition(compare.key, False, compare.version, "")
            share_of(compare.keyspace, compare.key).checks.append(Check(compare.key, stamp))
        return list(shares.items())

    def _operations(self) -> list[pb.Compare | pb.TransactPut | pb.TransactDelete]:
        return [*self.request.puts, *self.request.deletes, *self.request.compares]

    async def _find_mismatch(self, result: Result, first: PrepareRequest) -> pb.Otherwise:
        """Return the key whose version differs. Raises TransactionConflict if it matches now: another client was
        writing it.
        """
        key = result.context or (first.key_at(result.stamp) if result.status == Status.CONFLICT else b"")
        try:
            for compare in self.request.compares:
                if compare.key == key:
                    found = await self.get(pb.GetRequest(keyspace=compare.keyspace, key=key))
                    if found.record.version != compare.version:
                        return pb.Otherwise(keyspace=compare.keyspace, record=found.record)
        except KvError as error:
            raise _conflict(key) from error
        raise _conflict(key)


def _conflict(key: bytes) -> TransactionConflict:
    subject = f"{quoted(key)} was" if key else "its keys were"
    return TransactionConflict(
        f"{subject} being written by another client; nothing was written: run it again, with a new operation id",
        key=key,
    )


BUFFER_BYTES: Final = 8 << 20
"""Approximate size of the pages of all partitions together that a scan keeps in memory."""
PAGE_BYTES_MIN, PAGE_BYTES_MAX = 16 << 10, 1 << 20
YIELDED_BYTES_MIN: Final = 256 << 10
"""Rows are collected until this much was read: each reply of a snapshot has a cursor for all partitions."""
Row = tuple[bytes, KeyState]
RequestPage = Callable[[PageRequest], Awaitable[Answer]]


class Scan:
    """One scan. `after` has the version vector that a partition's serving replica must have reached
    (`ReadRequest.after`).
    """

    def __init__(
        self,
        encoder: RecordEncoder,
        request: pb.ScanRequest,
        request_page: RequestPage,
        after: Mapping[GroupId, bytes] | None = None,
    ) -> None:
        """Raises what `RecordEncoder.snapshot_stamp` raises."""
        self._encoder, self._request, self._request_page, self._after = encoder, request, request_page, after or {}
        self._as_of = encoder.snapshot_stamp(request)

    async def rows(self) -> AsyncIterator[list[Row]]:
        """Yield lists of rows, up to the key that every partition was read to. Raises what reads raise."""
        start, left, first = self._request.start, self._request.limit or None, await self._fetch_merged_page()
        if first is not None:
            if rows := self._encoder.page(first.rows):
                yield rows
            if not first.more:
                return
            start, left = first.resume or rows[-1][0] + b"\0", left and left - len(rows)
        merger = PageMerger[KeyState](partition.group for partition in self._encoder.keyspace.partitions)
        cursors, pages = dict.fromkeys(merger.used_up, start), Counter[GroupId]()
        merged, size = list[Row](), 0
        while left != 0 and not merger.has_ended:
            for group in merger.used_up:
                rows, has_more = list[Row](), True
                while has_more and not rows:
                    limit = page_limit(left or 0, len(cursors), pages[group])
                    page = await self._fetch_page(group, cursors[group], limit)
                    rows, has_more, pages[group] = self._encoder.page(page.rows), page.more, pages[group] + 1
                    cursors[group] = rows[-1][0] + b"\0" if rows and not page.resume else page.resume
                    size += len(page.rows)
                merger.add(group, rows, has_more=has_more)
            rows = [row for row in merger.pop_rows() if not (isinstance(row[1], Versions) and row[1].is_deleted)]
            if left is not None:
                rows = rows[:left]
                left -= len(rows)
            merged += rows
            if merged and (size >= YIELDED_BYTES_MIN or left == 0 or merger.has_ended):
                yield merged
                merged, size = [], 0

    async def _fetch_merged_page(self) -> PageFound | None:
        """Return the first rows of all partitions, if one leader can merge them (`node/leader/serving/spanning.py`)."""
        request, partitions = self._request, self._encoder.keyspace.partitions
        is_latest = 0 <= request.level <= ReadLevel.LINEARIZABLE and not (self._after or self._as_of)
        may_merge = is_latest and 1 < len(partitions) <= MERGED_PARTITIONS_MAX
        if not (may_merge and all(each.carrier and each.carrier == partitions[0].carrier for each in partitions)):
            return None
        limit = min(request.limit or MERGED_PAGE_ROWS, MERGED_PAGE_ROWS)
        page_request = PageRequest(partitions[0].group, request.start, request.end, limit, MERGED_PAGE_BYTES)
        page = await self._fetch(replace(page_request, keys_only=request.keys_only, may_be_empty=True, spans=True))
        return page if page.spans else None

    async def _fetch_page(self, group: GroupId, start: bytes, limit: int) -> PageFound:
        request = self._request
        page_request = PageRequest(
            group,
            start,
            request.end,
            limit,
            min(PAGE_BYTES_MAX, max(PAGE_BYTES_MIN, BUFFER_BYTES // len(self._encoder.keyspace.partitions))),
            keys_only=request.keys_only,
            level=ReadLevel.SNAPSHOT if self._as_of else request.level,
            read_quorum=request.read_quorum,
            after=self._after.get(group, b""),
            as_of=self._as_of,
            may_be_empty=True,
        )
        return await self._fetch(page_request)

    async def _fetch(self, request: PageRequest) -> PageFound:
        answer = await self._request_page(request)
        if isinstance(answer, Failure):
            raise answer.error()
        assert isinstance(answer, PageFound), f"{answer} is no page"
        return answer
