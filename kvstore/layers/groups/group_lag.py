"""Lists the consumer groups of a cluster, and measures how close each is to losing events."""

from asyncio import gather
from collections import defaultdict
from math import inf
from typing import Any

import msgspec

from kvstore.client.foundation.feeds import Backlog, Feed, Keyspaces, WatchedKeys
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.values.results import ConsumerGroup
from kvstore.core.errors import DeadlineExceeded, KvError
from kvstore.core.ids import PartitionId
from kvstore.data_model.watch_groups import WATCH_GROUPS, GroupRows, parse_state_key


async def list_groups(base: Foundation[Any], deadline: float) -> list[ConsumerGroup]:
    """Return all groups. One that cannot be measured has the reason as its `error`. Raises the errors of reads."""
    keyspaces = Keyspaces(base)
    await keyspaces.refresh(deadline)
    if WATCH_GROUPS not in keyspaces:
        return []

    groups = []
    silent: set[str] = set()
    for (keyspace, name), rows in sorted((await _read_states(base)).items()):
        members = rows.members
        try:
            if base.clock() > deadline:
                raise DeadlineExceeded("the group was not measured in time: use a longer timeout")
            feed = keyspaces.known_feed(keyspace)
            keys = WatchedKeys(rows.subscription.key_or_prefix, rows.subscription.is_key)
            backlogs = await gather(*(_backlog(feed, each, keys, rows, silent) for each in feed.partitions_of(keys)))
        except (KvError, msgspec.DecodeError) as error:
            groups.append(ConsumerGroup(keyspace, name, tuple(members), error=str(error)))
        else:
            worst = max(backlogs, key=_risk)
            groups.append(ConsumerGroup(keyspace, name, tuple(members), *worst))
    return groups


async def _read_states(base: Foundation[Any]) -> dict[tuple[str, str], GroupRows]:
    """Return the rows of all groups, by the names of their keyspace and their own."""
    stored = base.of_keyspace(WATCH_GROUPS).keys
    records = [(key, record) async for record in stored.scan_records() if (key := parse_state_key(record.key))]
    names = Keyspaces(base).names_by_id({key.keyspace for key, _ in records})

    states: defaultdict[tuple[str, str], GroupRows] = defaultdict(GroupRows)
    for key, record in records:
        if key.keyspace in names:
            states[names[key.keyspace], key.group.decode(errors="replace")].add(record.key, record.value or b"")
    return states


async def _backlog(
    feed: Feed, partition_id: PartitionId, keys: WatchedKeys, rows: GroupRows, silent: set[str]
) -> Backlog:
    lease = rows.lease_of(feed.lineage(partition_id))
    if lease is None:
        return Backlog()
    is_valid = lease.timeline in (0, feed.timeline) and not lease.follows_restore  # a recovery ends all positions
    return await feed.backlog(partition_id, keys, dict(lease.positions) if is_valid else None, silent)


def _risk(backlog: Backlog) -> tuple[bool, float, float, float]:
    """Order backlogs by how close they are to a loss. Without a lag, the shortest feed with writes is closest."""
    return backlog.has_gap, round(backlog.lag_ratio, 2), backlog.lag_s, -(backlog.reach_s or inf)
