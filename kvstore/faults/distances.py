"""Distances between the zones of a simulated or local cluster.

A distance is no fault: it adds to the delays that are injected, and stays when the network is healed.
"""

from collections.abc import Collection
from typing import Final

import msgspec

from kvstore.core.errors import InvalidRequest
from kvstore.faults.units import MILLI, Micros

ROUND_TRIP_MS_MAX: Final = 2_000


class Distance(msgspec.Struct, frozen=True):
    """The round trip between two zones; without `zones`, between any two."""

    round_trip_ms: float
    zones: tuple[str, ...] = ()

    def check(self, known: Collection[str]) -> None:
        """Raise InvalidRequest unless a cluster with the `known` zones can have this distance."""
        given_ms = self.round_trip_ms
        if not isinstance(given_ms, int | float):
            raise InvalidRequest(f"a distance is a round trip as a number of milliseconds, not {given_ms!r}")
        if not 0 <= given_ms <= ROUND_TRIP_MS_MAX:
            raise InvalidRequest(
                f"a distance is a round trip of 0 to {ROUND_TRIP_MS_MAX} ms, not {given_ms / 1_000:g} s"
            )
        if self.zones and (len(self.zones) != 2 or len(set(self.zones) & set(known)) != 2):
            names = ", ".join(sorted(set(known)))
            given = " and ".join(map(str, self.zones))
            raise InvalidRequest(f"a distance lies between two of the zones {names}, not between {given}")

    def __str__(self) -> str:
        return f"round trip {self.round_trip_ms:g} ms between {' and '.join(self.zones) or 'zones'}"


class Distances(msgspec.Struct):
    """The zone of each node, and the distances between zones. Of two that apply, the later one counts."""

    zone_of: dict[str, str] = {}
    entries: list[Distance] = []

    def add(self, distance: Distance) -> None:
        """Raises InvalidRequest."""
        distance.check(self.zone_of.values())
        kept = [each for each in self.entries if distance.zones and set(each.zones) != set(distance.zones)]
        self.entries = [*kept, distance]

    def round_trips_ms(self, node: str) -> dict[str, int]:
        """Return the round trips to the nodes that are distant from this one."""
        return {peer: 2 * us // MILLI for peer in self.zone_of if (us := self.one_way_us(node, peer))}

    def one_way_us(self, sender: str, receiver: str) -> Micros:
        """Return the delay between two nodes; 0 if one of them is in no zone."""
        if not self.entries:
            return 0
        zones = {self.zone_of[node] for node in (sender, receiver) if node in self.zone_of}
        for distance in reversed(self.entries):
            if len(zones) == 2 and zones.issuperset(distance.zones):
                return round(distance.round_trip_ms * MILLI / 2)
        return 0
