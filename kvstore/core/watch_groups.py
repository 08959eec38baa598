"""The keyspace in which consumer groups keep their state (`client/aio/group_watch.py`)."""

from typing import Final

WATCH_GROUPS: Final = "watch-groups"
WATCH_GROUPS_BYTES: Final = 64 << 20
"""Its quota unless one is set: the right to watch in a group includes writing to it."""


def quota_of(keyspace: str, quota_bytes: int) -> int:
    """Return the quota of a keyspace with this setting; 0: none."""
    return quota_bytes or (WATCH_GROUPS_BYTES if keyspace == WATCH_GROUPS else 0)
