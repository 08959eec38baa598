"""Contradictions found without a search: a state that must have lasted, and a call within that time that excludes it.

After Gibbons and Korach, "Testing Shared Memories" (1997). If only one call produces a state, the state exists once and
without interruption. The producer and all calls that demand the state form its cluster. If the first return in the
cluster precedes the last invocation in it, the state existed between the two: this interval is the cluster's zone.

- Zones of two states do not overlap.
- No call that changes the state or reads another one lies within a zone, and neither does a whole cluster.
- Only one update can replace such a state.

For values written once, with put and get only, these rules are complete; with compare-and-set they are only necessary.
"""

from bisect import bisect_left
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from chaos.checkers.model import ANY, Effect
from chaos.checkers.timeline import Timeline

_START = -1  # stands for a call: the state is the initial one


@dataclass(slots=True)
class _Cluster:
    """All calls that must happen while one state lasts. Instants are counted in moments."""

    state: Hashable
    first_return: int = 0  # the moment of the first return; by then the state has existed
    first_call: int = _START
    last_invocation: int = -1  # the first moment at which the last invoked call is open
    last_call: int = _START
    updates: list[int] = field(default_factory=list)

    @property
    def has_zone(self) -> bool:
        return self.first_return < self.last_invocation


def find_contradiction(timeline: Timeline) -> int | None:
    """Return a moment whose return no order can satisfy, or None if the zones show no contradiction."""
    return min(_contradictions(timeline), default=None)


def _contradictions(timeline: Timeline) -> Iterator[int]:
    """Yield a moment for each violation of the rules above."""
    clusters = _clusters(timeline)
    last = timeline.last_moment

    # Only one update can replace a state.
    for cluster in clusters:
        if len(cluster.updates) > 1:
            yield sorted(last[call] for call in cluster.updates)[1]

    # Zones do not overlap.
    zones = sorted((cluster for cluster in clusters if cluster.has_zone), key=lambda cluster: cluster.first_return)
    for earlier, later in pairwise(zones):
        if later.first_return < earlier.last_invocation:
            yield max(_bounded_at(earlier, timeline), _bounded_at(later, timeline))
            return  # the checks below need zones that do not overlap

    # No whole cluster lies within the zone of another.
    starts = [zone.first_return for zone in zones]
    for cluster in clusters:
        zone = _zone_around(zones, starts, cluster.last_invocation, cluster.first_return)
        if zone is not None and zone is not cluster:
            yield max(_bounded_at(zone, timeline), _bounded_at(cluster, timeline))

    # Nor does a call that changes the state, or that excludes it.
    for index, moment in last.items():
        call = timeline.calls[index]
        zone = _zone_around(zones, starts, timeline.first_moment[index], moment)
        if zone is None:
            continue
        excludes_state = call.refuses == zone.state or call.demands not in (ANY, zone.state)
        if call.effect is not Effect.NOTHING or excludes_state:
            yield max(_bounded_at(zone, timeline), moment)


def _zone_around(zones: list[_Cluster], starts: list[int], invocation: int, last_return: int) -> _Cluster | None:
    """Return the zone that begins before the invocation and ends after the return, if any."""
    position = bisect_left(starts, invocation) - 1
    if position >= 0 and last_return < zones[position].last_invocation:
        return zones[position]
    return None


def _bounded_at(cluster: _Cluster, timeline: Timeline) -> int:
    """Return the moment by which both calls that bound the zone have returned."""
    return max(timeline.last_moment.get(cluster.first_call, 0), timeline.last_moment.get(cluster.last_call, 0))


def _clusters(timeline: Timeline) -> list[_Cluster]:
    """Return one cluster for each state that only one call, or the start, produces and that a call that must happen
    demands.
    """
    producers: dict[Hashable, list[int]] = {timeline.states[timeline.initial]: [_START]}
    for index, call in enumerate(timeline.calls):
        if call.effect is not Effect.NOTHING:
            producers.setdefault(call.produces, []).append(index)
    if ANY in producers:
        return []  # a call may produce any state, so none has a single producer

    clusters = {
        state: _new_cluster(state, calls[0], timeline)
        for state, calls in producers.items()
        if len(calls) == 1 and state in timeline.wanted
    }
    for index, moment in timeline.last_moment.items():
        call = timeline.calls[index]
        cluster = clusters.get(call.demands)
        if cluster is not None and call.produces != call.demands:
            if moment < cluster.first_return:
                cluster.first_return = moment
                cluster.first_call = index
            if timeline.first_moment[index] > cluster.last_invocation:
                cluster.last_invocation = timeline.first_moment[index]
                cluster.last_call = index
            if call.effect is Effect.UPDATE:
                cluster.updates.append(index)
    return list(clusters.values())


def _new_cluster(state: Hashable, producer: int, timeline: Timeline) -> _Cluster:
    """Return a cluster that contains only its producer."""
    if producer == _START:
        return _Cluster(state, first_return=-1, last_invocation=-1)
    first_return = timeline.last_moment.get(producer, len(timeline.moments))
    return _Cluster(state, first_return, producer, timeline.first_moment[producer], producer)
