"""The options `--distance` and `--leader-zone` of `kvstore local up`."""

import pytest

from kvstore.cli.context import CommandRefused
from kvstore.cli.zone_options import distances_of, leader_zone_settings
from kvstore.faults.distances import Distances

ZONES = {"z1", "z2", "z3"}


def test_the_distance_of_a_pair_overrides_that_of_all_zones():
    distances = Distances({"n1": "z1", "n2": "z2", "n3": "z3", "n4": "z1"})
    for distance in distances_of("z3:z1=0.2s, 80ms", ZONES):
        distances.add(distance)
    assert [distances.one_way_us("n1", node) for node in ("n2", "n3", "n4")] == [40_000, 100_000, 0]


@pytest.mark.parametrize("text", ["", "far", "80", "-5ms", "z1=5ms", "z1:z1=5ms", "z1:eu=5ms", "z1:z2:z3=5ms"])
def test_a_wrong_distance_is_refused(text):
    with pytest.raises(CommandRefused, match="write 80ms"):
        distances_of(text, ZONES)


@pytest.mark.parametrize(("zone", "has_files", "advice"), [("eu", False, "z1, z2, z3"), ("z1", True, "in the file")])
def test_a_leader_zone_without_effect_is_refused(zone, has_files, advice):
    with pytest.raises(CommandRefused, match=advice):
        leader_zone_settings(zone, ZONES, has_files=has_files)


def test_the_refusal_shows_that_a_number_without_a_unit_means_seconds():
    with pytest.raises(CommandRefused, match="not 80 s; write 80ms"):
        distances_of("80", ZONES)
