"""Splits the keyspace of a simulated run, and aims faults at the stages of each split.

A split needs a healthy cluster to begin, and then takes only milliseconds, so faults at random times would prevent it
or miss it. The other faults therefore pause until it has begun.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from typing import Final, Protocol

from chaos.nemesis.limits import FaultLimits
from chaos.nemesis.moves import TOLERANT_REPLICAS
from chaos.nemesis.recorder import FaultRecorder, ScenarioRequest
from chaos.simulation.checks.invariants import Invariants
from chaos.simulation.checks.split_invariants import SPLIT_ENDED, SWITCH_CONFIRMED
from chaos.simulation.config.run_config import KEYSPACE
from chaos.simulation.step_events import StepEvent
from chaos.simulation.traffic import REPEAT_SPLITS_UNTIL, Traffic
from kvstore.core.ids import METADATA_GROUP, NodeId
from kvstore.faults import (
    CancelSplit,
    ClientWeather,
    Crash,
    Fault,
    FullDisk,
    Heal,
    LeaderTransfer,
    Partition,
    Pause,
    SlowDisk,
    SplitKeyspace,
    WipeDisk,
    between,
    isolated,
)

STAGE_EVENTS: Final = ("split copying", "split fenced", "split sealing", SPLIT_ENDED)
AIMED_FAULTS: Final = {
    "crash": 4,
    "power cut": 2,
    "isolate": 2,
    "cut link": 2,
    "pause": 1,
    "slow disk": 1,
    "wipe": 3,
    "crash metadata leader": 1,
    "transfer metadata leader": 1,
    "cancel": 2,
}
"""The faults that are aimed at a stage, with their weights."""
LEADER_STAGE_EVENTS: Final = (*STAGE_EVENTS, SPLIT_ENDED, SWITCH_CONFIRMED)
"""The division follows the switch, so twice as many faults are aimed at that."""
LEADER_FAULTS: Final = AIMED_FAULTS | {"crash leader": 2, "transfer leader": 1, "full disk": 1, "older disk": 3}
"""In leader mode, some hit the leader of a partition."""
COPIED_DISK_SHARE: Final = 0.4
"""In leader mode: share of the splits before which a disk is copied, to which its node may go back."""
DURATIONS_S: Final = (0.01, 0.05, 0.3, 0.3, 1.0, 3.0)
"""The last is longer than a split may pause the clients."""
GAPS_S: Final = (0.0, 0.4, 0.8, 1.5)
"""Times between two splits. After the first of these, nodes are still cleaning up."""
LOSSY_SHARE: Final = 0.4
"""Share of the splits before which clients lose messages, so that a child gets the retry of what its parent did."""
STORMY_SHARE: Final = 0.25
"""Share of the splits during which the run's other faults go on."""
WARM_UP_S: Final = 0.15
"""For how long the clients work at their full rate before a split."""
HEAL_AFTER_S: Final = 3.5
POLL_S: Final = 0.05


class Host(Protocol):
    """The nemesis of the other faults."""

    recorder: FaultRecorder
    is_held: bool

    def inject_for(self, fault: Fault, seconds: float) -> None: ...

    def is_rollback_noticed(self) -> bool: ...

    def roll_back(self, victim: Callable[[], NodeId]) -> None: ...


class SplitNemesis:
    """Asks for one split after the other, as long as the run needs one."""

    def __init__(self, host: Host, traffic: Traffic, invariants: Invariants, limits: FaultLimits) -> None:
        self._host = host
        self._traffic = traffic
        self._cluster = traffic.cluster
        self._events = invariants.events
        self._splits = invariants.placement.splits
        self._limits = limits
        self._rng = traffic.cluster.streams.stream("splits")
        self._has_leader = not traffic.config.is_causal

    async def run(self) -> None:
        while self._traffic.needs_split:
            await asyncio.sleep(self._rng.choice(GAPS_S))
            self._host.is_held = True
            is_overdue = self._cluster.now > REPEAT_SPLITS_UNTIL  # then no fault prevents the switch
            if self._has_leader and self._rng.random() < COPIED_DISK_SHARE:
                self._roll_back(self._rng.choice(self._cluster.in_service()).name)
            stages = LEADER_STAGE_EVENTS if self._has_leader else STAGE_EVENTS
            for _ in range(self._rng.choice((0, 1, 1, 2, 2, 3))):
                self._aim_at(SPLIT_ENDED if is_overdue else self._rng.choice(stages))
            await self._begin()
            if self._rng.random() < STORMY_SHARE and not is_overdue:
                self._host.is_held = False
                await asyncio.sleep(1)
                self._host.is_held = True
            await self._wait_until(lambda: self._splits.running is None)
            self._host.is_held = False

    async def _begin(self) -> None:
        """Ask for a split until the cluster begins one."""
        config = self._traffic.config
        partitions = min(config.partitions_max, len(self._traffic.partition_ids) * self._rng.choice((2, 2, 2, 4)))
        split = SplitKeyspace(KEYSPACE, partitions, hash_tags=config.load.tags > 0)
        is_lossy = self._rng.random() < LOSSY_SHARE
        begun = self._splits.counts["begun"]
        while self._splits.counts["begun"] == begun:
            await self._wait_until(self._seems_healthy)
            self._host.recorder.apply(ScenarioRequest("rush"))
            await asyncio.sleep(WARM_UP_S)
            if is_lossy:
                self._host.inject_for(ClientWeather(replace(config.load.behavior.network, loss_per_mille=200)), 0.1)
            self._host.recorder.inject(split)
            await asyncio.sleep(0.2)

    async def _wait_until(self, holds: Callable[[], bool]) -> None:
        """Wait for a condition, and heal the cluster if that takes long. A node may have crashed after its restart."""
        for polls in count(1):
            if holds():
                return
            if polls == round(HEAL_AFTER_S / POLL_S):
                self._host.recorder.inject(Heal())
            await asyncio.sleep(POLL_S)

    def _seems_healthy(self) -> bool:
        ring = self._cluster.ring
        nodes = [machine.node for machine in self._cluster.in_service()]
        return ring is not None and not ring.changes and all(node is not None and node.is_ready for node in nodes)

    def _aim_at(self, stage: str) -> None:
        """Inject a fault when the n-th node applies this stage: in that step, or while it does what the stage asks."""
        left = self._rng.randint(1, len(self._cluster.in_service()))

        def fits(event: StepEvent) -> bool:
            nonlocal left
            left -= event.name == stage
            return not left

        def on_event(event: StepEvent) -> None:
            if self._rng.random() < 0.3:
                self._strike(event)
                return
            settings = self._cluster.settings
            round_us = settings.fsync_us[1] + settings.network.delay_us_max
            self._cluster.scheduler.after(self._rng.randint(1, 3 * round_us), self._strike, event)

        self._events.subscribe_once(fits, on_event)

    def _strike(self, event: StepEvent) -> None:
        if self._traffic.closed or not self._host.is_rollback_noticed():
            return
        weights = LEADER_FAULTS if self._has_leader else AIMED_FAULTS
        (kind,) = self._rng.choices(list(weights), list(weights.values()))
        is_tolerant = self._traffic.config.replicas_min >= TOLERANT_REPLICAS
        if kind == "wipe" and not (is_tolerant and self._limits.may_wipe(event.node)):
            kind = "crash"
        self._cluster.injected[f"Aimed at {event.name}"] += 1
        self._cluster.injected[f"Aimed {kind}"] += 1
        if kind == "older disk":
            self._cluster.scheduler.after(1, self._roll_back, event.node)
        else:
            self._host.inject_for(self._draw_fault(kind, event.node), self._rng.choice(DURATIONS_S))

    def _roll_back(self, node: NodeId) -> None:
        """Copy the disk of this node; the next time, let that node go back to the copy."""
        is_tolerant = self._traffic.config.replicas_min >= TOLERANT_REPLICAS
        if is_tolerant and not self._traffic.closed and self._host.is_rollback_noticed():
            self._host.roll_back(lambda: node)

    def _draw_fault(self, kind: str, node: NodeId) -> Fault:
        rng = self._rng
        names = self._cluster.names
        match kind:
            case "crash":
                return Crash((node,), torn=rng.random() < 0.5, in_step=self._events.is_publishing)
            case "power cut":
                return Crash(tuple(names), torn=rng.random() < 0.5)
            case "isolate":
                return isolated(node, names, holds=rng.random() < 0.5)
            case "cut link":
                return Partition("link", between([node], [rng.choice(names)]), holds=rng.random() < 0.5)
            case "pause":
                return Pause(node, in_step=True)
            case "slow disk":
                return SlowDisk(node, 50_000, 500_000)
            case "wipe":
                return WipeDisk(node)
            case "crash metadata leader":
                return Crash((self._cluster.leader_of(METADATA_GROUP) or node,))
            case "transfer metadata leader":
                return LeaderTransfer(METADATA_GROUP)
            case "crash leader":
                return Crash((self._cluster.leader_of(rng.choice(self._traffic.partition_ids)) or node,))
            case "transfer leader":
                return LeaderTransfer(rng.choice(self._traffic.partition_ids))
            case "full disk":
                return FullDisk(node)
        return CancelSplit(KEYSPACE)
