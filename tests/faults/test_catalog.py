"""Every fault of the catalog can be drawn, undone, and written to a schedule."""

from random import Random

import pytest

from chaos import schedules
from chaos.schedules import Schedule, ScheduledFault
from kvstore.core.ids import NodeId, ReplicaSetId
from kvstore.faults.catalog import FAULT_SETS, FAULTS, ClusterState, parse_choices

NODES = [NodeId(f"n{number}") for number in range(1, 6)]


@pytest.mark.parametrize("name", FAULTS)
@pytest.mark.parametrize("seed", range(5))
def test_every_fault_of_the_catalog_fits_into_a_schedule(name: str, seed: int) -> None:
    state = ClusterState(NODES, {ReplicaSetId(3): NODES[1]} if seed % 2 else {}, Random(seed))
    strike = FAULTS[name].draw_action(state)
    faults = tuple(ScheduledFault(float(at), fault) for at, fault in enumerate((*strike.faults, *strike.undo)))
    assert faults
    assert schedules.parse(schedules.to_toml(Schedule(faults))).faults == faults


def test_a_set_is_drawn_as_often_as_a_single_fault() -> None:
    assert parse_choices(["kill", "partition", "kill"]) == (("kill",), FAULT_SETS["partition"][1])
    with pytest.raises(ValueError, match="there is no fault rain; there are: kill"):
        parse_choices(["rain"])


def test_a_leader_is_isolated_if_there_is_one() -> None:
    strike = FAULTS["isolate-leader"].draw_action(ClusterState(NODES, {ReplicaSetId(3): NODES[1]}, Random(1)))
    assert all(NODES[1] in link for link in strike.faults[0].links)  # type: ignore[union-attr]
