"""The conformance grid: in each kind of keyspace a scenario passes, or is refused with advice that works.

The scenarios are in tests/support/grid, from which docs/reference/features.md is generated.
"""

import inspect
import re
from contextlib import closing
from itertools import cycle

import pytest

from kvstore.client.api.space import AsyncSpace
from kvstore.client.sync.space import Space
from kvstore.testing import SimCluster
from tests.support.grid.cell import Cell
from tests.support.grid.features import KINDS, LEADER, MODES, POLICIES, TRANSACTIONAL, Kind
from tests.support.grid.rows import FEATURES

WITHOUT_DATA = {"space", "with_options", "info", "begin_transaction"}
"""Public calls of a space that read and write no key."""

OF_MEGABYTES = re.compile(r"\d_mb|largest_value")
"""Matches the names of scenarios about the size of writes."""

OF_CONTINUITY = re.compile(r"consumer|a_watch_outlasts|a_mirror_follows|its_writes_across|continues_at_its_cursor")
"""Matches the names of long scenarios in which a reader continues after restarts, or after another reader."""


def cells():
    """Yield all cells. Scenarios about sizes or continuity are expensive and depend little on the conflict policy. So
    each of them takes another policy in each mode, and leaves the others to `-m heavy`.
    """
    policies = cycle(POLICIES)
    for feature in FEATURES:
        for scenario in feature.scenarios:
            is_expensive = OF_MEGABYTES.search(scenario.__name__) or OF_CONTINUITY.search(scenario.__name__)
            chosen = {Kind(mode, next(policies)) for mode in MODES[1:]} if is_expensive else set(KINDS)

            for kind in KINDS:
                # A refusal is cheap, and the kinds without a policy have code of their own.
                is_usual = kind in chosen or kind in (LEADER, TRANSACTIONAL) or feature.refusal_in(kind)
                marks = () if is_usual else pytest.mark.heavy
                yield pytest.param(feature, scenario, kind, id=f"{scenario.__name__}-{kind}", marks=marks)


@pytest.mark.parametrize(("feature", "scenario", "kind"), list(cells()))
def test_cell(feature, scenario, kind, tmp_path):
    refusal = feature.refusal_in(kind)
    with SimCluster(seed=f"{scenario.__name__} {kind}") as cluster, closing(Cell(cluster, kind, tmp_path)) as cell:
        if refusal is None:
            scenario(cell)
        else:
            with pytest.raises(refusal.error, match=refusal.advice) as raised:
                scenario(cell)
            assert not raised.value.maybe_applied
            if refusal.remedy and scenario is next(iter(feature.scenarios)):
                refusal.remedy(cell)


def test_each_refusal_has_a_remedy_or_leads_to_a_cell_that_passes():
    for feature in FEATURES:
        for refusal in feature.refusals:
            assert refusal.remedy or refusal.elsewhere, feature.title
            assert refusal.elsewhere is None or feature.refusal_in(refusal.elsewhere) is None, feature.title


def test_each_public_data_call_has_a_row():
    members = [*inspect.getmembers(Space), *inspect.getmembers(AsyncSpace)]
    calls = {name for name, member in members if inspect.isfunction(member) or isinstance(member, property)}
    public = {name for name in calls if not name.startswith("_")}
    assert public - {call for feature in FEATURES for call in feature.calls} == WITHOUT_DATA


def test_each_scenario_makes_the_calls_that_it_stands_for():
    for feature in FEATURES:
        assert feature.scenarios, feature.title
        for scenario, calls in feature.scenarios.items():
            source = inspect.getsource(scenario)
            assert [call for call in calls if f".{call}(" not in source and f".{call}." not in source] == []
