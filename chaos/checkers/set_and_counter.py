"""Grow-only sets and counters: no acknowledged update is lost, and no value appears that was never added."""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Hashable, Iterable, Set
from itertools import accumulate

from chaos.checkers.verdict import Answer, Checked, Verdict, verdict_of
from chaos.history import Instant, Operation, Outcome

_SHOWN_MAX = 5  # elements named in a finding


def check_set(operations: Iterable[Operation], *, twice_is_wrong: bool = False) -> Verdict:
    """Check the last read: it has every element whose add was acknowledged before it, and no element that was never
    added.

    Earlier reads are not checked: an element they lacked may have appeared later. Raises ValueError for operations
    other than add and read.
    """
    adds, reads = _split(operations)
    if not reads:
        return Verdict(Answer.UNKNOWN, ("the set was never read",))
    last = max(reads, key=lambda read: read.invoked_at)
    elements = tuple(last.output) if isinstance(last.output, tuple | frozenset) else ()
    tried = {add.input for add in adds}
    acknowledged = {add.input for add in adds if add.returned_at is not None and add.returned_at < last.invoked_at}
    findings = []
    if lost := acknowledged.difference(elements):
        findings.append(f"{len(lost)} acknowledged and lost: {_format_elements(lost)}")
    if unknown := set(elements) - tried:
        findings.append(f"{len(unknown)} that were never added: {_format_elements(unknown)}")
    twice = {element for element, count in Counter(elements).items() if count > 1} if twice_is_wrong else set()
    if twice:
        findings.append(f"{len(twice)} more than once: {_format_elements(twice)}")
    return verdict_of(tuple(findings), checked=Checked(len(acknowledged.union(elements)), "element"))


def check_counter(operations: Iterable[Operation]) -> Verdict:
    """Check every read: it counts all adds acknowledged before it began, and any subset of the concurrent ones.

    Raises ValueError for operations other than add and read, and for amounts that are not integers.
    """
    adds, reads = _split(operations)
    invoked = [(add.invoked_at, _amount(add)) for add in adds]
    done = [(add.returned_at, _amount(add)) for add in adds if add.returned_at is not None]
    gained, spent = (_Sums((at, pick(amount, 0)) for at, amount in invoked) for pick in (max, min))
    surely_gained, surely_spent = (_Sums((at, pick(amount, 0)) for at, amount in done) for pick in (max, min))
    findings = []
    for read in reads:
        assert read.returned_at is not None, "only acknowledged reads are checked"
        low = surely_gained.before(read.invoked_at) + spent.until(read.returned_at)
        high = gained.until(read.returned_at) + surely_spent.before(read.invoked_at)
        if not isinstance(read.output, int) or not low <= read.output <= high:
            findings.append(f"not between {low} and {high}: {read}")
    return verdict_of(tuple(findings), checked=Checked(len(reads), "read"))


class _Sums:
    """Cumulative sums of amounts by the instant from which they count."""

    def __init__(self, amounts: Iterable[tuple[Instant, int]]) -> None:
        ordered = sorted(amounts)
        self._instants = [at for at, _ in ordered]
        self._sums = list(accumulate((amount for _, amount in ordered), initial=0))

    def before(self, now: Instant) -> int:
        return self._sums[bisect_left(self._instants, now)]

    def until(self, now: Instant) -> int:
        return self._sums[bisect_right(self._instants, now)]


def _split(operations: Iterable[Operation]) -> tuple[list[Operation], list[Operation]]:
    """Return the adds that may have happened, and the acknowledged reads."""
    adds: list[Operation] = []
    reads: list[Operation] = []
    for operation in operations:
        if operation.kind not in ("add", "read"):
            raise ValueError(f"only add and read are supported, not {operation.kind!r}: {operation}")
        if operation.kind == "add" and operation.outcome is not Outcome.FAILED:
            adds.append(operation)
        elif operation.kind == "read" and operation.outcome is Outcome.OK:
            reads.append(operation)
    return adds, reads


def _amount(add: Operation) -> int:
    if not isinstance(add.input, int):
        raise ValueError(f"a counter adds integers: {add}")
    return add.input


def _format_elements(elements: Set[Hashable]) -> str:
    shown = ", ".join(sorted(map(repr, elements))[:_SHOWN_MAX])
    return shown + (", …" if len(elements) > _SHOWN_MAX else "")
