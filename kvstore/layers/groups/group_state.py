"""Finds, begins and deletes the stored state of consumer groups. `data_model/watch_groups.py` lists its keys."""

from collections.abc import Mapping
from typing import Any

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.arguments.options import TIMEOUT_DEFAULT_S
from kvstore.client.basics.deadlines import timeout
from kvstore.client.foundation.feeds import Feed, Keyspaces
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.renewal import complete_all
from kvstore.client.values.records import Record
from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import KeyspaceId
from kvstore.data_model.watch_groups import (
    SUBSCRIPTION_KEY,
    WATCH_GROUPS,
    PartitionLease,
    StartKey,
    StateKey,
    keyspace_prefix,
    members_in,
    parse_state_key,
)


def group_rows(
    base: Foundation[Any], group: str, keyspace_id: KeyspaceId, timeout_s: float = TIMEOUT_DEFAULT_S
) -> AsyncDataSpace[bytes]:
    """Return the space of a group's state under one id of its keyspace."""
    return base.of_keyspace(WATCH_GROUPS, timeout_s).below(StateKey(keyspace_id, group.encode()).encode()).keys


def check_group_name(group: str) -> None:
    if not group or "/" in group:
        raise InvalidRequest(f"a group name must be non-empty and without slashes, got {group!r}")


async def read_rows(rows: AsyncDataSpace[bytes]) -> dict[bytes, Record[bytes]]:
    return {record.key: record async for record in rows.scan_records()}


async def consumer_groups(base: Foundation[Any], deadline: float) -> list[str]:
    """Return the names of the groups that have stored positions in the keyspace of `base`, whether they run or not.

    Raises the errors of reads. It needs the right to read `watch-groups`.
    """
    keyspaces = Keyspaces(base)
    feed = await keyspaces.find_feed(base.keyspace, deadline)
    if WATCH_GROUPS not in keyspaces:
        return []

    left_s = base.seconds_until(deadline)
    stored = base.of_keyspace(WATCH_GROUPS, left_s).keys
    with timeout(left_s):
        keys = [key for each in feed.keyspace_ids async for key in stored.scan(keyspace_prefix(each), keys_only=True)]

    names = {state.group for key in keys if (state := parse_state_key(key))}
    return sorted(name.decode(errors="replace") for name in names)


async def store_group_starts(
    base: Foundation[Any], feed: Feed, groups: Mapping[str, bytes | None], timeout_s: float, *, is_restore: bool
) -> None:
    """Let groups that have no positions in a feed begin at its present ones. Raises KvError.

    `groups` has the stored subscription of each, if it is known.
    """
    if not groups:
        return
    await feed.hold(min(groups), base.clock() + timeout_s)

    starts = {}
    for partition_id, positions in (await feed.present_positions(timeout_s)).items():
        lease = PartitionLease("", list(positions.items()), timeline=feed.timeline, follows_restore=is_restore)
        starts[StartKey(partition_id).encode()] = msgspec.msgpack.encode(lease)

    for group, subscription in groups.items():
        if subscription is not None:
            await group_rows(base, group, feed.keyspace_ids[0], timeout_s).put(SUBSCRIPTION_KEY, subscription)
        rows = group_rows(base, group, feed.keyspace_ids[-1], timeout_s)
        await complete_all(rows.put(key, start) for key, start in starts.items())


async def delete_group(base: Foundation[Any], group: str, deadline: float) -> bool:
    """Delete a group of the keyspace of `base`. Return whether it existed. Raises InvalidRequest while it runs."""
    check_group_name(group)
    keyspaces = Keyspaces(base)
    await keyspaces.refresh(deadline, latest=True)
    feed = await keyspaces.find_feed(base.keyspace, deadline)
    if WATCH_GROUPS not in keyspaces:
        return False

    left_s = deadline - base.clock()
    spaces = [group_rows(base, group, each, left_s) for each in feed.keyspace_ids]
    found = [(rows, key) for rows in spaces for key in await read_rows(rows)]
    if members_in(key for _, key in found):
        raise InvalidRequest(
            f"the group {group} has running consumers, so it was not deleted: stop them first (a killed one counts "
            "for ten more seconds)"
        )
    await complete_all(rows.delete(key) for rows, key in found)
    return bool(found)
