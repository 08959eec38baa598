"""Programs use the public API, and a reference that shares no code with kvstore explains their results.

The short ones are enumerated, and Hypothesis draws longer ones. `KVSTORE_PROGRAMS=200` with
`--hypothesis-profile explore` draws more for each kind of keyspace, and new ones.
"""

import os
from inspect import getattr_static, isfunction
from itertools import combinations_with_replacement, product
from pprint import pformat

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvstore.client.sync.batch import Batch
from kvstore.client.sync.mapping import SpaceMapping
from kvstore.client.sync.session import Session
from kvstore.client.sync.transaction import Transaction
from tests.support.programs import enumerated
from tests.support.programs.consumers import check_visits, visits
from tests.support.programs.drawn import worlds_and_programs
from tests.support.programs.grammar import (
    FORMS,
    KINDS,
    KINDS_WITH_TTL,
    Kind,
    World,
    calls_in_transactions,
    container_of,
    parts_of,
    plain_calls,
    states_of,
)
from tests.support.programs.orders import first_unexplained_step
from tests.support.programs.rewrites import check_rewrites
from tests.support.programs.run import observe
from tests.support.seeds import heavy_after

PROGRAMS = int(os.environ.get("KVSTORE_PROGRAMS", 25))
LEADER = Kind("leader")
NOT_CALLED = {
    "they read and write no keys": "info where partitions keyspace remaining claims claim_of",
    "they show how keys are stored": "replicas why_not_gc history outcome",
    "they wait, and have workloads in the chaos harness": "watch mirror lock lease election queue",
    "they are loops over other calls": "parameters to_arrow write_arrow keys values",
    "they take the path of `set`, and tests/crdt has their rules": "register multi_register flag maximum minimum map",
}

each_kind = pytest.mark.parametrize("kind", KINDS, ids=str)


def check(world, programs):
    """Assert that some order of its calls explains the results of each program. Return each with its results."""
    programs = list(programs)
    runs = list(zip(programs, observe(world, programs), strict=True))
    assert runs

    failures = []
    for program, observed in runs:
        assert {part.number for part in parts_of(program)} <= observed.results.keys(), "a call did not run"
        if (step := first_unexplained_step(world.kind, program, observed)) is not None:
            failures.append(f"no order explains step {step} of\n{pformat((program, observed), width=200)}")
    if failures:
        pytest.fail("\n\n".join([f"{len(failures)} of {len(runs)} programs fail in {world}", *failures[:3]]))
    return runs


@each_kind
def test_each_call_in_each_state_of_its_key(kind):
    check(World(kind), enumerated.single_calls(kind, states_of(kind)))


@pytest.mark.parametrize("kind", KINDS_WITH_TTL, ids=str)
def test_each_call_in_a_keyspace_with_a_ttl(kind):
    check(World(kind), enumerated.single_calls(kind, ["missing", "expiring"]))


def _variants_of_pairs():
    """CI runs one variant for each kind, and more for those whose calls are atomic."""
    for kind, state, client in product(KINDS, ("expiring", "missing"), ("second", "first")):
        has_atomic_calls = kind.mode == "leader" or kind.conflicts == "crdt"
        is_in_ci = client == "second" if state == "expiring" else client == "first" and has_atomic_calls
        yield pytest.param(kind, state, client, marks=() if is_in_ci else pytest.mark.heavy)


@pytest.mark.parametrize(("kind", "state", "client"), list(_variants_of_pairs()), ids=str)
def test_each_pair_of_concurrent_calls(kind, state, client):
    runs = check(World(kind), enumerated.pairs_of_calls(kind, state, client))

    overlapped = set()
    for program, observed in runs:
        beginnings, ends = zip(*observed.spans.values(), strict=True)
        if max(beginnings) <= min(ends):
            overlapped.add(tuple(call.name for call in parts_of(program)))

    for one, other in combinations_with_replacement(plain_calls(kind, is_alone=False), 2):
        assert (one, other) in overlapped or container_of(one) != container_of(other)


@each_kind
def test_each_call_around_an_expiry(kind):
    check(World(kind), enumerated.calls_around_an_expiry(kind))


@pytest.mark.parametrize("seed", heavy_after(2, range(6)))
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_watched_key_that_is_rewritten_after_each_of_many_expiries(mode, seed):
    check_rewrites(World(Kind(mode, "siblings"), seed=seed))


@each_kind
def test_each_call_after_a_distant_write(kind):
    check(World(kind, is_distant=True), enumerated.calls_after_a_distant_write(kind))


@pytest.mark.parametrize("kind", heavy_after(2, KINDS), ids=str)
def test_each_call_that_overtakes_a_distant_write(kind):
    check(World(kind, is_distant=True, has_direct_route=True), enumerated.calls_after_a_distant_write(kind))


@each_kind
def test_each_call_at_a_stale_replica(kind):
    check(World(kind), enumerated.calls_at_a_stale_replica(kind))


@pytest.mark.parametrize("kind", [kind for kind in KINDS if calls_in_transactions(kind)], ids=str)
@pytest.mark.parametrize(
    "family",
    [
        enumerated.pairs_in_one_transaction,
        enumerated.pairs_of_transactions,
        enumerated.write_skews,
        enumerated.audits,
        enumerated.endings_of_transactions,
        enumerated.nested_transactions,
        enumerated.side_calls_in_retried_functions,
        enumerated.plain_calls_in_blocks,
        enumerated.vanishing_clients,
    ],
)
def test_transactions(family, kind):
    check(World(kind), family(kind))


def test_each_call_beside_a_transaction():
    check(World(LEADER), enumerated.calls_beside_a_transaction(LEADER))


def test_updates_of_a_busy_key():
    check(World(LEADER, is_distant=True), enumerated.updates_of_a_busy_key())


@pytest.mark.parametrize("kind", [LEADER, Kind("leaderless", "siblings")], ids=str)
def test_a_slow_transaction_keeps_its_locks(kind):
    for _, observed in check(World(kind), enumerated.slow_transactions(kind)):
        assert "TransactionConflict" not in observed.results.values()


@each_kind
@pytest.mark.timeout(10 * PROGRAMS)
@settings(max_examples=PROGRAMS, suppress_health_check=list(HealthCheck), report_multiple_bugs=False)
@given(data=st.data())
def test_drawn_programs(kind, data):
    world, program = data.draw(worlds_and_programs(kind))
    check(world, [program])


@pytest.mark.parametrize("kind", [LEADER, Kind("leaderless", "siblings"), Kind("multileader", "siblings")], ids=str)
@pytest.mark.timeout(10 * PROGRAMS)
@settings(max_examples=PROGRAMS // 2, suppress_health_check=list(HealthCheck), report_multiple_bugs=False)
@given(program=st.lists(visits, min_size=2, max_size=5), snapshot=st.booleans())
def test_consumers_that_stop_at_any_point(kind, program, snapshot):
    check_visits(World(kind), program, snapshot=snapshot)


def test_each_public_data_method_is_called_or_has_a_reason():
    plain = {name for kind in KINDS for name in plain_calls(kind)}
    in_transactions = {name for kind in KINDS for name in calls_in_transactions(kind)}
    called = {
        Session: {name.partition(":")[0] for name in plain} | {*FORMS, "space", "session", "with_options"},
        Transaction: {name.partition(":")[0] for name in in_transactions} | {"commit", "rollback", "space"},
        SpaceMapping: {name.removeprefix("mapping:") for name in plain if name.startswith("mapping:")} | {"update"},
        Batch: {"put", "delete", "send"},
    }
    excluded = set(" ".join(NOT_CALLED.values()).split())

    for kind, names in called.items():
        methods = {name for name in dir(kind) if not name.startswith("_") and isfunction(getattr_static(kind, name))}
        assert methods - names - excluded == set(), kind
