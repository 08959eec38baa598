"""Reads the options of `kvstore local up` that concern zones, so that a mistake is refused before a node starts."""

from collections.abc import Collection

from kvstore.cli.context import CommandRefused
from kvstore.core.errors import InvalidRequest
from kvstore.core.text_format import format_names, seconds_from
from kvstore.faults.distances import Distance


def distances_of(text: str | None, zones: Collection[str]) -> list[Distance]:
    """Parse `--distance`. A distance for all zones comes first, so that those of pairs override it."""
    if text is None:
        return []
    distances = [_distance_of(part.strip(), zones) for part in text.split(",")]
    return sorted(distances, key=lambda distance: len(distance.zones))


def _distance_of(text: str, zones: Collection[str]) -> Distance:
    pair, _, duration = text.rpartition("=")
    try:
        distance = Distance(1000 * seconds_from(duration), tuple(pair.split(":")) if pair else ())
        distance.check(zones)
    except (InvalidRequest, ValueError) as error:
        raise CommandRefused(f"--distance {text}: {error}; write 80ms, or ZONE:ZONE=80ms") from error
    return distance


def leader_zone_settings(zone: str | None, zones: Collection[str], *, has_files: bool) -> dict[str, dict[str, str]]:
    """Return the settings of the nodes for `--leader-zone`. `has_files`: they come from existing files instead."""
    if zone is None:
        return {}
    if has_files:
        raise CommandRefused("--leader-zone is for a new cluster without --file: set raft.leader_zone in the file")
    if zone not in zones:
        raise CommandRefused(f"--leader-zone {zone}: expected one of {format_names(zones)}")
    return {"raft": {"leader_zone": zone}}
