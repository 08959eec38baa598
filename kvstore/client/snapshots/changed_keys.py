"""ChangedKeys: reads the change feeds of a keyspace in leader mode, up to given positions, for the keys that changed.

A watch cannot do that: it learns of a later position only with a change of its keys, or when a long poll ends.
"""

from asyncio import gather
from itertools import islice
from typing import Any, Final, cast

from kvstore.client.aio.view import KeyspaceView
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.read_requests import FeedCall, FeedPage
from kvstore.client.rpc.scan import on_latest_route
from kvstore.client.snapshots.partitions import LogPositions, position_in, present_positions
from kvstore.clocks.encoding import decode_context
from kvstore.clocks.session_token import LOG
from kvstore.core.errors import FeedCompacted
from kvstore.core.ids import PartitionId
from kvstore.data_model.change_feed import FeedChange
from kvstore.v1 import kv_pb2 as pb

PAGES_AT_ONCE: Final = 32
"""Limits the memory, because the pages have values."""


class ChangedKeys:
    """The changes of the keys with a prefix, from `begin` on. It follows splits."""

    def __init__(self, view: KeyspaceView[Any], prefix: bytes) -> None:
        self._view = view
        self._own_prefix = prefix
        self._prefix = view.prefix + prefix
        self._timeline = 0
        self._positions: LogPositions = {}

    async def begin(self) -> None:
        self._timeline = (await self._view.route(self._view.deadline(None))).timeline
        self._positions = await self.ends()

    async def ends(self) -> LogPositions:
        """Return where the feeds end.

        This asks no feed, because its first reader waits for a log entry, for which a full disk may have no room.
        """
        return await present_positions(self._view, self._own_prefix)

    async def read_towards(self, ends: LogPositions) -> list[tuple[bytes, int]] | None:
        """Return the stored key and the size of the value for the next changes; None once it has reached the ends.

        Raises FeedCompacted at a gap.
        """

        async def fetch_next(route: Route) -> dict[PartitionId, FeedPage]:
            if route.timeline != self._timeline:
                raise FeedCompacted("the cluster was recovered")

            partition_ids = route.partition_ids_under(self._prefix)
            self._positions = {each: position_in(route, self._positions, each) for each in partition_ids}
            behind = (
                (partition_id, position)
                for partition_id, position in self._positions.items()
                if _whole_entries(position) < _whole_entries(position_in(route, ends, partition_id))
            )
            return await self._fetch(route, dict(islice(behind, PAGES_AT_ONCE)))

        if not (pages := await on_latest_route(self._view.route, lambda: self._view.deadline(None), fetch_next)):
            return None

        self._positions |= {partition_id: page.position for partition_id, page in pages.items()}
        changes = (cast(FeedChange, row) for page in pages.values() for _, rows in page.feed for _, row in rows)
        return [(change.key, len(change.value or b"")) for change in changes]

    async def _fetch(self, route: Route, positions: LogPositions) -> dict[PartitionId, FeedPage]:
        """Request the changes after each position, without waiting for any."""
        runtime = self._view.runtime
        deadline = self._view.deadline(None)
        calls = [
            FeedCall(route, partition_id, deadline, pb.Feed(after=position, prefix=self._prefix))
            for partition_id, position in positions.items()
        ]
        answers = [call.create_future(runtime.loop) for call in calls]
        for call in calls:
            runtime.dispatcher.enqueue(call)
        return dict(zip(positions, await gather(*answers), strict=True))


def _whole_entries(position: bytes) -> int:
    return decode_context(position).get(LOG, 0)
