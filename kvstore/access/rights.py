"""Grants, and the keys that they allow.

`admin` includes `read` and `write`. `write` does not include `read`.
"""

from bisect import bisect_right
from collections.abc import Iterable
from enum import StrEnum
from operator import itemgetter
from typing import Final

import msgspec

from kvstore.core.ranges import range_after
from kvstore.core.staged_names import final_name, is_hidden, is_staged, owner_name
from kvstore.core.text_format import quoted

CLUSTER: Final = ""
"""In the place of a keyspace: the cluster with all its keyspaces."""
BACKUP_SCHEDULE: Final = "kvstore-backup-schedule"
"""The keyspace of the backup schedule. Changing it needs `admin` on the cluster, as it says where all data is sent."""
METRICS: Final = "kvstore-metrics"
"""In the place of a keyspace: `read` on it shows the metrics of all keyspaces, and none of their keys."""
KeyRange = tuple[bytes, bytes]
"""From a key to before another one; an empty end means no end."""


class Right(StrEnum):
    """What a grant allows."""

    READ = "read"
    WRITE = "write"
    ADMIN = "admin"


class Grant(msgspec.Struct, frozen=True, order=True):
    """A right for the cluster, for the keyspace of this name, or for its keys with a prefix."""

    right: Right
    keyspace: str = CLUSTER
    prefix: bytes = b""

    def __str__(self) -> str:
        place = f"keyspace {quoted(self.keyspace)}" if self.keyspace else "the cluster"
        return f"{self.right} on {f'prefix {quoted(self.prefix)} of ' if self.prefix else ''}{place}"


class Rights:
    """The union of some grants. A check takes one binary search."""

    __slots__ = ("_ranges",)

    def __init__(self, grants: Iterable[Grant] = ()) -> None:
        prefixes: dict[tuple[str, str], list[bytes]] = {}
        for grant in grants:
            for right in Right if grant.right == Right.ADMIN else (grant.right,):
                prefixes.setdefault((right, grant.keyspace), []).append(grant.prefix)
        self._ranges = {place: _merged(each) for place, each in prefixes.items()}

    def ranges(self, right: Right, keyspace: str) -> tuple[KeyRange, ...]:
        """Return the allowed keys of a keyspace, as ranges that are sorted and do not touch."""
        if is_hidden(keyspace):  # intents have the rights of their keys; a staged keyspace needs that to restore it
            return self.ranges(Right.ADMIN if is_staged(owner_name(keyspace)) else right, final_name(keyspace))
        if keyspace == BACKUP_SCHEDULE and right != Right.READ:
            return self._ranges.get((Right.ADMIN, CLUSTER), ())
        return self._ranges.get((right, CLUSTER)) or self._ranges.get((right, keyspace), ())

    def allows(self, right: Right, keyspace: str = CLUSTER, prefix: bytes = b"") -> bool:
        """Return whether the right holds for all keys with this prefix. A key is checked as a prefix."""
        return self.allows_range(right, keyspace, prefix, range_after(prefix))

    def allows_range(self, right: Right, keyspace: str, start: bytes, end: bytes) -> bool:
        """Return whether the right holds for `start` and all further keys before `end`; empty: no end."""
        ranges = self.ranges(right, keyspace)
        index = bisect_right(ranges, start, key=itemgetter(0))
        if not index:
            return False
        allowed_end = ranges[index - 1][1]
        return not allowed_end or (start < allowed_end and b"" < end <= allowed_end)


def _merged(prefixes: Iterable[bytes]) -> tuple[KeyRange, ...]:
    """Return the ranges of the keys with these prefixes.

    >>> _merged([b"b", b"a", b"ab", b"d"])
    ((b'a', b'c'), (b'd', b'e'))
    """
    ranges: list[KeyRange] = []
    for prefix in sorted(prefixes):
        if not ranges or b"" < ranges[-1][1] < prefix:
            ranges.append((prefix, range_after(prefix)))
        elif ranges[-1][1] == prefix and prefix:
            ranges[-1] = (ranges[-1][0], range_after(prefix))
    return tuple(ranges)


NO_RIGHTS: Final = Rights()
ALL_RIGHTS: Final = Rights([Grant(Right.ADMIN)])
