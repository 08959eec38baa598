"""CRDT values are the result of their updates: no acknowledged update is missing, and none is counted twice.

`check_reads`   checks what clients read, considering the time and the number of replicas read
`check_final`   checks the final values, when every replica has every update

The possible values of a counter are the sum of the adds that a read must include, and of any subset of those that it
may include.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Self

from chaos.checkers.excuses import Excused, returned_write
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Instant, Operation, Outcome
from chaos.models.crdt import KeyHistory, Value

_MISSING = "is missing, which was never removed"
_WRONG_SUM = "is certain, and no subset of"


class Sums:
    """The sums of all subsets of some amounts.

    >>> sums = Sums([3, -5, 9])
    >>> 4 in sums, 5 in sums, 0 in Sums()
    (True, False, True)
    """

    def __init__(self, amounts: Iterable[int] = ()) -> None:
        self.count = 0
        self._least = 0
        self._bits = 1
        """Bit i is set if the sum `_least` + i is possible. `_least` is the least sum."""
        self.add(amounts)

    def add(self, amounts: Iterable[int]) -> None:
        """Add amounts. Leaving out a negative amount is the same as adding its absolute value to the least sum."""
        for amount in amounts:
            self.count += 1
            self._least += min(0, amount)
            self._bits |= self._bits << abs(amount)

    def with_more(self, amounts: Iterable[int]) -> Self:
        """Return a copy with more amounts."""
        more = type(self)()
        more.count = self.count
        more._least = self._least
        more._bits = self._bits
        more.add(amounts)
        return more

    def __contains__(self, wanted: int) -> bool:
        return wanted >= self._least and bool(self._bits >> (wanted - self._least) & 1)


def impossible_reads(history: KeyHistory, replicas: int) -> Iterator[str]:
    """Yield each read whose value is not the sum of any allowed set of adds, with `replicas` (N) replicas."""
    for quorum in sorted({_quorum(read) for read in history.reads}):
        yield from _check_in_order(
            history, [read for read in history.reads if _quorum(read) == quorum], replicas - quorum
        )


def final_value_errors(history: KeyHistory, value: object) -> Iterator[str]:
    """Yield an error if the final value is impossible, when every replica has every add."""
    certain = sum(_amount(count) for count in history.counts if count.outcome is Outcome.OK)
    sums = Sums(_amount(count) for count in history.counts if count.outcome is not Outcome.OK)
    yield from _value_errors(certain, sums, value)


def _check_in_order(history: KeyHistory, reads: list[Operation], missed: int) -> Iterator[str]:
    """Check reads that miss up to `missed` replicas, in the order in which they ended.

    Adds acknowledged before any remaining read began are summed up only once: a long run has thousands of reads and
    thousands of adds.
    """
    reads.sort(key=_return_time)
    first_begun = list(accumulate((read.invoked_at for read in reversed(reads)), min))[::-1]
    counts = deque(sorted(history.counts, key=lambda count: count.invoked_at))
    certain = 0
    unsure = Sums()
    strict = list[Operation]()
    for read, earliest_start in zip(reads, first_begun, strict=True):
        while counts and counts[0].invoked_at <= _return_time(read):
            count = counts.popleft()
            if _must_include(count, missed):
                strict.append(count)
            else:
                unsure.add([_amount(count)])
        certain += sum(_amount(count) for count in strict if _return_time(count) < earliest_start)
        strict = [count for count in strict if _return_time(count) >= earliest_start]
        seen = sum(_amount(count) for count in strict if _return_time(count) < read.invoked_at)
        sums = unsure.with_more(_amount(count) for count in strict if _return_time(count) >= read.invoked_at)
        yield from (f"{read}: {wrong}" for wrong in _value_errors(certain + seen, sums, read.output))


def _value_errors(certain: int, sums: Sums, value: object) -> Iterator[str]:
    wanted = value if isinstance(value, int) else 0
    if wanted - certain not in sums:
        yield f"{certain} {_WRONG_SUM} {sums.count} more adds results in {wanted}"


def _must_include(count: Operation, missed: int) -> bool:
    """Return whether a read that misses `missed` replicas must include this add, once it is acknowledged."""
    assert isinstance(count.input, tuple), "the input of a write is a tuple"
    _, quorum, is_sloppy = count.input
    return count.outcome is Outcome.OK and not is_sloppy and quorum > missed


def _amount(count: Operation) -> int:
    assert isinstance(count.input, tuple) and isinstance(count.input[0], int), "a count has an amount"
    return count.input[0]


def _quorum(read: Operation) -> int:
    assert isinstance(read.input, int), "the input of a read is its quorum"
    return read.input


def _return_time(operation: Operation) -> Instant:
    assert operation.returned_at is not None, "only acknowledged operations are checked"
    return operation.returned_at


Rule = Callable[[Operation], bool]


def check_reads(histories: Iterable[KeyHistory], replicas: int) -> Verdict:
    """Check reads with `replicas` (N) replicas: if R + W > N, a read returns every strict write acknowledged before it.

    Where a client writes a whole value, this holds for the value and not for its elements: the write replaced the older
    value, so a read of the new one may lack the older elements.
    """
    findings: list[str] = []
    excused: set[Excused] = set()
    reads = 0
    for history in histories:
        if history.counts or history.includes:
            reads += len(history.reads)
        if history.counts:
            findings += impossible_reads(history, replicas)
        if history.includes:
            findings += _read_errors(history, replicas)
        excused |= history.excused
    return verdict_of(tuple(findings), excused, checked=Checked(reads, "read"))


def check_final(histories: Iterable[KeyHistory], final: Mapping[str, Value | None]) -> Verdict:
    """Check the final value of each key."""
    findings: list[str] = []
    excused: set[Excused] = set()
    keys = 0
    for history in histories:
        keys += bool(history.counts or history.includes)
        value = final.get(str(history.key))
        errors = list(final_value_errors(history, value)) if history.counts else []
        if history.includes:
            errors += _element_errors(history, value, lambda write: write.outcome is Outcome.OK, lambda write: True)
        findings += (f"key {history.key!r} is {value!r} in the end: {what}" for what in errors)
        excused |= history.excused

    # A wrong sum does not show how many additions it lacks.
    missing = sum(_MISSING in finding for finding in findings)
    has_counters = any(_WRONG_SUM in finding for finding in findings)
    return verdict_of(tuple(findings), excused, None if has_counters else missing, checked=Checked(keys, "key"))


def _read_errors(history: KeyHistory, replicas: int) -> Iterator[str]:
    for read in history.reads:
        assert isinstance(read.input, int) and read.returned_at is not None, (
            "the input of a read is its quorum, and it was acknowledged"
        )
        begun = read.invoked_at
        ended = read.returned_at
        quorum = read.input

        def is_seen(write: Operation, begun: float = begun, quorum: int = quorum) -> bool:
            assert isinstance(write.input, tuple), "the input of a write is a tuple"
            _, write_quorum, is_sloppy, *_ = write.input
            is_over = write.outcome is Outcome.OK and write.returned_at is not None and write.returned_at < begun
            return is_over and not is_sloppy and write_quorum + quorum > replicas

        def may(write: Operation, ended: float = ended) -> bool:
            return write.invoked_at <= ended

        def must(write: Operation) -> bool:
            return is_seen(write) and all(is_seen(later) for later in history.carriers(write) if may(later))

        yield from (f"{read}: {what}" for what in _element_errors(history, read.output, must, may))


def _element_errors(history: KeyHistory, value: object, must: Rule, may: Rule) -> Iterator[str]:
    """Yield the errors in a set: `must` selects the writes it has to reflect, `may` those it can reflect."""
    present: set[str] = set(value) if isinstance(value, tuple) else set()
    for element, include in history.includes.items():
        excludes = history.excludes.get(element, [])
        if element not in present and must(include) and not any(map(may, excludes)):
            yield f"{element} {_MISSING}: {include}"
        if element in present and any(map(must, excludes)):
            if include.output is False:
                yield f"{element} is back: {next(filter(must, excludes))}"
            else:
                history.excused.add(returned_write(include))
    yield from (f"{element} was never added" for element in sorted(present - history.includes.keys()))
    early = (element for element in present & history.includes.keys() if not may(history.includes[element]))
    yield from (f"{element} was added later" for element in sorted(early))
