"""Turns a list of injected faults into intervals with a beginning and an end, as a report shows them."""

from collections.abc import Iterable
from dataclasses import dataclass, fields
from itertools import count

from chaos.recording import FaultInterval
from chaos.schedules import ScheduledFault
from kvstore.faults import ClientWeather, Fault, Heal, Partition, Weather
from kvstore.faults.conditions import NO_NETWORK_FAULTS, counterpart
from kvstore.local.network_report import condition_names
from kvstore.sim.cluster import name_of

NETWORK_FAULT_NAMES = {
    "delay_us_max": "delay",
    "slow_per_mille": "slow",
    "loss_per_mille": "loss",
    "repeat_per_mille": "duplicate",
    "corrupt_per_mille": "corrupt",
    "reset_per_mille": "reset",
    "in_order": "reorder",
    "bytes_per_s": "bandwidth",
}


@dataclass(slots=True)
class _ActiveFault:
    """A fault that is active."""

    number: int
    began: float
    fault: Fault
    undo: Fault


def intervals_of(injected: Iterable[ScheduledFault]) -> tuple[FaultInterval, ...]:
    """Return each fault once, in order of its beginning. A fault that reverts another one ends that one's interval
    and gets none.
    """
    numbers = count()
    found = dict[int, FaultInterval]()
    active = list[_ActiveFault]()

    def end(each: _ActiveFault, at: float | None) -> None:
        found[each.number] = _interval(each.fault, each.began, at)

    for at, fault in injected:
        if isinstance(fault, Heal):
            for each in active:
                end(each, at)
            active.clear()
            continue
        taken_back = next((each for each in active if each.undo == fault), None)
        if taken_back is not None:
            active.remove(taken_back)
            end(taken_back, at)
            continue
        undo = counterpart(fault)
        if undo is None:
            found[next(numbers)] = _interval(fault, at, at)
        else:
            active.append(_ActiveFault(next(numbers), at, fault, undo))
    for each in active:
        end(each, None)
    return tuple(found[number] for number in sorted(found))


def _interval(fault: Fault, began: float, ended: float | None) -> FaultInterval:
    detail = str(fault)
    rates = ""
    if isinstance(fault, Weather | ClientWeather):
        detail = name_of(fault) + detail.removeprefix(type(fault).__name__)
        rates = ", ".join(condition_names(fault.network))
    return FaultInterval(
        what=display_name(fault), nodes=_affected_nodes(fault), began=began, ended=ended, detail=detail, rates=rates
    )


def display_name(fault: Fault) -> str:
    """Return the name under which the fault is counted. For network faults it lists their kinds: `Network loss`."""
    if not isinstance(fault, Weather | ClientWeather):
        return name_of(fault)
    bad = (
        name
        for part, name in NETWORK_FAULT_NAMES.items()
        if getattr(fault.network, part) != getattr(NO_NETWORK_FAULTS, part)
    )
    return " ".join((name_of(fault), *bad))


def _affected_nodes(fault: Fault) -> tuple[str, ...]:
    """Return the nodes that a fault affects. Of a partition these are the nodes that lost the most links; none if
    all lost as many.
    """
    if isinstance(fault, Partition):
        ends = [node for link in fault.links for node in link]
        most = max(map(ends.count, ends), default=0)
        affected = sorted({node for node in ends if ends.count(node) == most})
        return tuple(affected) if len(affected) < len(set(ends)) else ()
    named = {part.name: getattr(fault, part.name) for part in fields(fault)}
    return (named["node"],) if "node" in named else tuple(named.get("nodes", ()))
