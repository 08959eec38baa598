"""The call Watch: the events of the client's watch, gathered into replies.

A Python program goes on at another node by itself. A caller of gRPC has only this node, so its watch ends with an error
when the node is cut off.
"""

from collections.abc import AsyncGenerator, Iterable, Iterator
from math import ceil, inf
from time import monotonic
from typing import Final

from kvstore.access.rights import Right
from kvstore.client.aio.view import view_of
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.rpc.long_polls import LongPolls
from kvstore.client.rpc.read_requests import FeedPage
from kvstore.client.values.results import Event, EventKind, record_of_event
from kvstore.core.errors import NotConnected, QuorumUnreachable
from kvstore.core.ids import PartitionId
from kvstore.data_model.change_feed import Cursor, Source
from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.records import PART_BYTES, encode_record, split_messages
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import kv_pb2 as pb

OUTAGE_S: Final = 10.0
"""Seconds for which a partition, or a majority of its replicas, may be unreachable before the watch ends."""
CHECK_INTERVAL_S: Final = 1.0
WHOLE_BYTES_MAX: Final = 3 << 20
"""Changes that were written together are sent in one reply up to this size. The rest of 4 MiB is for the cursor."""
_KINDS: Final = {
    EventKind.PUT: pb.Event.KIND_PUT,
    EventKind.DELETE: pb.Event.KIND_DELETE,
    EventKind.CONFLICT: pb.Event.KIND_CONFLICT,
    EventKind.SNAPSHOT: pb.Event.KIND_SNAPSHOT,
    EventKind.EXPIRE: pb.Event.KIND_EXPIRE,
}
_ADVICE: Final = "continue from the last cursor, at another node if possible"


async def watch(call: Call, request: pb.WatchRequest) -> AsyncGenerator[pb.WatchReply]:
    versions = call.versions_of(request.keyspace)
    contact = _Contact(call.runtime)
    progress_s = request.progress_ms / 1_000 or inf

    async with _MeasuredWatch(call, request) as changes:
        yield pb.WatchReply(cursor=changes.cursor)
        replied_at = monotonic()
        was_in_snapshot = Cursor.parse(changes.cursor).scanned is not None

        while await changes.wait_for_event():
            events = list(iter(changes.pop_event, None))
            for reply in _replies(events, changes.behind_ms):
                # The right may have been revoked since the watch began.
                call.caller.require(Right.READ, versions.keyspace.name, request.key or request.prefix)
                yield reply
                replied_at = monotonic()

            if was_in_snapshot and not events[-1].during_snapshot:
                yield pb.WatchReply(cursor=changes.cursor, ends_snapshot=True)
            was_in_snapshot = events[-1].during_snapshot

            wants_progress = events[-1].kind == EventKind.PROGRESS and monotonic() - replied_at >= progress_s
            if wants_progress or contact.is_check_due:
                is_complete = contact.check(changes.partition_ids, changes.unavailable_s())
                if wants_progress and is_complete:
                    yield pb.WatchReply(cursor=changes.cursor)
                    replied_at = monotonic()


class _MeasuredWatch(AsyncWatch[bytes]):
    """A watch that shows any lag and outage, and that has an event at least once in `CHECK_INTERVAL_S`."""

    def __init__(self, call: Call, request: pb.WatchRequest) -> None:
        progress_s = request.progress_ms / 1_000 or CHECK_INTERVAL_S
        super().__init__(
            view_of(call.keyspace(request.keyspace).with_options(timeout=call.client_timeout_s)),
            request.key if request.HasField("key") else None,
            request.prefix,
            since=request.since,
            snapshot=request.snapshot,
            progress=progress_s / ceil(progress_s / CHECK_INTERVAL_S) + 0.001,  # timers are rounded to milliseconds
            outage=None,
            expirations=request.expirations,
        )
        self.behind_ms = 0

    def _events_of(self, polls: LongPolls, cursor: Cursor, source: Source, page: FeedPage) -> list[Event[bytes]]:
        self.behind_ms = round(page.behind_s * 1_000)
        return super()._events_of(polls, cursor, source, page)

    @property
    def partition_ids(self) -> list[PartitionId]:
        """The watched partitions. A split replaces them."""
        return self._watched_partitions(self._route_found)

    def unavailable_s(self) -> float:
        assert self._polls is not None, "it has begun"
        return self._polls.unavailable_s()


class _Contact:
    """Whether this node can know all changes of the watched partitions."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._node = runtime.node
        self._checked_at = self._connected_at = monotonic()

    @property
    def is_check_due(self) -> bool:
        return monotonic() - self._checked_at >= CHECK_INTERVAL_S

    def check(self, partition_ids: list[PartitionId], unavailable_s: float) -> bool:
        """Return whether the node gets all changes now. Raises QuorumUnreachable or NotConnected after `OUTAGE_S`."""
        self._checked_at = monotonic()
        if not all(map(self._has_majority, partition_ids)):
            if self._checked_at - self._connected_at > OUTAGE_S:
                raise QuorumUnreachable(
                    f"this node has had no contact with a majority of the replicas for {OUTAGE_S:g} s and may miss "
                    f"writes: {_ADVICE}"
                )
            return False
        self._connected_at = self._checked_at
        if unavailable_s > OUTAGE_S:
            raise NotConnected(f"a partition has not answered for {OUTAGE_S:g} s: {_ADVICE}")
        return not unavailable_s

    def _has_majority(self, partition_id: PartitionId) -> bool:
        ring = self._node.ring
        place = None if ring is None else ring.place_of(partition_id)
        return place is None or self._node.liveness.reaches_majority(place.partition.replicas)


def _replies(events: list[Event[bytes]], behind_ms: int) -> Iterator[pb.WatchReply]:
    """Gather events into replies. Changes that were written together stay together, unless they are too large."""
    last = events[0]
    if last.kind == EventKind.COMPACTED:
        yield pb.WatchReply(cursor=last.cursor, begins_again=True)

    unsent: list[pb.Event] = []
    unsent_bytes = 0
    for write in _by_write(event for event in events if event.kind in _KINDS):
        encoded = [_encode_event(event) for event in write]
        size = sum(each.ByteSize() for each in encoded)
        if unsent and unsent_bytes + size > PART_BYTES:
            yield pb.WatchReply(events=unsent, cursor=last.cursor, behind_ms=behind_ms)
            unsent = []
            unsent_bytes = 0

        if size > WHOLE_BYTES_MAX:
            *parts, encoded = split_messages(encoded)
            for part in parts:
                yield pb.WatchReply(events=part, cursor=write[0].cursor, behind_ms=behind_ms, more=True)

        unsent += encoded
        unsent_bytes += size
        last = write[-1]

    if unsent:
        yield pb.WatchReply(events=unsent, cursor=last.cursor, behind_ms=behind_ms)


def _by_write(events: Iterable[Event[bytes]]) -> Iterator[list[Event[bytes]]]:
    write = []
    for event in events:
        write.append(event)
        if not event.more:
            yield write
            write = []


def _encode_event(event: Event[bytes]) -> pb.Event:
    record = record_of_event(event)
    encoded = pb.Event(kind=_KINDS[event.kind], record=encode_record(record))
    if event.operation is not None:
        encoded.operation.client = event.operation.client
        encoded.operation.sequence = event.operation.sequence
    return encoded
