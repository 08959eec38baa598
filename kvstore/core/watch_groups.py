"""The keyspace in which consumer groups keep their state (`client/aio/group_watch.py`)."""

from typing import Final

WATCH_GROUPS: Final = "watch-groups"
