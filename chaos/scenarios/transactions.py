"""Scenarios for transactions: nodes fail between the first prepare and the end, or the leader's clock is behind.

Until the primary partition has decided, a transaction exists only in the logs of its participants and in the memory of
its coordinator, which is the leader of the primary partition. Each scenario waits for a prepare and injects its fault
then or shortly afterwards. Over many runs every step of a commit is interrupted.
"""

from collections.abc import Callable

from chaos.scenarios.context import ScenarioContext, ScenarioSteps, Trigger
from chaos.simulation.step_events import StepEvent
from kvstore.core.ids import NodeId, PartitionId
from kvstore.faults import LeaderTransfer


def primary_of(context: ScenarioContext, event: StepEvent) -> PartitionId | None:
    """Return the primary partition of the transaction that was just prepared; None if the transaction is over."""
    node = context.cluster.machines[event.node].node
    partitions = node.replicas.leader_partitions() if node is not None else ()
    states = [partition.state for partition in partitions if partition.raft_group.id == event.replica_set_id]
    prepared = [branch for state in states if state is not None for branch in state.open.locks.prepared.values()]
    return prepared[-1].primary if prepared else None


def until_prepared(context: ScenarioContext) -> Trigger:
    """Return a trigger for a prepare in any partition."""
    return Trigger(5 * context.election_timeout_max, lambda event: event.name == "transaction prepared")


def after_some_messages(context: ScenarioContext) -> Trigger:
    """Return a trigger after up to three messages with an fsync each: the time that the rest of a commit takes."""
    return Trigger(context.rng.choice((0, 0, 1, 2, 3)) * (context.round_trip_max + context.rng.randint(0, 5_000)))


def failed_coordinators(context: ScenarioContext) -> ScenarioSteps:
    """The coordinator fails, or all nodes do; it sometimes returns when another node leads the primary partition."""
    rng = context.rng
    for _ in range(rng.randint(1, 4)):
        event = yield until_prepared(context)
        primary = primary_of(context, event) if event is not None else None
        coordinator = context.cluster.leader_of(primary) if primary is not None else None
        if coordinator is None:
            continue
        yield after_some_messages(context)
        nodes: list[NodeId] = [coordinator] if rng.random() < 0.7 else context.cluster.names
        recover = context.crash(*nodes) if rng.random() < 0.7 else context.isolate(coordinator)
        yield context.after(0, rng.choice((0.1, 3)))
        recover()


def leader_changes(context: ScenarioContext) -> ScenarioSteps:
    """The primary partition, a participant or both change their leaders during the commit."""
    rng = context.rng
    for _ in range(rng.randint(1, 6)):
        event = yield until_prepared(context)
        primary = primary_of(context, event) if event is not None else None
        if event is None or primary is None:
            continue
        yield after_some_messages(context)
        for replica_set_id in rng.choice(((primary,), (event.replica_set_id,), (primary, event.replica_set_id))):
            context.inject(LeaderTransfer(replica_set_id, ""))
        yield context.after(0, 1)


def next_clock_behind(context: ScenarioContext) -> ScenarioSteps:
    """A leader serves snapshot reads at its current time. The next leader's clock is behind, and it accepts writes."""

    def wall(name: NodeId) -> int:
        return context.cluster.machines[name].clock.instant(context.cluster.now).wall

    first, *_, last = sorted(context.voters, key=wall, reverse=True)
    for _ in range(context.rng.randint(1, 4)):
        context.inject(LeaderTransfer(context.partition_id, first))
        yield context.when("leader elected", 1, by=first)
        for _ in range(3):  # the first read makes the leader request a closed timestamp
            yield context.after(0.1, 0.3)
            context.read_snapshot(first)
        yield Trigger(context.round_trip_max)
        context.inject(LeaderTransfer(context.partition_id, last))
        yield context.when("leader elected", 1, by=last)
        for _ in range(3):
            context.write(last)
            yield Trigger(context.round_trip_max)


TRANSACTION_SCENARIOS: dict[str, Callable[[ScenarioContext], ScenarioSteps]] = {
    "failed-coordinator": failed_coordinators,
    "leader-changes": leader_changes,
    "next-clock-behind": next_clock_behind,
}
