"""The usual conditions of a cluster, and for each fault the counterpart that restores them."""

from collections.abc import Mapping
from typing import NamedTuple

from kvstore.faults import (
    ClientWeather,
    ClockDrift,
    ClockJump,
    Crash,
    CrashAt,
    DamageFile,
    Drain,
    FailingDisk,
    Fault,
    FullDisk,
    Mend,
    NetworkFaults,
    Partition,
    Pause,
    Restart,
    RestoreDisk,
    Resume,
    RoomyDisk,
    SlowDisk,
    Stop,
    Suspend,
    Undrain,
    Weather,
    WipeDisk,
)
from kvstore.faults.units import TRUE_RATE

NO_NETWORK_FAULTS = NetworkFaults()
FSYNC_US = (200, 3_000)
"""Shortest and longest time of an fsync on a healthy disk, in microseconds."""


class Conditions(NamedTuple):
    """The usual conditions of a cluster, to which it returns after a fault."""

    network: NetworkFaults = NO_NETWORK_FAULTS
    clients: NetworkFaults = NO_NETWORK_FAULTS
    """Between clients and nodes."""
    fsync_us: tuple[int, int] = FSYNC_US
    clock_rates: Mapping[str, int] = {}
    """By node; correct clocks where none is given."""


HEALTHY = Conditions()


def counterpart(fault: Fault, usual: Conditions = HEALTHY) -> Fault | None:
    """Return the fault that reverts a fault; None if the fault is instantaneous, or only Heal reverts it."""
    match fault:
        case Partition():
            return Mend(fault)
        case Crash(nodes=nodes):
            return Restart(nodes)
        case WipeDisk(node=node) | RestoreDisk(node=node) | DamageFile(node=node) | Stop(node=node):
            return Restart((node,))
        case Pause(node=node) | Suspend(node=node):
            return Resume(node)

        # A fault that sets the usual conditions has nothing to revert.
        case Weather(network=network, links=links) if network != usual.network:
            return Weather(usual.network, links)
        case ClientWeather(network=network, nodes=nodes) if network != usual.clients:
            return ClientWeather(usual.clients, nodes)
        case SlowDisk(node=node) if fault != SlowDisk(node, *usual.fsync_us):
            return SlowDisk(node, *usual.fsync_us)

        case Drain(node=node):
            return Undrain(node)
        case FullDisk(node=node):
            return RoomyDisk(node)
        case FailingDisk(node=node) | CrashAt(node=node):
            return Restart((node,))

        case ClockJump(node=node, by_ms=by_ms) if by_ms:
            return ClockJump(node, -by_ms)
        case ClockDrift(node=node, rate=rate) if rate != usual.clock_rates.get(node, TRUE_RATE):
            return ClockDrift(node, usual.clock_rates.get(node, TRUE_RATE))
    return None
