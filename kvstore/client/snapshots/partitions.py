"""Reads the partitions of a keyspace as of one instant, from any replica: `plan_read`, and then `read_chunks`.

1. Each leader returns a timestamp that is not before any write it has acknowledged. The largest one is the instant.
2. Each leader serves a snapshot read of the range at the instant. It first waits until all writes up to the instant are
   applied and no further one can come (`group/closed_timestamps.py`). The receipt has its position in the log.
3. Pages are follower reads as of the instant. A replica serves them once it has applied the log up to that position,
   and otherwise forwards them to the leader.
"""

from asyncio import gather
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.arguments.options import Options
from kvstore.client.foundation.visible_records import with_expiries_of_parts
from kvstore.client.routes.request_modes import ReadMode
from kvstore.client.routes.routing import Route
from kvstore.client.routes.session_state import SessionTracker
from kvstore.client.rpc.read_requests import PageRow, ScanPageCall
from kvstore.client.rpc.scan import Range, ScanCursor, on_latest_route
from kvstore.client.sync.space import Space
from kvstore.client.values.records import Record
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.clocks.versions import Version
from kvstore.core.errors import HistoryGone, InvalidRequest, UnknownKeyspace
from kvstore.core.ids import PartitionId
from kvstore.v1 import kv_pb2 as pb

LogPositions = dict[PartitionId, bytes]


@dataclass(frozen=True, slots=True)
class ReadPlan:
    """What to read, and as of when. It is valid for all clients of the cluster."""

    range: Range
    positions: LogPositions
    """The partitions, each with the position from which on a replica has the snapshot."""
    instant: Version | None


class _PlanCursor(ScanCursor):
    may_begin_merged = False
    shows_locks = False

    def __init__(self, view: KeyspaceView[Any], plan: ReadPlan, options: Options) -> None:
        super().__init__(view.runtime, view.route, plan.range, options, lambda: view.deadline(None))
        self._plan = plan

    def _partition_ids(self) -> list[PartitionId]:
        """Return the partitions of the plan, or those that have their keys after a split."""
        route = self.route
        planned = self._plan.positions.keys()
        partition_ids = [
            partition_id
            for partition_id in route.partition_ids
            if not planned.isdisjoint([partition_id, *route.former_partition_ids(partition_id)])
        ]
        if not partition_ids:
            raise _replaced_error(route)
        return partition_ids

    def _page(self, partition_id: PartitionId, start: bytes) -> pb.Page:
        page = super()._page(partition_id, start)
        if self._plan.instant is not None:
            page.level = pb.READ_LEVEL_FOLLOWER
            page.after = position_in(self.route, self._plan.positions, partition_id)
        return page


def position_in(route: Route, positions: LogPositions, partition_id: PartitionId) -> bytes:
    """Return the position of a partition. The child of a split continues that of its parent."""
    for each in [*route.former_partition_ids(partition_id), partition_id]:
        if each in positions:
            return positions[each]
    raise _replaced_error(route)


def _replaced_error(route: Route) -> UnknownKeyspace:
    return UnknownKeyspace(f"keyspace {route.info.name!r} was dropped and created again: read it anew")


async def _probe(view: KeyspaceView[Any], route: Route, what: Range, as_of: int | None) -> LogPositions:
    """Read one key of the range at each leader, and return their positions.

    `as_of` is the timestamp of a snapshot, 0 for a new snapshot, and None for a plain read.
    """
    level = pb.READ_LEVEL_LINEARIZABLE if as_of is None else pb.READ_LEVEL_SNAPSHOT
    page = pb.Page(start=what.start, end=what.end, limit=1, keys_only=True, level=level, as_of=as_of)
    tracker = SessionTracker()
    partition_ids = route.partition_ids_in(what.start, what.end)
    mode = ReadMode(session=tracker)
    calls = [ScanPageCall(route, partition_id, view.deadline(None), page, mode) for partition_id in partition_ids]
    answers = [call.create_future(view.runtime.loop) for call in calls]
    for call in calls:
        view.runtime.dispatcher.enqueue(call)
    await gather(*answers)
    return {
        partition_id: encode_context(tracker.state.positions.get(partition_id, {})) for partition_id in partition_ids
    }


async def present_positions(view: KeyspaceView[Any], prefix: bytes) -> LogPositions:
    """Return positions after all writes to a prefix that a read may have seen, and the rest of their transactions."""
    what = view.range_of(prefix, "", "", None, False)
    return await on_latest_route(view.route, lambda: view.deadline(None), lambda route: _probe(view, route, what, None))


async def plan_read(view: KeyspaceView[Any], prefix: str | bytes, snapshot: bool | None) -> ReadPlan:
    """Fix the partitions and the instant: that of the view, else the present. `snapshot` is as in `to_arrow`."""
    return await on_latest_route(
        view.route, lambda: view.deadline(None), lambda route: _plan_read(view, route, prefix, snapshot)
    )


async def _plan_read(view: KeyspaceView[Any], route: Route, prefix: str | bytes, snapshot: bool | None) -> ReadPlan:
    what = view.range_of(prefix, "", "", None, False)
    options = view.options
    if snapshot is False and options.snapshot is not None:
        raise InvalidRequest("as_of and snapshot=False cannot be combined: leave one of them out")
    as_of = options.read_mode(route.info, route.timeline).as_of
    if snapshot:
        options.reject_snapshot(route.info)

    if snapshot is False or route.is_causal:
        return ReadPlan(what, dict.fromkeys(route.partition_ids_in(what.start, what.end), b""), None)

    with _explained():
        if not as_of:
            await _probe(view, route, what, 0)
            as_of = view.runtime.latest_timestamp  # the receipts of the probe have raised it
        positions = await _probe(view, route, what, as_of)
    return ReadPlan(what, positions, Version(route.timeline, route.partition_ids[0], Timestamp(as_of)))


def read_chunks(space: Space[Any], plan: ReadPlan) -> Iterator[tuple[ScanCursor, list[PageRow]]]:
    """Yield the rows in the order of their keys. The next pages of all partitions are fetched meanwhile."""
    view = view_of(space)
    cursor = _PlanCursor(view, plan, view.options.changed(as_of=plan.instant))
    try:
        with _explained():
            while rows := space._thread.run(cursor.chunk()):
                yield cursor, rows
    finally:
        space._thread.post(cursor.close)


def read_records(space: Space[bytes], prefix: bytes, snapshot: bool | None) -> Iterator[Record[bytes]]:
    """Yield the records with a prefix, with all their siblings."""
    view = view_of(space)
    plan = space._thread.run(plan_read(view, prefix, snapshot))
    for cursor, rows in read_chunks(space, plan):
        yield from (with_expiries_of_parts(view.record(cursor.route, key, row), row) for key, row in rows)


@contextmanager
def _explained() -> Iterator[None]:
    """Add to a HistoryGone how to read without a snapshot."""
    try:
        yield
    except HistoryGone as error:
        other_way = (
            "with snapshot=False, or --consistency follower on the command line, partitions are read as they are"
        )
        raise HistoryGone(f"{error}; {other_way}", **error.facts) from None
