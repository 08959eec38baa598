"""Siblings of a read are concurrent: none was replaced, refused or never written, and none appears twice.

This holds for every read, whatever its quorum: neither the versions of one replica nor the merged versions of several
contain both a write and another one whose client had read it. Whether a concurrent version is missing is checked by
`regular` and `leaderless_durability`, since only some reads and the final state guarantee that.
"""

from collections.abc import Iterable, Iterator

from chaos.checkers.excuses import Excused
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Instant
from chaos.models.causal_register import KeyHistory, Version


def check(histories: Iterable[KeyHistory], *, lww: bool = False) -> Verdict:
    """Check every read. With `lww` (last writer wins) a key never has more than one version."""
    findings = []
    excused: set[Excused] = set()
    reads = 0
    for history in histories:
        reads += len(history.reads)
        for read in history.reads:
            findings += [
                f"{finding}, in {read.operation}"
                for finding in sibling_errors(history, read.versions, read.returned_at, lww)
            ]
        excused |= history.excused
    return verdict_of(tuple(findings), excused, checked=Checked(reads, "read"))


def sibling_errors(history: KeyHistory, versions: tuple[Version, ...], at: Instant | None, lww: bool) -> Iterator[str]:
    """Yield the errors in these versions, read together at `at` (None: in the final state)."""
    where = f"key {history.key!r}:"
    names = [name for name, _, _ in versions]
    if len(set(names)) < len(names):
        yield f"{where} one write is several siblings"
    if lww and len(versions) > 1:
        yield f"{where} {len(versions)} siblings although the last writer wins"

    for name, _, is_tombstone in versions:  # a retry has its own timestamp
        number = history.indexes.get(name)
        if number is None:
            yield f"{where} {name!r} was never written"
            continue
        write = history.writes[number]
        if at is not None and write.operation.invoked_at > at:
            yield f"{where} {name!r} is read before it is written"
        if write.is_refused:
            yield f"{where} a refused write is present: {write.operation}"
        # An expired value is read as a tombstone.
        if write.is_delete is not is_tombstone and not (is_tombstone and write.ttl_ms):
            yield f"{where} {name!r} has become {'a tombstone' if is_tombstone else 'a value'}"

    for by, replaced in history.find_returned(versions, history.set_of(versions), lww=False).items():
        yield f"{where} {history.describe(replaced)} is present beside its replacement: {history.describe(1 << by)}"
