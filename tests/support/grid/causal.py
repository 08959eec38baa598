"""Scenarios of the conformance grid for the level causal."""

import pytest

from kvstore import errors
from tests.support.grid import remedies
from tests.support.grid.features import LEADER, TRANSACTIONAL, Feature, Kind, Refusal, kinds_with

SIBLINGS = Kind("multileader", "siblings")
REFUSALS = (
    Refusal(frozenset({LEADER, TRANSACTIONAL}), "leave the level out", remedy=remedies.leave_the_level_out),
    Refusal(kinds_with("leaderless"), "for multileader mode", elsewhere=SIBLINGS),
    Refusal(kinds_with("lww"), "use a keyspace with siblings", elsewhere=SIBLINGS),
)
CAUSAL_TRANSACTIONS = Feature('Transactions with `level="causal"`', REFUSALS)
CAUSAL_CONDITIONS = Feature(
    'Conditional writes with `level="causal"`',
    (
        *REFUSALS,
        Refusal(kinds_with("crdt"), "in a causal transaction", remedy=remedies.compare_in_a_causal_transaction),
    ),
)


@CAUSAL_TRANSACTIONS.scenario()
def a_causal_transaction_commits_at_the_last_leader(cell):
    cell.add(cell.here, "{t}cart", "tea")
    cell.settle()
    cell.here.transaction(level="causal").get("{t}cart")
    others = [node for node in cell.cluster.nodes if node != cell.home]
    cell.cluster.kill(*others)
    with cell.here.transaction(level="causal") as tx:
        cell.add(tx, "{t}order", tx.get("{t}cart"))
        tx.delete("{t}cart")
    for node in others:
        cell.cluster.start(node, wait=False)
    cell.cluster.wait_ready()
    cell.until(lambda: dict(cell.there.scan()) == {b"{t}order": "tea"})


@CAUSAL_TRANSACTIONS.scenario()
def causal_transactions_at_one_leader_lose_no_update(cell):
    async def increment(tx):
        await cell.add(tx, "count", await tx.get("count", 0) + 1)

    cell.together(*(cell.async_space(cell.home).run_transaction(increment, level="causal") for _ in range(5)))
    cell.settle()
    assert cell.here.get("count") == 5


@CAUSAL_CONDITIONS.scenario()
def a_causal_condition_covers_all_siblings(cell):
    first = cell.add(cell.here, "a", "x" if cell.kind.policy == "crdt" else [1])
    second = cell.here.put("a", [2], if_version=first, level="causal")
    cell.here.put("a", [3])
    for condition in ({"if_version": second}, {"if_absent": True}):
        with pytest.raises(errors.PreconditionFailed) as failed:
            cell.here.put("a", [4], level="causal", **condition)
    assert cell.here.delete("a", if_version=failed.value.current, level="causal")
    assert not cell.here.exists("a")
