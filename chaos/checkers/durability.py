"""Durability: the final value of a key is its last acknowledged write, or a later one.

"Later" is what clients can observe: of two acknowledged writes the second is later if it was invoked after the first
had returned. A write of unknown outcome may have happened at any time from its invocation on, so it is never too old.
The check takes linear time. It does not depend on the search of `linearizable`, which finds a lost write only if a
client reads the key.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping

from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome
from chaos.models.register import is_write, written_value

ABSENT = None


def check(
    operations: Iterable[Operation],
    final: Mapping[Hashable, Hashable],
    *,
    initial: Callable[[Hashable], Hashable] = lambda key: ABSENT,
) -> Verdict:
    """Check register operations against the value of each key after all faults are healed and every client has stopped.

    A key that is not in `final` is absent (None). `initial` returns the value of a key before the history.
    """
    writes: dict[Hashable, list[Operation]] = {}
    for operation in operations:
        if is_write(operation):
            writes.setdefault(operation.key, []).append(operation)

    findings: list[str] = []
    lost_writes = 0
    keys = dict.fromkeys((*writes, *final))
    for key in keys:
        finding = _check_key(key, writes.get(key, []), final.get(key, ABSENT), initial(key))
        if finding:
            findings.append(finding)
            lost_writes += _count_lost(writes.get(key, []), final.get(key, ABSENT))
    return verdict_of(tuple(findings), lost_writes=lost_writes, checked=Checked(len(keys), "key"))


def _count_lost(writes: list[Operation], held: Hashable) -> int:
    """Return the number of acknowledged writes that began after the final value was written."""
    sources = [write for write in writes if write.outcome is not Outcome.FAILED and written_value(write) == held]
    return sum(
        all(source.returned_at is not None and source.returned_at < write.invoked_at for source in sources)
        for write in writes
        if write.outcome is Outcome.OK
    )


def _check_key(key: Hashable, writes: list[Operation], held: Hashable, initial: Hashable) -> str:
    acknowledged = [write for write in writes if write.outcome is Outcome.OK]
    newest = max(acknowledged, key=lambda write: write.invoked_at, default=None)
    if newest is None and held == initial:
        return ""
    sources = [write for write in writes if written_value(write) == held]
    possible = [write for write in sources if write.outcome is not Outcome.FAILED]
    if any(newest is None or write.returned_at is None or write.returned_at >= newest.invoked_at for write in possible):
        return ""
    if possible or held == initial:
        return f"key {key!r} holds {held!r}, older than the acknowledged {newest}"
    if sources:
        return f"key {key!r} holds {held!r}, of a write that failed: {sources[0]}"
    return f"key {key!r} holds {held!r}, which was never written"
