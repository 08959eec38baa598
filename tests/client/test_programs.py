"""Hypothesis writes programs for the public API, and a reference that shares no code with kvstore explains them.

`KVSTORE_PROGRAMS=2000` with `--hypothesis-profile explore` runs more of each kind and style, and new ones.
"""

import os
from inspect import getattr_static, isfunction
from pprint import pformat

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvstore.client.sync.batch import Batch
from kvstore.client.sync.mapping import SpaceMapping
from kvstore.client.sync.session import Session
from kvstore.client.sync.transaction import Transaction
from tests.support.programs.grammar import FORMS, IN_TRANSACTIONS, KINDS, plain_calls, programs
from tests.support.programs.orders import first_unexplained_step
from tests.support.programs.run import observe

PROGRAMS = int(os.environ.get("KVSTORE_PROGRAMS", 60))
NOT_DRAWN = {
    "they read and write no keys": "info where partitions keyspace remaining",
    "they show how keys are stored": "replicas why_not_gc history outcome",
    "they wait, and have workloads in the chaos harness": "watch mirror lock lease election queue",
    "they are loops over drawn calls": "parameters to_arrow write_arrow keys values",
    "they take the path of `set`, and tests/crdt has their rules": "register multi_register flag maximum minimum map",
}


@pytest.mark.parametrize("style", ["tasks", "threads"])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.timeout(5 * PROGRAMS)
@settings(max_examples=PROGRAMS, suppress_health_check=list(HealthCheck), report_multiple_bugs=False)
@given(data=st.data())
def test_some_order_of_the_calls_explains_all_results(kind, style, data):
    program = data.draw(programs(kind, style))
    observed = observe(program)

    step = first_unexplained_step(program, observed)
    assert step is None, pformat((program.steps[step], observed), width=200)


def test_each_public_data_method_is_drawn_or_has_a_reason():
    plain = {name for kind in KINDS for name in plain_calls(kind, "threads", is_alone=True)}
    in_transactions = {name for names in IN_TRANSACTIONS.values() for name in names}
    drawn = {
        Session: {name.partition(":")[0] for name in plain} | {*FORMS, "space", "session", "with_options"},
        Transaction: {name.partition(":")[0] for name in in_transactions} | {"commit", "rollback", "space"},
        SpaceMapping: {name.removeprefix("mapping:") for name in plain if name.startswith("mapping:")} | {"update"},
        Batch: {"put", "delete", "send"},
    }
    excluded = set(" ".join(NOT_DRAWN.values()).split())

    for kind, names in drawn.items():
        methods = {name for name in dir(kind) if not name.startswith("_") and isfunction(getattr_static(kind, name))}
        assert methods - names - excluded == set(), kind
