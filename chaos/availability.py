"""Availability during a fault, and the time from its end until the cluster served again, computed from a recording.

Availability is measured from the responses that clients received, not from the status that nodes report. A cluster of
many partitions can serve most keys while one partition has no leader; so it serves *again* only when each partition
that a client tried to write to after the healing has accepted a write. Partitions are known from receipts; without
receipts each key counts as a partition. The partition of a key that never accepted a write is unknown: its writers
count as waiting until any partition serves a write. So where each key is written once, the outage of one partition may
look shorter than it was.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass
from math import inf

from chaos.history import Operation, Outcome
from chaos.recording import FaultInterval, Recording

READS = frozenset({"get", "read", "scan", "history", "siblings", "watch", "seen", "gap", "audit"})
TRIED_WITHIN_S = 5.0
"""Seconds. Partitions that were first tried later than this after the healing are ignored. A client that retries
later than this after giving up was not waiting in between.
"""
_UNKNOWN_PARTITION: Hashable = (("partition", None),)
"""Stands for an unknown partition."""
_PARTS_THAT_READ = frozenset({"r", ":r", "read", ":read"})


@dataclass(frozen=True, slots=True)
class FaultImpact:
    """Effect of one fault on clients."""

    interval: FaultInterval
    served_share: float | None
    """Share of the operations begun during the fault that were answered, 0 to 1; None if there were none."""
    longest_outage: float
    """The longest time, in seconds, that a partition accepted no write although a client tried. It counts from the
    beginning of the fault at the earliest, until the next write was acknowledged, even if that was after the
    healing or no client was trying any more.
    """
    recovered_after: float | None
    """Seconds from the healing until every partition that was tried accepted a write, or to the last try; None if
    the fault was never healed, or no client wrote afterwards.
    """
    has_no_overlap: bool
    """Whether no other fault overlapped with this one, or began before the cluster served again."""


@dataclass(frozen=True, slots=True)
class FaultFreePeriod:
    """Availability while no fault was active. Failures in these periods are not explained by a fault."""

    served_share: float | None
    """As in `FaultImpact`."""
    longest_outage: float
    """As in `FaultImpact`, counting only waits that began without a fault."""
    outage_began: float
    """When that wait began, in seconds since the run began."""
    previous_fault: FaultInterval | None = None
    """The last fault that had ended before that wait began."""


def is_write(operation: Operation) -> bool:
    """Return whether the operation changes data if it happens. A compare-and-set that found another value does not."""
    if operation.kind == "txn":
        parts = operation.input if isinstance(operation.input, tuple) else ()
        return not all(map(is_read, parts))
    return operation.kind not in READS and not (operation.kind == "cas" and operation.output is False)


def is_read(part: Hashable) -> bool:
    """Return whether a part of a transaction is a read."""
    return isinstance(part, tuple) and part[:1] != () and part[0] in _PARTS_THAT_READ


def is_acknowledged_write(operation: Operation) -> bool:
    """Return whether a client received an acknowledgement of this write."""
    return operation.known_outcome is Outcome.OK and is_write(operation)


def recoveries(recording: Recording) -> tuple[FaultImpact, ...]:
    """Return the effect of each fault, in the order of the faults."""
    writes = _Writes(recording.history)
    waits = _Waits(writes.outages())

    # `answered[n]` counts the answered ones among the first n operations, so that any interval takes a subtraction.
    begun = sorted((operation.invoked_at, operation.is_answered) for operation in recording.history)
    instants = [at for at, _ in begun]
    answered = [0]
    for _, ok in begun:
        answered.append(answered[-1] + ok)

    found = []
    for interval in recording.faults:
        ended = recording.seconds if interval.ended is None else interval.ended
        first = bisect_left(instants, interval.began)
        last = bisect_right(instants, ended)
        served_share = (answered[last] - answered[first]) / (last - first) if last > first else None

        again_after = None
        if interval.ended is not None:
            again_after = writes.recovered_after(interval.ended, _next(recording.faults, interval.ended))

        impact = FaultImpact(
            interval,
            served_share=served_share,
            longest_outage=waits.longest(interval.began, ended),
            recovered_after=again_after,
            has_no_overlap=_has_no_overlap(interval, ended + (again_after or 0.0), recording.faults),
        )
        found.append(impact)
    return tuple(found)


def recovery_times(found: Iterable[FaultImpact]) -> list[float]:
    """Return the recovery times, shortest first, without faults that overlap: clients may have waited for another."""
    return sorted(each.recovered_after for each in found if each.has_no_overlap and each.recovered_after is not None)


def outages_by_partition(history: Iterable[Operation]) -> dict[Hashable, list[tuple[float, float]]]:
    """Return, by partition, the intervals in which clients tried to write to it and it accepted no write.

    A partition without tries has no interval: workloads move on to other keys, and partitions idle. If a partition
    never acknowledged a write again, its interval ends with the last try on any partition.
    """
    return _Writes(history).outages_by_partition()


def fault_free_period(recording: Recording) -> FaultFreePeriod:
    """Return the availability between the faults."""
    faulty = _FaultPeriods(recording.faults)
    waits = _Writes(recording.history).outages()
    quiet = [
        (min(until, faulty.next_after(since)) - since, since) for since, until in waits if not faulty.covers(since)
    ]
    silence, silent_from = max(quiet, default=(0.0, 0.0))
    answered = [one.is_answered for one in recording.history if not faulty.covers(one.invoked_at)]
    ended = [fault for fault in recording.faults if fault.ended is not None and fault.ended < silent_from]
    previous = max(ended, key=lambda fault: fault.ended or 0.0, default=None)
    return FaultFreePeriod(sum(answered) / len(answered) if answered else None, silence, silent_from, previous)


class _FaultPeriods:
    """The times at which any fault was active."""

    def __init__(self, intervals: Iterable[FaultInterval]) -> None:
        self._begins: list[float] = []
        self._ends: list[float] = []
        for began, ended in sorted(
            (interval.began, inf if interval.ended is None else interval.ended) for interval in intervals
        ):
            if self._ends and began <= self._ends[-1]:
                self._ends[-1] = max(self._ends[-1], ended)
            else:
                self._begins.append(began)
                self._ends.append(ended)

    def covers(self, instant: float) -> bool:
        """Return whether a fault was active at this time."""
        place = bisect_right(self._begins, instant)
        return place > 0 and instant <= self._ends[place - 1]

    def next_after(self, instant: float) -> float:
        """Return when the next fault began."""
        place = bisect_right(self._begins, instant)
        return self._begins[place] if place < len(self._begins) else inf


def _next(intervals: Iterable[FaultInterval], healed: float) -> float:
    """Return when the next fault began."""
    return min((interval.began for interval in intervals if interval.began >= healed), default=inf)


class _Waits:
    """Waits, indexed by their beginning: a long run has as many waits as writes, and hundreds of faults."""

    def __init__(self, waits: Iterable[tuple[float, float]]) -> None:
        self._all = sorted(waits)
        self._begins = [since for since, _ in self._all]
        self._longest = max((until - since for since, until in self._all), default=0.0)

    def longest(self, began: float, ended: float) -> float:
        """Return the longest wait that overlaps the interval, counted from `began` at the earliest."""
        first = bisect_left(self._begins, began - self._longest)
        last = bisect_right(self._begins, ended)
        overlaps = (until - max(since, began) for since, until in self._all[first:last] if until >= began)
        return max(overlaps, default=0.0)


@dataclass(slots=True)
class _WriteAttempts:
    """Tries to write to one partition since the healing, until a write was acknowledged."""

    since: float
    """When the first try began, but not before the healing."""
    failed: bool = False
    last: float = 0.0
    """When the last failed try began."""


class _Writes:
    """All writes of a run, in order of invocation."""

    def __init__(self, history: Iterable[Operation]) -> None:
        self._all = sorted(filter(is_write, history), key=lambda write: write.invoked_at)
        self._begun = [write.invoked_at for write in self._all]
        answered = [write for write in self._all if write.known_outcome is Outcome.OK]
        self._partitions = {write.key: _partition_in_receipt(write) or write.key for write in answered}
        self._longest = max((_returned_at(write) - write.invoked_at for write in answered), default=0.0)

    def _partition_of(self, write: Operation) -> Hashable:
        """Return the write's partition, from its receipt or that of another write to the key. Without receipts, the
        key stands for its partition.
        """
        return _partition_in_receipt(write) or self._partitions.get(write.key, _UNKNOWN_PARTITION)

    def outages(self) -> list[tuple[float, float]]:
        """Return the waits of all partitions."""
        return [wait for waits in self.outages_by_partition().values() for wait in waits]

    def outages_by_partition(self) -> dict[Hashable, list[tuple[float, float]]]:
        """Return the intervals without service, by partition."""
        places: dict[Hashable, list[Operation]] = {}
        for write in self._all:
            places.setdefault(self._partition_of(write), []).append(write)

        found: dict[Hashable, list[tuple[float, float]]] = {}
        for name, writes in places.items():
            those = self._all if name == _UNKNOWN_PARTITION else writes
            served = sorted(_returned_at(write) for write in those if write.known_outcome is Outcome.OK)

            # The attempts are grouped by the acknowledgement in `served` for which they waited.
            tries: dict[int, list[tuple[float, float]]] = {}
            for write in writes:
                # An answered write waits until its own acknowledgement, an abandoned one until the next
                # acknowledgement.
                place = bisect_right(served, write.invoked_at)
                tries.setdefault(place, []).append((write.invoked_at, _timed_out_at(write)))
                if write.known_outcome is Outcome.OK:
                    for later in range(place + 1, bisect_left(served, _returned_at(write)) + 1):
                        tries.setdefault(later, []).append((served[later - 1], _returned_at(write)))

            # Attempts after the last acknowledgement wait until the last write of the run begins.
            never = tries.pop(len(served), None)
            found[name] = [wait for place, those in tries.items() for wait in _merge_tries(those, served[place])]
            if never is not None:
                found[name].append((never[0][0], self._begun[-1]))
        return found

    def recovered_after(self, healed: float, next_fault: float) -> float | None:
        """Return the seconds until all partitions served again. A partition whose first write succeeds was available
        throughout: only the latency of that write counts for it.
        """
        waiting: dict[Hashable, _WriteAttempts] = {}
        served: dict[Hashable, float] = {}
        until = min(healed + TRIED_WITHIN_S, next_fault)

        for write in self._all[bisect_left(self._begun, healed - self._longest) :]:
            late = write.invoked_at > until
            if late and not waiting:
                break

            place = self._partition_of(write)
            is_answered = write.known_outcome is Outcome.OK
            if write.invoked_at < healed and not (is_answered and _returned_at(write) >= healed):
                continue

            # The writers of unknown partitions wait until any partition serves a write.
            if is_answered and _UNKNOWN_PARTITION in waiting:
                del waiting[_UNKNOWN_PARTITION]
                served[_UNKNOWN_PARTITION] = _returned_at(write) - healed
            if place in served or (late and place not in waiting):
                continue

            tries = waiting.setdefault(place, _WriteAttempts(max(healed, write.invoked_at)))
            if is_answered:
                served[place] = _returned_at(write) - (healed if tries.failed else tries.since)
                del waiting[place]
            else:
                tries.failed = True
                tries.last = write.invoked_at

        never = (tries.last - healed for tries in waiting.values())  # a lower bound
        return max((*served.values(), *never), default=None)


def _merge_tries(tries: Iterable[tuple[float, float]], served_at: float) -> Iterator[tuple[float, float]]:
    """Yield the intervals in which clients waited for the partition. A client that gives up and does not retry
    within `TRIED_WITHIN_S` stops waiting.
    """
    (since, until), *others = tries
    for began, left in others:
        if began > until + TRIED_WITHIN_S:
            yield since, until
            since = began
        until = max(until, left)
    yield since, served_at if served_at <= until + TRIED_WITHIN_S else until


def _timed_out_at(write: Operation) -> float:
    """Return when the client stopped waiting; the time of invocation, if that is unknown."""
    return write.invoked_at if write.known_outcome is Outcome.UNKNOWN else _returned_at(write)


def _partition_in_receipt(write: Operation) -> Hashable:
    """Return the partition that the receipt names, with its keyspace if there are several; None if it names none."""
    facts = write.receipt if isinstance(write.receipt, tuple) else ()
    place = tuple(fact for fact in facts if isinstance(fact, tuple) and fact[0] in ("keyspace", "partition"))
    return place or None


def _has_no_overlap(interval: FaultInterval, until: float, intervals: Iterable[FaultInterval]) -> bool:
    return not any(
        other is not interval and other.began <= until and (other.ended is None or other.ended >= interval.began)
        for other in intervals
    )


def _returned_at(operation: Operation) -> float:
    assert operation.returned_at is not None, "the operation has returned"
    return operation.returned_at
