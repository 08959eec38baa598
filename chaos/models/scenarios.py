"""Isolation scenarios: a few transactions with interleaved steps, and the conditions that reveal an anomaly.

They are loaded from a file (`load`), in a format that several projects share:

    scenarios: [{id, name, initial: {key: number}, schedule: [{txn, op, ...}], anomaly_when: {...},
                 expected: {level: word}}]

`expected` states for each isolation level whether the anomaly is `prevented`, `allowed` or `unspecified`.
"""

from codecs import BOM_UTF8
from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

Number = int | None
"""The value of a key; None: it does not exist."""


class ScenarioStep(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One step of one transaction."""

    txn: str
    op: str
    """begin, read, write, write_from, delete, scan, add_matching, delete_matching, commit, abort, or
    commit_and_crash_coordinator."""
    key: str = ""
    value: int = 0
    name: str = msgspec.field(name="as", default="")
    """Name of the result of a read or a scan, for later steps and conditions."""
    read: str = ""
    """`write_from`: name of the read whose value is written, plus `add`."""
    add: int = 0
    """`write_from`, `add_matching`: the number that is added."""
    prefix: str = ""


class NamedRead(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A read, and a value that reveals the anomaly."""

    read: str
    value: Number


class ScanValue(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A scan, and a value that reveals the anomaly if the scan contains it."""

    scan: str
    value: int


class ScanSum(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A scan, and the correct sum of its values."""

    scan: str
    sum: int


@dataclass(slots=True)
class ScenarioResults:
    """The results of one run of a scenario."""

    initial: Mapping[str, int]
    committed: set[str] = field(default_factory=set)
    reads: dict[str, Number] = field(default_factory=dict)
    """By name; reads without a response are missing."""
    scans: dict[str, dict[str, int]] = field(default_factory=dict)
    final: dict[str, Number] = field(default_factory=dict)
    """The values at the end."""


class AnomalyCondition(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Conditions that reveal the anomaly; all that are given must hold."""

    committed: list[str] = []
    same_session: list[str] = []
    """Transactions that belong to one client. The runner of the scenario applies this; `happened` ignores it."""
    all_reads_equal: dict[str, Number] = {}
    any_read_equals: list[NamedRead] = []
    any_of_read_tuples: list[dict[str, Number]] = []
    read_not_equal: dict[str, Number] = {}
    scan_keys_differ: list[str] = []
    scan_contains_value: ScanValue | None = None
    scan_lengths: dict[str, int] = {}
    scan_sum_not_equal: ScanSum | None = None
    final_any_of: list[dict[str, Number]] = []
    final_not_equal: dict[str, str] = {}
    """Keys that should have grown by one with each committed transaction."""

    def happened(self, results: ScenarioResults) -> bool:
        """Return whether this run shows the anomaly."""
        return all(self._conditions(results))

    def _conditions(self, results: ScenarioResults) -> Iterator[bool]:
        """Yield whether each condition holds that the scenario names."""
        reads = results.reads
        scans = results.scans
        final = results.final

        yield results.committed >= {*self.committed}
        yield _agree(self.all_reads_equal, reads)
        yield all(name in scans and len(scans[name]) == length for name, length in self.scan_lengths.items())

        if self.any_read_equals:
            yield any(_agree({each.read: each.value}, reads) for each in self.any_read_equals)
        if self.any_of_read_tuples:
            yield any(_agree(each, reads) for each in self.any_of_read_tuples)
        if self.read_not_equal:
            yield any(reads.get(name, value) != value for name, value in self.read_not_equal.items())

        if self.scan_keys_differ:
            yield len({frozenset(scans[name]) for name in self.scan_keys_differ if name in scans}) > 1
        if self.scan_contains_value is not None:
            yield self.scan_contains_value.value in scans.get(self.scan_contains_value.scan, {}).values()
        if self.scan_sum_not_equal is not None:
            expected_sum = self.scan_sum_not_equal
            yield expected_sum.scan in scans and sum(scans[expected_sum.scan].values()) != expected_sum.sum

        if self.final_any_of:
            yield any(_agree(each, final) for each in self.final_any_of)
        if self.final_not_equal:
            grown = len(results.committed)
            yield any(final[key] != results.initial[key] + grown for key in self.final_not_equal)


def _agree(wanted: Mapping[str, Number], found: Mapping[str, Number]) -> bool:
    return all(name in found and found[name] == value for name, value in wanted.items())


class Scenario(msgspec.Struct, frozen=True):
    """One scenario of the file. See the module."""

    id: str
    name: str
    initial: dict[str, int]
    schedule: list[ScenarioStep]
    anomaly_when: AnomalyCondition
    expected: dict[str, str]

    @property
    def transactions(self) -> Set[str]:
        return {step.txn for step in self.schedule}

    @property
    def must_commit(self) -> Set[str]:
        """The transactions that must commit for the anomaly to happen; by default all that try to commit."""
        return {*self.anomaly_when.committed} or {step.txn for step in self.schedule if step.op.startswith("commit")}

    @property
    def final_keys(self) -> Set[str]:
        """The keys that are read at the end."""
        return {
            key for state in self.anomaly_when.final_any_of for key in state
        } | self.anomaly_when.final_not_equal.keys()


class _File(msgspec.Struct):
    scenarios: list[Scenario]


def load(path: Path) -> list[Scenario]:
    """Load the scenarios of a file. Raises OSError, or msgspec.ValidationError for unknown fields."""
    return msgspec.json.decode(path.read_bytes().removeprefix(BOM_UTF8), type=_File).scenarios
