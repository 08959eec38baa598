"""The change feeds of keyspaces, for layers that store positions in them. `partition_watch.py` reads the changes.

Each partition has a feed. In leaderless mode each of its replicas has one, so a partition has a position for each node.
In the other modes it has one position, under the empty name. A split gives a keyspace a new id and new partitions,
which accept the positions of their parents.
"""

from collections.abc import Collection
from typing import Any, Final, NamedTuple

from kvstore.client.aio.view import view_of
from kvstore.client.basics.deadlines import clocks
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.admin_calls import call_admin, fetch_ring, find_route
from kvstore.client.rpc.long_polls import LongPolls
from kvstore.client.rpc.read_requests import FeedPage
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import FeedCompacted
from kvstore.core.feed_retention import FEED_BYTES_DEFAULT
from kvstore.core.ids import KeyspaceId, PartitionId
from kvstore.data_model.change_feed import FEED_START, Positions, Source, by_partition
from kvstore.v1 import admin_pb2

PAGES_MAX: Final = 8
"""If so many pages have no watched change, the lag is that of the position that they have reached."""

type NodePositions = dict[str, bytes]
"""The positions of one partition."""


class WatchedKeys(NamedTuple):
    """One stored key, or all with a prefix."""

    key_or_prefix: bytes
    is_key: bool


class Backlog(NamedTuple):
    """How close a reader is to losing changes of one partition. `ConsumerGroup` describes the fields."""

    lag_s: float = 0.0
    reach_s: float = 0.0
    lag_ratio: float = 0.0
    has_gap: bool = False


class Feed:
    """The feeds of the partitions that a keyspace has until its next split."""

    def __init__(self, runtime: ClientRuntime, route: Route) -> None:
        self._runtime = runtime
        self._route = route
        self.keyspace_ids = [*(ancestor.id for ancestor in route.ancestors), KeyspaceId(route.info.id)]
        """The ids that the keyspace has had, the present one last."""
        self.timeline: int = route.timeline
        """The id of the cluster's history. A recovery changes it, and so ends all positions."""

    @property
    def was_split(self) -> bool:
        return self._route.successor is not None

    def partitions_of(self, keys: WatchedKeys) -> list[PartitionId]:
        if keys.is_key:
            return [self._route.partition_id_of(keys.key_or_prefix)]
        return self._route.partition_ids_under(keys.key_or_prefix)

    def lineage(self, partition_id: PartitionId) -> list[PartitionId]:
        """Return the partition that had the keys of this one under each of `keyspace_ids`."""
        return [*self._route.former_partition_ids(partition_id), partition_id]

    async def hold(self, reader: str, deadline: float) -> None:
        """Have all changes kept until the nodes have found the reader's positions (`node/feeds/group_holds.py`)."""
        request = admin_pb2.HoldFeedRequest(keyspace_id=self._route.info.id, consumer_group=reader)
        await call_admin(self._runtime, request, deadline, repeatable=True)

    async def present_positions(self, timeout_s: float) -> dict[PartitionId, NodePositions]:
        """Return the positions of all partitions. Raises KvError."""
        polls = LongPolls(self._runtime, self._route, self._route.partition_ids, b"", is_key=False, outage_s=timeout_s)
        found = by_partition(await polls.current_positions())
        return {partition_id: by_node(positions) for partition_id, positions in found.items()}

    async def backlog(
        self, partition_id: PartitionId, keys: WatchedKeys, positions: NodePositions | None, silent: set[str]
    ) -> Backlog:
        """Measure how far a reader is behind. `positions` is None if its own are no longer valid. Raises KvError.

        This peeks into the feed twice: the first watched change after the positions gives the *lag*, and the first
        change of all gives the *reach* of the feed. The feed loses its oldest changes first, so the lag grows to the
        reach before the reader loses anything. Both are times at which the log got a change, because its values can be
        much older.

        `silent` collects the leaderless replicas that have not answered, so that only the first call waits for them.
        """
        lags = {}
        if positions is not None:
            polls = self._polls_to_peek(partition_id, keys)
            requested = polls.positions_to_request(by_source(partition_id, positions))
            lags = _ages_of(await _first_changes(polls, requested, silent))
        polls = self._polls_to_peek(partition_id, WatchedKeys(b"", is_key=False))
        oldest = await _first_changes(polls, dict.fromkeys(polls.sources, FEED_START), silent)

        # In leaderless mode each replica has a feed, and any of them can deliver the changes.
        reach_s = max([0.0, *_ages_of(oldest).values(), *lags.values()])
        if not lags:
            return Backlog(reach_s, reach_s, 1.0, has_gap=True)
        lag_s = min(lags.values())

        # A held feed grows while its reader lags. So the lag is compared with its reach when it is full.
        kept_bytes = max((each.kept_bytes for each in oldest.values()), default=0)
        full_at_s = reach_s * (self._route.info.feed_bytes_max or FEED_BYTES_DEFAULT) / max(1, kept_bytes)
        return Backlog(lag_s, reach_s, lag_s / max(reach_s, full_at_s) if lag_s else 0.0)

    def _polls_to_peek(self, partition_id: PartitionId, keys: WatchedKeys) -> LongPolls:
        return LongPolls(self._runtime, self._route, [partition_id], keys.key_or_prefix, is_key=keys.is_key, outage_s=0)


class Keyspaces:
    """The keyspaces of the cluster, as far as the client knows them, and their feeds."""

    def __init__(self, base: Foundation[Any]) -> None:
        self._runtime = view_of(base).runtime

    def __contains__(self, name: str) -> bool:
        return name in self._runtime.cluster_map.names

    async def refresh(self, deadline: float, *, latest: bool = False) -> None:
        """Ask a node for the keyspaces. Without `latest`, its answer may lack recent changes."""
        await self._runtime.ready(deadline)
        await fetch_ring(self._runtime, deadline, latest=latest)

    async def create_if_absent(self, name: str, deadline: float) -> None:
        """Create a keyspace for the state of a layer, with a leader and one partition."""
        if name not in self:
            request = admin_pb2.CreateKeyspaceRequest(name=name, mode="leader", partitions=1, if_absent=True)
            self._runtime.cluster_map.add_keyspace(await call_admin(self._runtime, request, deadline, repeatable=True))

    def names_by_id(self, wanted: Collection[int]) -> dict[int, str]:
        """Return the names of the keyspaces that have one of these ids, or had it before a split."""
        cluster_map = self._runtime.cluster_map
        names = {cluster_map.id_of(name): name for name in cluster_map.names}

        # Only the route of a keyspace has its former ids, and thousands of routes are expensive.
        if any(number not in names for number in wanted):
            names |= {each.id: name for name in cluster_map.names for each in cluster_map.route(name).ancestors}
        return {number: names[number] for number in wanted if number in names}

    def known_feed(self, name: str) -> Feed:
        """Raises UnknownKeyspace without asking a node."""
        return Feed(self._runtime, self._runtime.cluster_map.route(name))

    async def find_feed(self, name: str, deadline: float) -> Feed:
        """Raises UnknownKeyspace only if the cluster does not know the name either."""
        return Feed(self._runtime, await find_route(self._runtime, name, deadline))


def by_node(positions: Positions) -> NodePositions:
    return {node: position for (_, node), position in positions.items()}


def by_source(partition_id: PartitionId, positions: NodePositions) -> Positions:
    return {(partition_id, node): position for node, position in positions.items()}


async def _first_changes(polls: LongPolls, positions: Positions, silent: set[str]) -> dict[Source, FeedPage]:
    """Return the page with the first change after each position. Sources that have lost it are left out."""
    positions = {source: at for source, at in positions.items() if source[1] not in silent} or positions
    pages: dict[Source, FeedPage] = {}
    failure = None
    for _ in range(PAGES_MAX):
        responses = await polls.fetch(positions, peek=True)
        silent.update(node for _, node in positions.keys() - responses.keys())
        positions = {}
        for source, response in responses.items():
            if isinstance(response, FeedPage):
                pages[source] = response
                if response.behind_s and not response.feed:
                    positions[source] = response.position
            elif not isinstance(response, FeedCompacted):
                failure = response
    if failure is not None and not pages:
        raise failure
    return pages


def _ages_of(pages: dict[Source, FeedPage]) -> dict[Source, float]:
    return {source: _age_s(page) for source, page in pages.items()}


def _age_s(page: FeedPage) -> float:
    """Return the age of the first change of a page, or else of its end; 0 at the end of the feed."""
    if not (page.feed or page.behind_s):
        return 0.0

    last_write_s = wall_of(Timestamp(page.timestamp)) / 1_000
    logged_s = last_write_s - page.behind_s
    return max(clocks.get().wall(), last_write_s) - logged_s
