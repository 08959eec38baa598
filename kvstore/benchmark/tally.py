"""What one or several workers did in a period."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from kvstore.benchmark.latencies import Latencies
from kvstore.benchmark.workloads import Operation


@dataclass(slots=True)
class Tally:
    latencies_us: defaultdict[Operation, Latencies] = field(default_factory=lambda: defaultdict(Latencies))
    """Of the operations that succeeded."""
    errors: Counter[Operation] = field(default_factory=Counter)
    first_error: str = ""
    not_found: int = 0
    """Reads and scans that succeeded and returned no record."""
    loaded: int = 0
    """Records that were written in bulk."""
    cpu_seconds: float = 0.0

    @property
    def operations(self) -> int:
        return sum(map(len, self.latencies_us.values()))

    def all_latencies_us(self) -> Latencies:
        merged = Latencies()
        for latencies in self.latencies_us.values():
            merged.merge(latencies)
        return merged

    def merge(self, other: "Tally") -> None:
        for operation, latencies in other.latencies_us.items():
            self.latencies_us[operation].merge(latencies)
        self.errors.update(other.errors)
        self.first_error = self.first_error or other.first_error
        self.not_found += other.not_found
        self.loaded += other.loaded
        self.cpu_seconds += other.cpu_seconds
