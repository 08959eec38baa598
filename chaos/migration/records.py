"""What an old cluster leaves behind. Both versions import this module, so it must not import `kvstore`."""

from typing import Any

from msgspec import Struct


class Tally(Struct):
    """How many additions to a number were begun, and how many of them were acknowledged."""

    begun: int = 0
    acknowledged: int = 0


class Ledger(Struct):
    """The results that the clients have received, before the migration and during it."""

    values: dict[str, dict[str, list[bytes | None]]] = {}
    """By keyspace and key: the values that the key may have. None stands for a missing key."""
    counters: dict[str, Tally] = {}
    """By keyspace."""
    transfers: dict[str, Tally] = {}
    """By account."""
    expiries: dict[str, str] = {}
    """By keyspace: when its expiring key ends."""
    version: str = ""
    cursor: str = ""


class OldDisk(Struct):
    """The rows of a disk, and its manifest."""

    rows: list[tuple[bytes, bytes]]
    incarnation: int
    founders: dict[str, int]
    format_level: int
    member_list: Any


class OldCluster(Struct):
    """A cluster after its power was cut."""

    disks: dict[str, OldDisk]
    seconds: float
    """The virtual time of the power cut."""
    ledger: Ledger
    unfinished: list[str]
    """The kinds of work that the power cut has interrupted."""
    spare_disk: str
    """A node whose disk has no only copy of a write, so that it may be lost; empty if there is none."""
