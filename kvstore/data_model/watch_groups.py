"""The keyspace in which consumer groups keep their state (`client/aio/group_leases.py`)."""

import re
from typing import Final, NamedTuple

from kvstore.core.ids import KeyspaceId

WATCH_GROUPS: Final = "watch-groups"
WATCH_GROUPS_BYTES: Final = 64 << 20
"""Its quota unless one is set: the right to watch in a group includes writing to it."""
_STATE_KEY: Final = re.compile(rb"(\d{1,10})/([^/]+)/")


class StateKey(NamedTuple):
    """What a key of this keyspace belongs to: the id of the watched keyspace, and the name of a group."""

    keyspace: KeyspaceId
    group: bytes


def parse_state_key(key: bytes) -> StateKey | None:
    """Return None if the key belongs to no group."""
    parts = _STATE_KEY.match(key)
    return None if parts is None else StateKey(KeyspaceId(int(parts[1])), parts[2])


def quota_of(keyspace: str, quota_bytes: int) -> int:
    """Return the quota of a keyspace with this setting; 0: none."""
    return quota_bytes or (WATCH_GROUPS_BYTES if keyspace == WATCH_GROUPS else 0)
