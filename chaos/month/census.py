"""Measures what a cluster holds: the rows of its disks by table, and the objects in memory by the field that has them.

The walk over the objects knows no class of the product, so a new table is measured without a change here.
"""

from array import array
from asyncio import AbstractEventLoop
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Set
from contextlib import suppress
from enum import Enum
from functools import partial
from gc import get_referents
from inspect import getmro
from string import digits
from types import CellType, FunctionType, MethodType
from typing import Final, NamedTuple

from kvstore.node.node import Node
from kvstore.sim.machine import Machine
from kvstore.storage import keys
from kvstore.storage.memory_engine import MemoryEngine

TABLE_NAMES: Final = {
    prefix: name.lower().replace("_", " ")
    for name, prefix in vars(keys).items()
    if isinstance(prefix, bytes) and len(prefix) == 1 and prefix != keys.INHERITED_FEED
} | {keys.CONFLICT_INDEX: "conflict index"}
OWNER_PREFIX_BYTES: Final = 5
"""The table, and the number of a replica set or of its storage."""
FIXED_SIZES: Final = {
    "AdminAnswers._answers",  # ANSWERS_MAX
    "Batchers._snapshot_reads",  # SNAPSHOT_BATCHERS_MAX
    "ClientTable._rows_read",  # ROWS_READ_MAX
    "Forwards._recent",  # RECENT_MAX
    "Forwards.named_leaders",  # NAMED_LEADERS_MAX
    "KeyspaceTable._by_name",  # NAME_BUCKETS, of which empty ones stay
    "Log._tail",  # TAIL_BYTES
    "LogCompaction._sizes",  # at most one for each entry of the log
    "LogUsage._flushes",  # at most one for each entry of the log
    "SeenPositions._seen",  # PARTITIONS_KEPT
    "SeenPositions._unconfirmed_writes",  # RECENT_KEYS
    "SharedLogCompaction._sizes",  # at most one for each entry of the log
    "Tree._leaves",  # BITS_MAX
}
"""Fields that are left out, because they have a bound, but light load does not reach it in a month."""
SIMULATION: Final = ("kvstore.sim.", "kvstore.testing.sim_transport", "chaos.")
"""The modules whose objects a real process does not have."""


class Figure(NamedTuple):
    """Something that is counted."""

    place: str
    name: str
    unit: str

    def __str__(self) -> str:
        return f"{self.place}, {self.name}, {self.unit}"


def count_rows(machines: Iterable[Machine]) -> Counter[Figure]:
    """Return the rows and bytes of each table and keyspace, on the running machine that has most of them."""
    largest: Counter[Figure] = Counter()
    for machine in machines:
        if machine.node is None:
            continue
        owners = _owners_of_rows(machine.node)

        counts: Counter[Figure] = Counter()
        for key, value in machine.disk.engine.scan(b"", b"\xff"):
            name = f"{TABLE_NAMES[key[:1]]} of {owners.get(key[:OWNER_PREFIX_BYTES], 'the node')}"
            counts[Figure("disk", name, "rows")] += 1
            counts[Figure("disk", name, "bytes")] += len(key) + len(value)
        largest |= counts
    return largest


def _owners_of_rows(node: Node) -> dict[bytes, str]:
    """Return the keyspaces by the prefixes of their rows. What a dropped one leaves behind counts for the node."""
    owners: dict[bytes, str] = {}
    for keyspace in node.ring.keyspaces if node.ring else ():
        name = keyspace.name.rstrip(digits)  # the brief keyspaces of the load count as one
        for partition in keyspace.partitions:
            storage_id = node.replicas.storage_id_of(partition.id)
            if storage_id is None:
                continue
            owners |= {table + partition.id.to_bytes(4): name for table in (keys.LOG, keys.ARCHIVE)}
            owners |= {table + storage_id.to_bytes(4): name for table in keys.STATE_TABLES}
    return owners


def find_actors(nodes: Iterable[Node]) -> set[int]:
    """Return the actors in the version vectors of the multi-leader replicas."""
    replicas = (each.replica for node in nodes for each in node.replicas.multileader_partitions())
    return {actor for replica in replicas for actor in replica.state.vector}


def count_objects(place: str, roots: Iterable[object], actors: Set[int] = frozenset()) -> Counter[Figure]:
    """Return the items of all collections that the roots refer to, and the bytes of all strings.

    Both count for the nearest field on the way to them, such as `ClientTable._windows`. Version vectors of these
    `actors` are left out: they gain an entry with each crash, lost disk and move (`node/storage/orderly_stops.py`).
    """
    counts: Counter[Figure] = Counter()
    seen: set[int] = set()
    waiting = deque(("", root) for root in roots)

    while waiting:
        field, thing = waiting.popleft()
        if thing is None or isinstance(thing, int | float | Enum) or field in FIXED_SIZES:
            continue
        if id(thing) in seen:
            # Equal tuples often begin as one object. It must not look like growth when they no longer are.
            counts[Figure(place, field, "items")] += len(thing) if isinstance(thing, tuple) else 0
            continue
        seen.add(id(thing))
        if isinstance(thing, deque) and thing.maxlen is not None:
            continue
        if isinstance(thing, dict) and thing.keys() <= actors:
            continue

        if isinstance(thing, bytes | bytearray | str | array):
            counts[Figure(place, field, "bytes")] += len(thing)
        elif isinstance(thing, dict | list | set | frozenset | tuple | deque):
            counts[Figure(place, field, "items")] += len(thing)
            waiting.extend((field, each) for each in (*thing, *(thing.values() if isinstance(thing, dict) else ())))
        else:
            waiting.extend(_parts_of(field, thing))
    return counts


def _parts_of(field: str, thing: object) -> Iterator[tuple[str, object]]:
    """Return what an object refers to, each with the field for which it counts."""
    kind = type(thing)
    if isinstance(thing, MemoryEngine | AbstractEventLoop) or kind.__module__.startswith(SIMULATION):
        return
    if isinstance(thing, FunctionType):  # its globals belong to all nodes of the simulation
        yield from ((field, cell) for cell in thing.__closure__ or ())
    elif isinstance(thing, CellType | MethodType | partial):
        yield from ((field, each) for each in get_referents(thing))
    elif kind.__module__.startswith(("kvstore.", "asyncio.")):
        for name, value in getattr(thing, "__dict__", {}).items():
            yield f"{kind.__name__}.{name}", value
        for base in getmro(kind):
            for name in vars(base).get("__slots__", ()):
                with suppress(AttributeError):  # the slot is empty
                    yield f"{kind.__name__}.{name}", getattr(thing, name)
