"""Lets the nodes of a test fold siblings as those of release 1.0 do, whose folds are stored and still arrive."""

from kvstore.clocks.causality import Dot, after_write, write_order
from kvstore.replication.leaderless import writes as leaderless_writes
from kvstore.replication.multileader import writes as multileader_writes
from kvstore.replication.multileader.change_sets import Change
from kvstore.replication.multileader.record_changes import apply_own_write

SURPLUS = 8
"""A write that leaves more siblings than this folds the older half."""


def fold_of(merger, siblings, written, dot, wall):
    """Return the fold of the surplus siblings and the context that it replaces, or None."""
    if merger is None or len(siblings) <= SURPLUS:
        return None

    newest = sorted(siblings, key=write_order)[-SURPLUS // 2 :]
    apart = [written, *(each.dot for each in newest)]
    parts = [each for each in siblings if all(each.counter < count for actor, count in apart if actor == each.actor)]
    if len(parts) < 2:
        return None
    return merger.build_fold(parts, dot, wall), dict(sorted(each.dot for each in parts))


def fold_as_release_1_0(monkeypatch):
    def write_and_fold(state, now, request, proposals):
        rulings = write(state, now, request, proposals)
        for key in sorted({each.command.key for each in proposals}):
            known = state.table.known(key)
            written, dot = Dot(state.actor, state.counter), Dot(state.actor, state.counter + 1)
            if fold := fold_of(state.settings.merger, known.siblings, written, dot, now.wall):
                change = Change(key, *fold)
                apply_own_write(state, change, state.settings.policy.after(known, change))
        return rulings

    def resolve_and_fold(state, request, proposal, sibling, wall):
        resolution = resolve(state, request, proposal, sibling, wall)
        dot = Dot(sibling.actor, sibling.counter + 1)
        fold = fold_of(state.settings.merger, resolution.after.siblings, sibling.dot, dot, wall)
        return (
            resolution._replace(after=after_write(resolution.after, *fold), counter=dot.counter) if fold else resolution
        )

    write, resolve = multileader_writes._write, leaderless_writes._resolve
    monkeypatch.setattr(multileader_writes, "_write", write_and_fold)
    monkeypatch.setattr(leaderless_writes, "_resolve", resolve_and_fold)
