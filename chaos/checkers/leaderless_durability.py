"""Durability of leaderless keys: no acknowledged write is lost, and replaced or deleted values do not return.

When all faults are healed and every replica has every write, a key holds exactly the writes that no other write has
replaced. Each acknowledged write is among them, or a write whose client had read it, directly or through other writes.
If the last writer wins, a write with a larger timestamp is enough. A write of unknown outcome may be there or not.
"""

from collections.abc import Hashable, Iterable, Iterator, Mapping

from chaos.checkers.excuses import Excused
from chaos.checkers.siblings import sibling_errors
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.models.causal_register import KeyHistory, Version


def check(
    histories: Iterable[KeyHistory], final: Mapping[Hashable, tuple[Version, ...]], *, lww: bool = False
) -> Verdict:
    """Check the final versions of each key, tombstones included. A key that is not in `final` was never written."""
    findings: list[str] = []
    writes = 0
    lost_writes = 0
    judged_keys = set()
    excused: set[Excused] = set()

    for history in histories:
        judged_keys.add(history.key)
        versions = final.get(history.key, ())
        history.learn_timestamps(versions)
        findings += (f"{finding}, in the final state" for finding in sibling_errors(history, versions, None, lww))
        findings += _returned_versions(history, versions, lww)

        # A set of writes is a number with one bit for each.
        acknowledged = sum(1 << index for index, write in enumerate(history.writes) if write.is_acknowledged)
        writes += acknowledged.bit_count()
        missing = history.find_missing(acknowledged, versions, lww)
        if missing:
            lost_writes += missing.bit_count()
            left = ", ".join(repr(name) for name, _, _ in versions) or "nothing"
            findings.append(f"key {history.key!r}: lost: {history.describe(missing)}; left: {left}")
        excused |= history.excused

    findings += (
        f"key {key!r}: {versions} were never written" for key, versions in final.items() if key not in judged_keys
    )
    return verdict_of(tuple(findings), excused, lost_writes, checked=Checked(writes, "write"))


def _returned_versions(history: KeyHistory, versions: tuple[Version, ...], lww: bool) -> Iterator[str]:
    """Yield the versions that are present although an acknowledged write or delete has replaced them."""
    acknowledged = sum(1 << index for index, write in enumerate(history.writes) if write.is_acknowledged)
    for index, back in history.find_returned(versions, acknowledged, lww).items():
        write = history.writes[index]
        done = "deleted" if write.is_delete else "replaced"
        yield f"key {history.key!r}: {history.describe(back)} returned after it was {done} by {write.operation}"
