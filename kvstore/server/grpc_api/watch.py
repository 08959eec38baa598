"""Change feeds for unary clients: streams all writes to a key or prefix. This project's client polls the feeds itself
(`client/aio/watch.py`).

There is always one pending feed request per source: a partition, or each replica of a partition whose replicas share no
log (`core/change_feed.py`). The node answers when there are changes, or after a time limit. The next request is sent
after the changes were passed on.

A snapshot is a scan that begins once every source has returned its position. Changes that happen meanwhile are sent in
between. A scanned row is skipped if its key had a change, because the row may be older.
"""

import asyncio
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final

from kvstore.core.causality import Versions, encode_context
from kvstore.core.change_feed import (
    Cursor,
    FeedChange,
    RecentWrites,
    Source,
    Sources,
    decode_changes,
    decode_records,
    session_position,
    successful_responses,
)
from kvstore.core.commands import check_key
from kvstore.core.errors import FeedCompacted, KvError, QuorumUnreachable
from kvstore.core.ids import GroupId
from kvstore.core.ranges import range_after
from kvstore.node.requests.messages import Answer, Failure, FeedFound, FeedRequest
from kvstore.placement.keyspaces import Partition
from kvstore.server.grpc_api.cross_partition import RequestPage, Row, Scan
from kvstore.server.grpc_api.record_encoding import PART_BYTES, WHOLE_BYTES_MAX, RecordEncoder, split_messages
from kvstore.server.grpc_api.retry import retry
from kvstore.v1 import kv_pb2 as pb

WAIT_MS: Final = 30_000
"""Milliseconds that a feed request waits for changes. If the call ends before, the answer is dropped."""
REQUEST_MS: Final = 5_000
"""Milliseconds for a feed request and its answer, in addition to the waiting time."""
OUTAGE_S: Final = 10.0
"""Seconds for which a partition may be unreachable, or this node disconnected from a majority of its replicas,
before the watch ends with an error.
"""
CHECK_INTERVAL_S: Final = 1.0
"""Seconds between two checks of this."""
RETRY_DELAY_S_MAX: Final = 0.2
"""Maximum delay in seconds before a failed source is asked again."""


@dataclass(frozen=True, slots=True)
class WatchBackend:
    """The functions of the node that a watch uses."""

    request_feed: Callable[[FeedRequest, int], Awaitable[Answer]]
    """Sends one feed request, with a timeout in milliseconds."""
    page: RequestPage
    stopping: Callable[[], bool]
    has_majority: Callable[[Partition], bool]
    """Whether this node receives heartbeats from a majority of a partition's replicas."""
    present: Callable[[Partition], Partition]
    """Returns a partition with the replicas that it has now."""


@dataclass(slots=True)
class _Unsent:
    """Events of several sources for one reply, because its cursor grows with the number of partitions."""

    events: list[pb.Event] = field(default_factory=list)
    size_bytes: int = 0
    behind_ms: int = 0

    def add(self, events: list[pb.Event], size_bytes: int, behind_ms: int) -> None:
        self.events += events
        self.size_bytes += size_bytes
        self.behind_ms = max(self.behind_ms, behind_ms)


def _cancel(task: "asyncio.Task[FeedFound]") -> None:
    if not task.cancel() and not task.cancelled():
        task.exception()  # mark the exception as retrieved


class WatchCall:
    """One call of a client."""

    def __init__(self, request: pb.WatchRequest, encoder: RecordEncoder, access: WatchBackend) -> None:
        """Raises EmptyKey or KeyTooLarge."""
        self._request, self._encoder, self._access = request, encoder, access
        self._is_key = request.WhichOneof("what") == "key"
        self._key_or_prefix = request.key if self._is_key else request.prefix
        if self._is_key:
            check_key(self._key_or_prefix)
        self._sources = Sources(OUTAGE_S)
        for source in self._all_sources():
            self._sources.add(source)
        self._pending: dict[Source, asyncio.Task[FeedFound]] = {}
        self._answered: dict[Source, None] = {}
        """Sources whose pending request has ended, in that order."""
        self._has_answer = asyncio.Event()
        self._unsent = _Unsent()
        self._checked_at, self._is_whole = -inf, True
        """When it was last checked that all partitions can be read, and the result. If not, no progress is sent."""
        self._cursor = Cursor(encoder.timeline, encoder.keyspace.id, {})
        """The position after all changes that were sent."""
        self._recent_writes = RecentWrites()
        self._rows: AsyncIterator[list[Row]] | None = None
        self._changed_keys: set[bytes] = set()
        """Keys that the snapshot can skip, because a change was sent."""
        self._clock = asyncio.get_running_loop().time
        self._replied_at = 0.0
        self._connected_at = self._clock()
        """When this node last was connected to a majority of the replicas of every partition."""

    def _partitions(self) -> list[Partition]:
        partitions, encoder = self._encoder.keyspace.partitions, self._encoder
        group = encoder.group_of(self._key_or_prefix) if self._is_key else None
        return [self._access.present(each) for each in partitions if group in (None, each.group)]

    def _all_sources(self) -> Iterator[Source]:
        for partition in self._partitions():
            nodes = partition.replicas if self._encoder.keyspace.settings.mode == "leaderless" else ("",)
            yield from ((partition.group, node) for node in nodes)

    def _follow_replicas(self) -> None:
        """Leaderless: adopt the replicas of the present ring."""
        if self._encoder.keyspace.settings.mode != "leaderless":
            return
        for source in self._sources.follow_replicas(list(self._all_sources()), self._cursor.positions):
            if source in self._pending:
                _cancel(self._pending.pop(source))
                self._answered.pop(source, None)

    async def replies(self) -> AsyncGenerator[pb.WatchReply, None]:
        """Yield replies endlessly; the caller must close the generator. Raises the error of an unreachable
        partition, and FeedCompacted.
        """
        try:
            await self._start()
            yield self._reply()
            while True:
                try:
                    for reply in await self._next_replies():
                        yield reply
                except FeedCompacted:
                    if not self._request.snapshot:
                        raise
                    self._cancel_requests()
                    await self._start_at_current_position()
                    yield self._reply(begins_again=True)
        finally:
            self._cancel_requests()

    def _cancel_requests(self) -> None:
        """Cancel pending requests and stop the snapshot."""
        pending, self._pending, self._answered = self._pending, {}, {}
        for task in pending.values():
            _cancel(task)
        self._rows, self._unsent = None, _Unsent()
        self._changed_keys.clear()

    # ── start ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _start(self) -> None:
        if self._request.since:
            cursor = Cursor.parse(self._request.since)
            cursor.check(self._encoder.timeline, self._encoder.keyspace.id, {group for group, _ in self._sources.all})
            self._cursor = cursor
        else:
            await self._start_at_current_position()

    async def _start_at_current_position(self) -> None:
        """Start at the current position of all sources. Raises the error of a partition of which no source answers."""
        self._cursor = self._cursor._replace(positions={})
        self._follow_replicas()
        answers = await asyncio.gather(*map(self._current_position, self._sources.all))
        responses = dict(zip(self._sources.all, answers, strict=True))
        positions = {source: each.position for source, each in successful_responses(responses).items()}
        self._sources.begin(positions)
        self._cursor = self._cursor._replace(positions=positions, scanned=b"" if self._request.snapshot else None)

    async def _current_position(self, source: Source) -> FeedFound | KvError:
        """Return the current position of a source. A leader is retried, as an election may be running; other
        replicas of a leaderless partition have the same changes.
        """
        group, node = source
        request, feed = (
            FeedRequest(group, b"", self._key_or_prefix, self._is_key, 0, node, self._request.expirations),
            self._access.request_feed,
        )
        if node:
            answer = await feed(request, REQUEST_MS)
        else:
            answer = await retry(lambda left: feed(request, left), 2 * REQUEST_MS, self._access.stopping)
        assert isinstance(answer, FeedFound | Failure), f"{answer} is no feed"
        return answer.error() if isinstance(answer, Failure) else answer

    # ── changes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _next_replies(self) -> list[pb.WatchReply]:
        """Wait for changes and return the replies."""
        self._follow_replicas()
        self._request_all()
        is_scanning = self._cursor.scanned is not None
        replies = await self._next_snapshot_rows() if is_scanning else []
        progress_s = self._progress_s() if self._is_whole else CHECK_INTERVAL_S
        wait_s = 0.0 if is_scanning else min(CHECK_INTERVAL_S, progress_s)
        if not self._answered:
            self._has_answer.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._has_answer.wait()
        if not self._is_whole:
            self._check_contact()  # its error names the cause better than that of a source
        answered, self._answered = self._answered, {}
        for source in answered:
            replies += self._on_answer(source, self._pending.pop(source))
        replies += self._flush_events()
        self._reset_position(self._sources.pop_restartable(FeedCompacted(), self._clock()))
        if replies and self._clock() - self._checked_at < CHECK_INTERVAL_S:
            return replies
        self._checked_at = self._clock()
        self._is_whole = self._check_contact() and not self._sources.unreachable_s(self._clock())
        return replies or ([self._reply()] if self._is_whole and self._progress_s() == 0.0 else [])

    def _on_done(self, source: Source, task: "asyncio.Task[FeedFound]") -> None:
        if self._pending.get(source) is task:
            self._answered[source] = None
            self._has_answer.set()

    def _progress_s(self) -> float:
        """Return the seconds until the next progress reply is due."""
        every_s = self._request.progress_ms / 1_000
        return max(0.0, self._replied_at + every_s - self._clock()) if every_s else inf

    def _check_contact(self) -> bool:
        """Return whether this node is connected to a majority of all replicas. Raises QuorumUnreachable after
        OUTAGE_S without.
        """
        now = self._clock()
        if all(map(self._access.has_majority, self._partitions())):
            self._connected_at = now
        elif now - self._connected_at > OUTAGE_S:
            raise QuorumUnreachable(
                f"this node has had no contact with a majority of the replicas for {OUTAGE_S:g} s and may miss writes: "
                "continue from the last cursor, at another node if possible"
            )
        return self._connected_at == now

    def _request_all(self) -> None:
        for source in self._sources.all:
            if source not in self._pending and source not in self._sources.lost:
                position = self._sources.position_for(source, self._cursor.positions, self._clock())
                wait_ms = WAIT_MS if self._sources.on_request(source, position, self._clock()) else 0
                self._pending[source] = asyncio.ensure_future(self._request_feed(source, position, wait_ms))
                self._pending[source].add_done_callback(partial(self._on_done, source))

    async def _request_feed(self, source: Source, position: bytes, wait_ms: int) -> FeedFound:
        group, node = source
        request = FeedRequest(
            group, position, self._key_or_prefix, self._is_key, wait_ms, node, self._request.expirations
        )
        answer = await self._access.request_feed(request, wait_ms + REQUEST_MS)
        if isinstance(answer, Failure):
            await asyncio.sleep(random.uniform(0, RETRY_DELAY_S_MAX))
            raise answer.error()
        assert isinstance(answer, FeedFound), f"{answer} is no feed"
        return answer

    def _on_answer(self, source: Source, answered: "asyncio.Task[FeedFound]") -> list[pb.WatchReply]:
        """Handle the answer of a source. Raises errors that end the watch."""
        try:
            found = answered.result()
        except FeedCompacted as error:
            self._reset_position(self._sources.on_compacted(source, error, self._clock()))
        except KvError as error:
            if self._access.stopping():
                raise
            self._sources.on_failure(source, error, self._clock())
        else:
            self._sources.on_response(source)
            return list(self._feed_replies(source, found))
        return []

    def _reset_position(self, source: Source | None) -> None:
        """Reset the position of a source that has compacted it, when the other sources have sent everything since."""
        if source is not None:
            left = {each: position for each, position in self._cursor.positions.items() if each != source}
            self._cursor = self._cursor._replace(positions=left)

    # ── replies ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _reply(
        self,
        events: list[pb.Event] | None = None,
        *,
        behind_ms: int = 0,
        begins_again: bool = False,
        more: bool = False,
    ) -> pb.WatchReply:
        self._replied_at = self._clock()
        return pb.WatchReply(
            events=events, cursor=str(self._cursor), behind_ms=behind_ms, begins_again=begins_again, more=more
        )

    def _feed_replies(self, source: Source, found: FeedFound) -> Iterator[pb.WatchReply]:
        """Add the events of an answer to the unsent ones, and yield the replies that are full. Changes that were
        written together stay together, unless they are too large.
        """
        for position, rows in self._changes(source, found.feed):
            batch = [self._event(key, row) for key, row in rows]
            batch_size = sum(event.ByteSize() for event in batch)
            if self._unsent.size_bytes + batch_size > PART_BYTES:
                yield from self._flush_events()
            if batch_size > WHOLE_BYTES_MAX:
                *complete_parts, batch = split_messages(batch)
                for part in complete_parts:
                    yield self._reply(part, behind_ms=found.behind_ms, more=True)
            self._unsent.add(batch, batch_size, found.behind_ms)
            self._advance(source, position)
        self._advance(source, found.position)

    def _flush_events(self) -> list[pb.WatchReply]:
        """Return the reply with the unsent events, if there are any."""
        unsent, self._unsent = self._unsent, _Unsent()
        return [self._reply(unsent.events, behind_ms=unsent.behind_ms)] if unsent.events else []

    def _advance(self, source: Source, position: bytes) -> None:
        self._cursor.positions[source] = self._sources.for_cursor(source, position, self._clock())

    def _changes(
        self, source: Source, feed: bytes
    ) -> Iterator[tuple[bytes, list[tuple[bytes, FeedChange | Versions]]]]:
        """Yield changes that no other replica has sent: the rows that were written together, and the position after
        them.
        """
        for position, rows in self._decode(source, feed):
            if self._cursor.scanned is not None:
                self._changed_keys.update(key for key, _ in rows if key > self._cursor.scanned)
            yield position, rows

    def _decode(self, source: Source, feed: bytes) -> Iterator[tuple[bytes, list[tuple[bytes, FeedChange | Versions]]]]:
        if not self._encoder.is_causal:
            for position, changes in decode_changes(feed):
                yield position, [(change.key, change) for change in changes]
            return
        for position, records in decode_records(feed):
            known = [(key, self._encoder.versions(data)) for key, data in records]
            yield (
                position,
                [row for row in known if not source[1] or self._recent_writes.is_new(row[0], row[1].context)],
            )

    def _event(self, key: bytes, row: FeedChange | Versions) -> pb.Event:
        if isinstance(row, FeedChange):
            record = self._encoder.history_record(key, row)
            operation = pb.OperationId(client=row.client, sequence=row.sequence) if row.client else None
        else:
            record, operation = self._encoder.record(key, row), None
        kind = pb.Event.KIND_PUT if record.exists else pb.Event.KIND_DELETE
        if isinstance(row, FeedChange) and row.value is None and row.expires:
            kind, record.expires_ms = pb.Event.KIND_EXPIRE, row.expires
        if len(record.siblings) > 1:
            kind = pb.Event.KIND_CONFLICT
        return pb.Event(kind=kind, record=record, operation=operation)

    async def _next_snapshot_rows(self) -> list[pb.WatchReply]:
        """Return the next rows of the snapshot."""
        self._rows = self._rows or self._scan(self._cursor.scanned or b"").rows()
        rows = await anext(self._rows, None)
        if rows is None:
            self._rows = None
            self._changed_keys.clear()
            self._cursor = self._cursor._replace(scanned=None)
            return []
        replies = []
        records = (self._encoder.record(*row) for row in rows if row[0] not in self._changed_keys)
        for events in split_messages(pb.Event(kind=pb.Event.KIND_SNAPSHOT, record=record) for record in records):
            self._cursor = self._cursor._replace(scanned=events[-1].record.key)
            replies.append(self._reply(events))
        self._cursor = self._cursor._replace(scanned=rows[-1][0])
        return replies

    def _scan(self, scanned: bytes) -> Scan:
        """Scan the keys that the snapshot has not sent yet, at replicas that have applied all changes sent so far."""
        start, end = (
            self._key_or_prefix,
            self._key_or_prefix + b"\0" if self._is_key else range_after(self._key_or_prefix),
        )
        if scanned:
            start = max(start, scanned + b"\0")
        keyspace = self._encoder.keyspace
        after: dict[GroupId, bytes] = {}
        for (group, _), position in self._cursor.positions.items():
            seen = session_position(position, keyspace.settings.mode)
            after[group] = encode_context(seen) if seen else b""
        request = pb.ScanRequest(keyspace=keyspace.name, start=start, end=end)
        return Scan(self._encoder, request, self._access.page, after)
