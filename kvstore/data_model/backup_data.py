"""The data that nodes send to a backup. A backup stores these bytes as they arrive.

              rows of a page                      items of a log                      position (a context)
leader        [key, timestamp, value, expires?]   `LoggedWrite`                       {LOG: index of an entry}
multileader   [key, versions]                     an encoded change set               the vector of a leader
leaderless    [key, versions]                     [key, versions]                     an index in one replica's log

Both are MessagePack arrays. `versions` are those of `clocks.encoding.encode`, with all siblings and tombstones.
"""

from typing import Final

import msgspec

SWITCHES_MAX: Final = 100
"""The keyspaces that a restore switches in one step. All must be prepared before the first mark of a drop expires."""
BATCH_REQUESTS_MAX: Final = 256
"""Requests in one call of `BackupMarks` or `BackupLogs`."""


class LoggedWrite(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A command that a partition in leader mode has executed."""

    key: bytes
    index: int
    """The position of its log entry."""
    timestamp: int
    committed: int
    """When it took effect: its own timestamp, or that of its transaction or atomic batch."""
    kind: int
    """A `data_model.commands.Kind`."""
    value: bytes
    expires: int
    """For an edit: the expiry by the default ttl of the keyspace."""


class BackupAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The answer of a node to any request of a backup; `BackupReply` in admin.proto describes the fields."""

    position: bytes = b""
    stamp: int = 0
    data: bytes = b""
    count: int = 0
    upto: bytes = b""
    more: bool = False
    digest: bytes = b""
    operations: int = 0
    boot: int = 0
    uptime_ms: int = 0
    is_late: bool = False
