"""Lists the consumer groups of a cluster, and measures how close each is to losing events.

Groups store only positions (`group_leases.py`). So for each partition this peeks into the feed twice: the first watched
change after the group's position gives its *lag*, and the first change of all gives the *reach* of the feed. The feed
loses its oldest changes first, so the lag grows to the reach before the group loses anything. Both are times at which
the log got a change, because its values can be much older. The feed grows while a group lags, so the lag is
compared with the reach that it is going to have.
"""

from asyncio import gather
from collections import defaultdict
from math import inf
from typing import Final, NamedTuple

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.view import KeyspaceView
from kvstore.client.arguments.options import Options
from kvstore.client.basics.deadlines import clocks
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.connection_pool import fetch_ring
from kvstore.client.rpc.long_polls import LongPolls
from kvstore.client.rpc.read_requests import FeedPage
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.values import codecs
from kvstore.client.values.results import ConsumerGroup
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import DeadlineExceeded, FeedCompacted, KvError
from kvstore.core.feed_retention import FEED_BYTES_DEFAULT
from kvstore.core.format_levels import FEED_HOLDS
from kvstore.core.ids import PartitionId
from kvstore.data_model.change_feed import FEED_START, Positions, Source
from kvstore.data_model.watch_groups import WATCH_GROUPS, GroupRows, parse_state_key

PAGES_MAX: Final = 8
"""If so many pages have no watched change, the lag is that of the position that they have reached."""


class Backlog(NamedTuple):
    """The figures of a `ConsumerGroup` in one partition."""

    lag_s: float = 0.0
    reach_s: float = 0.0
    lag_ratio: float = 0.0
    has_gap: bool = False

    @property
    def risk(self) -> tuple[bool, float, float, float]:
        """Orders backlogs by how close they are to a loss. Without a lag, the shortest feed with writes is closest."""
        return self.has_gap, round(self.lag_ratio, 2), self.lag_s, -(self.reach_s or inf)


async def list_groups(runtime: ClientRuntime, deadline: float) -> list[ConsumerGroup]:
    """Return all groups. One that cannot be measured has the reason as its `error`. Raises the errors of reads."""
    await runtime.ready(deadline)
    await fetch_ring(runtime, deadline)
    if WATCH_GROUPS not in runtime.cluster_map.names:
        return []

    groups = []
    silent: set[str] = set()
    for (keyspace, name), rows in sorted((await _read_states(runtime)).items()):
        members = rows.members
        try:
            if runtime.clock() > deadline:
                raise DeadlineExceeded("the group was not measured in time: use a longer timeout")
            route = runtime.cluster_map.route(keyspace)
            watched = rows.subscription.key_or_prefix
            is_key = rows.subscription.is_key
            partition_ids = [route.partition_id_of(watched)] if is_key else route.partition_ids_under(watched)
            backlogs = await gather(*(_backlog(runtime, route, each, rows, silent) for each in partition_ids))
        except (KvError, msgspec.DecodeError) as error:
            groups.append(ConsumerGroup(keyspace, name, tuple(members), error=str(error)))
        else:
            worst = max(backlogs, key=lambda each: each.risk)
            groups.append(ConsumerGroup(keyspace, name, tuple(members), *worst))
    return groups


async def _read_states(runtime: ClientRuntime) -> dict[tuple[str, str], GroupRows]:
    """Return the rows of all groups, by the names of their keyspace and their own."""
    stored = AsyncDataSpace(KeyspaceView(runtime, WATCH_GROUPS, b"", codecs.raw, Options()))
    records = [(key, record) async for record in stored.scan_records() if (key := parse_state_key(record.key))]

    # A split gives a keyspace a new id. Only its route has the former ones, and thousands of routes are expensive.
    cluster_map = runtime.cluster_map
    keyspaces = {cluster_map.id_of(name): name for name in cluster_map.names}
    if any(key.keyspace not in keyspaces for key, _ in records):
        keyspaces |= {each.id: name for name in cluster_map.names for each in cluster_map.route(name).ancestors}

    states: defaultdict[tuple[str, str], GroupRows] = defaultdict(GroupRows)
    for key, record in records:
        if key.keyspace in keyspaces:
            _, _, row = record.key.split(b"/", 2)
            states[keyspaces[key.keyspace], key.group.decode(errors="replace")][row] = record.value or b""
    return states


async def _backlog(
    runtime: ClientRuntime, route: Route, partition_id: PartitionId, rows: GroupRows, silent: set[str]
) -> Backlog:
    lease = rows.lease_of([*route.former_partition_ids(partition_id), partition_id])
    if lease is None:
        return Backlog()
    keys = rows.subscription

    lags = {}
    if lease.timeline in (0, route.timeline) and not lease.follows_restore:  # a recovery ends all positions
        polls = LongPolls(runtime, route, [partition_id], keys.key_or_prefix, is_key=keys.is_key, outage_s=0)
        positions = polls.positions_to_request({(partition_id, node): at for node, at in lease.positions})
        lags = _ages_of(await _first_changes(polls, positions, silent))
    polls = LongPolls(runtime, route, [partition_id], b"", is_key=False, outage_s=0)
    oldest = await _first_changes(polls, dict.fromkeys(polls.sources, FEED_START), silent)

    # In leaderless mode each replica has a feed, and any of them can deliver the changes.
    reach_s = max([0.0, *_ages_of(oldest).values(), *lags.values()])
    if not lags:
        return Backlog(reach_s, reach_s, 1.0, has_gap=True)
    lag_s = min(lags.values())
    kept_bytes = max((each.kept_bytes for each in oldest.values()), default=0)
    retention_s = inf if FEED_HOLDS.is_at(runtime.cluster_map.level) else route.info.feed_retention_ms / 1_000

    # The feed is cut at its retention, unless it gets too large before at the present rate.
    full_at_s = reach_s * (route.info.feed_bytes_max or FEED_BYTES_DEFAULT) / max(1, kept_bytes)
    final_reach_s = max(reach_s, min(retention_s, full_at_s))
    return Backlog(lag_s, reach_s, lag_s / final_reach_s if lag_s else 0.0)


async def _first_changes(polls: LongPolls, positions: Positions, silent: set[str]) -> dict[Source, FeedPage]:
    """Return the page with the first change after each position. Sources that have lost it are left out.

    `silent` collects the leaderless replicas that have not answered, so that only the first group waits for them.
    """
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
