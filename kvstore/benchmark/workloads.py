"""The core workloads of Cooper et al., "Benchmarking cloud serving systems with YCSB" (2010).

The ten fields of a record are one value, so an update writes all of them, as with YCSB's `writeallfields=true`.
"""

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from kvstore.benchmark.distributions import latest, scramble, zipfian

RECORD_BYTES: Final = 1_000
SCAN_RECORDS_MAX: Final = 100


class Operation(enum.StrEnum):
    READ = "read"
    UPDATE = "update"
    INSERT = "insert"
    SCAN = "scan"
    READ_MODIFY_WRITE = "read-modify-write"
    """A read and then an update of the same record. YCSB does not make them atomic."""


def record_key(number: int) -> bytes:
    """Return the key of a record. Records are not inserted in the order of their keys."""
    return b"user%d" % scramble(number)


@dataclass(frozen=True, slots=True)
class Workload:
    """The share of each operation, and the records that they use."""

    shares: Mapping[Operation, float]
    distribution: Callable[[float, int], int] = zipfian
    key_of: Callable[[int], bytes] = record_key
    value_bytes: int = RECORD_BYTES


CORE_WORKLOADS: Final = {
    "A": Workload({Operation.READ: 0.5, Operation.UPDATE: 0.5}),
    "B": Workload({Operation.READ: 0.95, Operation.UPDATE: 0.05}),
    "C": Workload({Operation.READ: 1.0}),
    "D": Workload({Operation.READ: 0.95, Operation.INSERT: 0.05}, latest),
    "E": Workload({Operation.SCAN: 0.95, Operation.INSERT: 0.05}),
    "F": Workload({Operation.READ: 0.5, Operation.READ_MODIFY_WRITE: 0.5}),
}
