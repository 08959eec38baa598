"""Measures the keyspaces that have a quota, so that the node refuses writes to those that have reached it.

Each node reads the current values of its own replicas, a slice at each heartbeat. Keys are hashed, so these show the
size of the other partitions, too. A quota is therefore soft: writes count after their flush, when a pass has read them.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from kvstore.core.causality import decode, fully_expired_at, may_expire
from kvstore.core.checksummed import CHECKSUM_BYTES
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, KeyspaceId, Millis
from kvstore.core.watch_groups import quota_of
from kvstore.node.leader.row_format import expiry_of
from kvstore.node.replicas import Replicas
from kvstore.node.storage.row_sizes import SCAN_ROWS, continue_pass, measure_rows
from kvstore.node.storage.scrubber import data_of
from kvstore.placement.keyspace_table import NO_KEYSPACES
from kvstore.placement.keyspaces import Keyspace
from kvstore.storage.engine import Engine
from kvstore.storage.keys import VALUE

PAUSE_MS: Final = 1_000
"""Between the end of a pass and the next one."""


class QuotaMeter:
    """Reads nothing while no keyspace has a quota."""

    def __init__(self, engine: Engine, replicas: Replicas, used_bytes: dict[KeyspaceId, int]) -> None:
        """`used_bytes` gets the size of one copy of each such keyspace that has a replica here."""
        self._engine, self._replicas, self._used_bytes = engine, replicas, used_bytes
        self._known = NO_KEYSPACES
        self._limited: dict[KeyspaceId, Keyspace] = {}
        self._pass: Iterator[tuple[int, int]] | None = None
        self._pass_at = Millis(0)

    def on_heartbeat(self, instant: Instant) -> None:
        now, wall = instant
        if self._replicas.metadata.keyspaces is not self._known:
            self._follow_keyspaces()
        if self._pass is None and self._limited and now >= self._pass_at:
            self._pass = (part for keyspace in list(self._limited.values()) for part in self._measure(keyspace, wall))
        if self._pass is not None and continue_pass(self._pass):
            self._pass, self._pass_at = None, Millis(now + PAUSE_MS)

    def usage(self) -> dict[str, tuple[int, int]]:
        """Return the size and the quota of each measured keyspace, by its name."""
        measured = ((self._limited[number], used) for number, used in self._used_bytes.items())
        return {each.name: (used, quota_of(each.name, each.settings.quota_bytes)) for each, used in measured}

    def _follow_keyspaces(self) -> None:
        keyspaces = self._replicas.metadata.keyspaces
        for before, after in keyspaces.changes_since(self._known):
            if after is not None and quota_of(after.name, after.settings.quota_bytes):
                self._limited[after.id] = after
            elif before is not None:
                self._limited.pop(before.id, None)
                self._used_bytes.pop(before.id, None)
        self._known = keyspaces

    def _measure(self, keyspace: Keyspace, wall: Millis) -> Iterator[tuple[int, int]]:
        """Expired values do not count: they stay as long as old versions, or until all replicas are up."""
        has_expired = partial(_value_has_expired if keyspace.settings.mode == "leader" else _record_has_expired, wall)
        size = measured = 0
        for partition in keyspace.partitions:
            data = data_of(self._replicas, partition.group)
            measured += data is not None
            yield 1, 0
            for rows, more_bytes in () if data is None else measure_rows(self._engine, VALUE, data, has_expired):
                size += more_bytes
                if size > self._used_bytes.get(keyspace.id, 0) and keyspace.id in self._limited:
                    self._used_bytes[keyspace.id] = size  # counts at once: a pass can take minutes
                yield SCAN_ROWS + rows, more_bytes
        if measured and keyspace.id in self._limited:
            self._used_bytes[keyspace.id] = size * len(keyspace.partitions) // measured
        else:
            self._used_bytes.pop(keyspace.id, None)


def _value_has_expired(wall: Millis, row: bytes) -> bool:
    return 0 < expiry_of(row) <= wall


def _record_has_expired(wall: Millis, row: bytes) -> bool:
    if may_expire(record := row[CHECKSUM_BYTES:]):
        with suppress(Corruption):
            return 0 < (fully_expired_at(decode(record)) or 0) <= wall
    return False
