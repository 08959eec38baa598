"""Finds the watched partitions that the new entries of a log have changed.

A group may carry thousands of watched partitions, and an entry has writes of a few. So the entries are examined once,
and only these partitions are visited. The positions of the others advance when they are next used.
"""

from collections.abc import Iterable
from itertools import product
from typing import Final

from kvstore.core.ids import GroupId, Index
from kvstore.core.log_entries import Entry, decode_entry, has_commands
from kvstore.node.feeds.decoded_entries import LogReader
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.state.carried_partitions import ExpiryQueue

ENTRIES_MAX: Final = 256
"""After more new entries, as after a time without waiting requests, all partitions are visited."""

FeedId = tuple[GroupId, bool]
"""A partition, and whether its feed has expirations."""


class WatchedLog:
    """The feeds whose changes are in one log."""

    def __init__(self, group: GroupId) -> None:
        self.feeds: set[FeedId] = set()
        self.reader = LogReader(group)
        self.expiries = ExpiryQueue()
        """When the feeds with expirations may change without a write, because any entry advances the time."""
        self._state: object = None
        self._leadership = (False, 0)
        self._examined = Index(0)
        """Up to this entry of that state, the waiting requests of all feeds have got their changes."""

    def to_visit(self, host: object) -> list[FeedId]:
        """Return the feeds that may have changes or errors since `on_visited`. `host` has the log."""
        if not isinstance(host, SharedGroup) or host.state is None or host.state is not self._state:
            return list(self.feeds)
        raft, applied = host.raft, host.state.applied.index
        is_in_memory = max(raft.log.evicted, applied - ENTRIES_MAX) <= self._examined
        if (raft.is_leader, raft.term) != self._leadership or not is_in_memory:
            return list(self.feeds)
        if applied == self._examined:
            return []
        written = _written_partitions(raft.log.between(self._examined, applied))
        if written is None:
            return list(self.feeds)
        expired = product(self.expiries.pop_due(host.state.log_time), [True])
        return sorted(self.feeds.intersection([*product(written, (False, True)), *expired]))

    def on_visited(self, host: object) -> None:
        """Record that the feeds of `to_visit` have answered their requests."""
        self._state = None
        if isinstance(host, SharedGroup) and host.state is not None:
            self._state, self._examined = host.state, host.state.applied.index
            self._leadership = host.raft.is_leader, host.raft.term

    def examined_position(self, host: object, partition: GroupId) -> int:
        """Return a position of a partition up to which it has nothing for its waiting requests; 0: none is known."""
        if isinstance(host, SharedGroup) and host.state is self._state:
            return self._examined + host.offset_of(partition)
        return 0


def _written_partitions(entries: Iterable[Entry]) -> set[GroupId] | None:
    """Return the partitions that have batches in these entries; None if one opens, alters, seals or drops any."""
    written: set[GroupId] = set()
    for entry in entries:
        if not has_commands(entry.payload):
            continue
        content = decode_entry(entry.payload)
        if content.changes:
            return None
        for share in content.shares:
            written.update(share.partitions)
    return written
