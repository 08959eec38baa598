"""Invariants of the rules that decide a write (`kvstore/replication/write_rules.py`), checked at each ruling.

A history shows a wrong ruling only if a concurrent write meets it. These checks need no such luck. Plain puts on the
fast paths are not seen here; tests compare those paths with the rules.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from msgspec.structs import replace

from chaos.mutations.patching import replaced
from chaos.simulation.checks.oracle import Violation
from kvstore.clocks.causality import Sibling, Versions, covers
from kvstore.core.ids import Instant
from kvstore.replication.leaderless import writes as leaderless_writes
from kvstore.replication.multileader import writes as multileader_writes
from kvstore.replication.write_rules import Proposal, Request, Ruling, Writer, decide_batch

CHECK: Final = "writes follow their rules"


@contextmanager
def checked_rulings() -> Iterator[None]:
    """Check all rulings inside the context. Raise Violation at its end, where no node can catch it."""
    findings: list[str] = []

    def decide(writer: Writer, now: Instant, request: Request, proposals: Sequence[Proposal], *rest: Any) -> Any:
        rulings = decide_batch(writer, now, request, proposals, *rest)
        for rule in _broken_rules(writer, request, proposals, rulings):
            findings.append(f"{rule}: {[each.command.key for each in proposals]}, {[each.result for each in rulings]}")
        return rulings

    with replaced(leaderless_writes, "decide_batch", decide), replaced(multileader_writes, "decide_batch", decide):
        yield
    if findings:
        raise Violation(CHECK, findings[0])


def _broken_rules(
    writer: Writer, request: Request, proposals: Sequence[Proposal], rulings: Sequence[Ruling]
) -> Iterator[str]:
    remembered = [writer.table.outcome(request.client, each.command.sequence) is not None for each in proposals]
    is_one_write = request.atomic and writer.settings.lww

    counter = writer.counter
    latest: dict[bytes, Versions] = {}
    for proposal, ruling, is_remembered in zip(proposals, rulings, remembered, strict=True):
        if is_remembered and not ruling.is_accepted:
            yield "the retry of a write is refused"
        if ruling.write is None:
            if ruling.is_accepted and not is_remembered:
                yield "a command is acknowledged and not written"
            continue

        sibling = ruling.write.sibling
        if sibling.dot != (writer.actor, counter + 1) or covers(proposal.known.context, sibling.dot):
            yield "a write does not take the next unused dot"
        counter = ruling.write.counter

        if all(remembered) or (is_remembered and not is_one_write):
            yield "a remembered operation is written again"
        is_first_attempt = not request.attempt.is_retry and not any(remembered)
        before = latest.get(proposal.command.key, proposal.known)
        after = latest[proposal.command.key] = ruling.after
        if renewed := ruling.write.renewed:  # its `sibling` only carries a dot, and is not stored
            if _without_expiry(after) != _without_expiry(before):
                yield "a renewal changes more than the expiry"
            if not all(each in after.siblings for each in renewed):
                yield "a renewal loses against an expiry of its own replica"
        elif writer.settings.lww and is_first_attempt and after.siblings != (sibling,):
            yield "a new write loses against a value of its own replica"

    timestamps = [each.write.sibling.timestamp for each in rulings if each.write is not None]
    if request.atomic and len({each.is_accepted for each in rulings}) > 1:
        yield "a part of an atomic batch is refused"
    if request.atomic and len(set(timestamps)) > 1:
        yield "an atomic batch has several timestamps"
    if is_one_write and 0 < len(timestamps) < len(rulings):
        yield "a part of an atomic batch competes alone"


def _without_expiry(versions: Versions) -> list[Sibling]:
    return [replace(each, expires=0, renewed=0) for each in versions.siblings]
