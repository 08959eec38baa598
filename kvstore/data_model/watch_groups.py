"""The keyspace in which consumer groups keep their state (`kvstore/layers/groups`), with all its keys and rows.

Nodes read these rows too. Each key begins with a `StateKey`, `KEYSPACE_ID/GROUP/`, and continues with one of:

    member/CONSUMER  MemberKey         empty; exists while the consumer runs, and for a lease after that
    partition/ID     LeaseKey          PartitionLease: the owner of the partition and its position
    start/ID         StartKey          PartitionLease: where the partition was when its keyspace replaced another one
    subscription     SUBSCRIPTION_KEY  Subscription: what the group watches
    tag              TAG_KEY           from earlier releases: the hash tag that the group watches; empty: all

A split gives a keyspace a new id. The last two rows are under its first id, so they outlast splits.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from kvstore.core.ids import KeyspaceId, PartitionId
from kvstore.core.text_format import quoted

WATCH_GROUPS: Final = "watch-groups"
WATCH_GROUPS_BYTES: Final = 64 << 20
"""Its quota unless one is set: the right to watch in a group includes writing to it."""
SUBSCRIPTION_KEY: Final = b"subscription"
TAG_KEY: Final = b"tag"
_MEMBER: Final = b"member/"
_START: Final = b"start/"
_STATE_KEY: Final = re.compile(rb"(\d{1,10})/([^/]+)/")


class StateKey(NamedTuple):
    """What a key of this keyspace belongs to: the id of the watched keyspace, and the name of a group."""

    keyspace: KeyspaceId
    group: bytes

    def encode(self) -> bytes:
        return b"%s%s/" % (keyspace_prefix(self.keyspace), self.group)


class MemberKey(NamedTuple):
    consumer: str

    def encode(self) -> bytes:
        return _MEMBER + self.consumer.encode()


class LeaseKey(NamedTuple):
    partition_id: PartitionId

    def encode(self) -> bytes:
        return b"partition/%d" % self.partition_id


class StartKey(NamedTuple):
    partition_id: PartitionId

    def encode(self) -> bytes:
        return _START + b"%d" % self.partition_id


class PartitionLease(msgspec.Struct, array_like=True, frozen=True):
    """The owner of a partition (empty: it is free), and the position up to which its changes were handled.

    `beat` changes with every renewal. `timeline` is the id of the cluster's history, which a disaster recovery changes
    (0: an older client wrote the row). The positions are valid only in that history.
    """

    owner: str
    positions: list[tuple[str, bytes]]
    beat: int = 0
    timeline: int = 0
    scanned: bytes | None = None
    read_until_ms: int = 0
    """The changes that were logged before this time of the cluster are handled; 0: unknown, as in rows of 0.9."""
    follows_restore: bool = False
    """Whether the positions are those after a restore, of which no consumer has been told yet."""


class Subscription(msgspec.Struct, array_like=True, frozen=True):
    """The events that a group watches."""

    key_or_prefix: bytes
    is_key: bool
    expirations: bool

    def __str__(self) -> str:
        kind = "key" if self.is_key else "prefix"
        keys = f"the {kind} {quoted(self.key_or_prefix)}" if self.key_or_prefix else "all keys"
        return f"{keys} with expirations" if self.expirations else keys


ALL_KEYS: Final = Subscription(b"", is_key=False, expirations=False)


class GroupRows(dict[bytes, bytes]):
    """The state of one group under all ids of its keyspace, by the part of each key after the group's name."""

    def add(self, stored_key: bytes, value: bytes) -> None:
        _, _, key = stored_key.split(b"/", 2)
        self[key] = value

    @property
    def members(self) -> list[str]:
        return members_in(self)

    @property
    def subscription(self) -> Subscription:
        """Raises DecodeError."""
        row = self.get(SUBSCRIPTION_KEY)
        return ALL_KEYS if row is None else msgspec.msgpack.decode(row, type=Subscription)

    def lease_of(self, lineage: Iterable[PartitionId]) -> PartitionLease | None:
        """Return where the group continues in a partition, given after its ancestors. Raises DecodeError."""
        keys = [key for each in lineage for key in position_keys(each)]
        row = next((self[key] for key in reversed(keys) if key in self), None)
        return None if row is None else msgspec.msgpack.decode(row, type=PartitionLease)


def members_in(keys: Iterable[bytes]) -> list[str]:
    """Return the consumers that have a `MemberKey` among the keys of a group."""
    return [key.removeprefix(_MEMBER).decode(errors="replace") for key in keys if key.startswith(_MEMBER)]


def position_keys(partition_id: PartitionId) -> tuple[bytes, bytes]:
    """Return the keys that may have the position of a partition. If both exist, the second one counts."""
    return StartKey(partition_id).encode(), LeaseKey(partition_id).encode()


def is_start_key(key: bytes) -> bool:
    return key.startswith(_START)


def keyspace_prefix(keyspace: KeyspaceId) -> bytes:
    """Return the prefix of all groups under one id of a keyspace."""
    return b"%d/" % keyspace


def parse_state_key(key: bytes) -> StateKey | None:
    """Return None if the key belongs to no group."""
    parts = _STATE_KEY.match(key)
    return None if parts is None else StateKey(KeyspaceId(int(parts[1])), parts[2])


def quota_of(keyspace: str, quota_bytes: int) -> int:
    """Return the quota of a keyspace with this setting; 0: none."""
    return quota_bytes or (WATCH_GROUPS_BYTES if keyspace == WATCH_GROUPS else 0)
