"""Scenarios for leaderless keyspaces: ways in which a deleted value could reappear.

A tombstone records a delete, and is collected once every replica has it. A replica that was unreachable, a hint, a
delayed message, or a disk lost with everything that its node had acknowledged can still bring the old value afterwards.
Each scenario prepares one of these cases, lets the other replicas collect the tombstone, and then releases the value.
Some keys are written by scenarios only.
"""

from collections.abc import Callable
from random import Random

from chaos.nemesis.limits import FaultLimits
from chaos.nemesis.recorder import FaultRecorder, ScenarioRequest
from chaos.scenarios.context import ScenarioContext, ScenarioSteps, Trigger
from chaos.simulation.config.run_config import RunConfig
from chaos.simulation.traffic import QUIET_KEYS, Traffic
from kvstore.core.errors import Corruption
from kvstore.core.ids import NodeId
from kvstore.faults.units import MILLI, SECOND, Micros
from kvstore.sim.cluster import Simulator

ROUND_MAX: Micros = SECOND
COLLECTION_TIMEOUTS: tuple[Micros, ...] = (0, SECOND, 8 * SECOND, 8 * SECOND)
REPAIR_TIMEOUT: Micros = 8 * SECOND


class KeyScenarioContext(ScenarioContext):
    """Scenario context with one key."""

    def __init__(
        self,
        cluster: Simulator,
        config: RunConfig,
        limits: FaultLimits,
        rng: Random,
        recorder: FaultRecorder,
        traffic: Traffic,
    ) -> None:
        super().__init__(cluster, config, limits, rng, recorder)
        self._round = min(config.cluster.leaderless.exchange_interval_ms * MILLI, ROUND_MAX)
        self.key = rng.choice((*QUIET_KEYS, *QUIET_KEYS, *traffic.keys))
        self.set_partition(traffic.partition_id_of(self.key))
        self.neighbours = [
            key for key in QUIET_KEYS if key != self.key and traffic.partition_id_of(key) == self.partition_id
        ]
        """Further keys of the partition."""
        self.nodes_without_replica = [name for name in cluster.names if name not in self.voters]
        """Nodes without a replica of the key, which may keep hints."""

    def perform(self, kind: str, node: NodeId, quorum: int = 1, key: str = "") -> None:
        """Write, sweep, delete or read the key, or another one, through this node."""
        self._recorder.apply(ScenarioRequest(kind, node, key or self.key, number=quorum))

    def delete(self, node: NodeId, quorum: int) -> None:
        """Delete the key, with the context of its current versions or without any."""
        self.perform(self.rng.choice(("delete", "delete", "delete", "sweep")), node, quorum)

    def shuffled_replicas(self) -> list[NodeId]:
        """Return all replicas in random order, the first replica mostly last: it runs the tombstone collection, for
        which it must reach all others.
        """
        collector = self.voters[0]
        return self.others() if self.rng.random() < 0.2 else [*self.others(collector), collector]

    def until_collected(self) -> ScenarioSteps:
        """Wait until some replica has collected the tombstone of the key, for a drawn time at most."""
        end = self.cluster.now + self.rng.choice(COLLECTION_TIMEOUTS)
        while self.cluster.now < end and not any(self._has_collected(node) for node in self.voters):
            yield Trigger(50 * MILLI)

    def _has_collected(self, name: NodeId) -> bool:
        """Return whether the replica has no record of the key. Scenarios write the key before they delete it."""
        node = self.cluster.machines[name].node
        host = node.replicas.leaderless_partition(self.partition_id) if node is not None else None
        try:
            return (
                host is not None and not host.replica.state.is_recovering and not host.state.record(self.key.encode())
            )
        except Corruption:
            return False

    def read_everywhere(self) -> None:
        for node in self.voters:
            self.perform("read", node, self.rng.randint(1, len(self.voters)))

    def after_request(self) -> Trigger:
        """Return a trigger for when the last request has probably been carried out."""
        return Trigger(2 * self.round_trip_max + self.rng.randint(5, 50) * MILLI)

    def after_rounds(self, low: float, high: float) -> Trigger:
        """Return a trigger after this number of anti-entropy rounds, in which replicas may collect tombstones."""
        return Trigger(self.round_trip_max + int(self.rng.uniform(low, high) * self._round))


def missed_delete(context: KeyScenarioContext) -> ScenarioSteps:
    """A replica misses a delete. When it is back, a replica that has the tombstone loses its disk."""
    rng = context.rng
    count = len(context.voters)
    away, *others = context.shuffled_replicas()
    context.perform("write", others[0], count)
    yield context.after_request()

    recover = rng.choice((context.isolate, context.crash, context.pause))(away)
    yield context.after_request()
    context.delete(others[0], count - 1)
    yield context.after_rounds(0, 3)

    # The replica returns with the old value. In half of the runs the others get time to collect the tombstone.
    recover()
    if rng.random() < 0.5:
        yield from context.until_collected()
    else:
        yield context.after_rounds(0, 2)

    restart = context.wipe(rng.choice(others))
    yield context.after_request()
    if restart is not None:
        restart()

    context.read_everywhere()
    yield context.after_rounds(0, 3)
    context.read_everywhere()


def late_hint(context: KeyScenarioContext) -> ScenarioSteps:
    """Hints for a replica that was down are delayed until their value has been deleted everywhere."""
    rng = context.rng
    count = len(context.voters)
    away, writer, *others = context.shuffled_replicas()
    recover = context.crash(away)
    yield context.after(1, 3)  # until it is considered dead, and fallback nodes take its writes
    context.perform("write", writer, rng.choice((1, count - 1)))
    yield context.after_request()
    deliver = context.one_way(
        [(hint_holder, away) for hint_holder in (writer, *context.nodes_without_replica)], holds=True
    )
    recover()
    yield context.after_rounds(0.5, 3)
    yield from _deliver_after_delete(context, writer, others[0], away, deliver)


def delayed_write(context: KeyScenarioContext) -> ScenarioSteps:
    """A coordinator stops while a value is in transit to one replica; then the value is deleted at another replica."""
    writer, receiver, *others = context.shuffled_replicas()
    deliver = context.one_way([(writer, receiver)], holds=True)
    context.perform("write", writer, 1)
    yield context.after_request()
    wake = context.rng.choice((context.pause, context.crash, context.isolate))(writer)
    yield context.after_rounds(0, 1)
    wake()
    yield from _deliver_after_delete(context, writer, others[0], receiver, deliver)


def late_repair(context: KeyScenarioContext) -> ScenarioSteps:
    """Values are deleted while anti-entropy sends them to a replica, because a message is lost or delayed."""
    rng = context.rng
    count = len(context.voters)
    keys = [context.key, *context.neighbours]
    writer, *_, away = sorted(context.voters)  # the replica with the smaller name begins an exchange

    # One replica misses the values, so that anti-entropy has to send them.
    recover = context.one_way([(node, away) for node in context.others(away)], holds=False)
    for key in keys:
        context.perform("write", writer, count - 1, key)
    yield Trigger(3 * SECOND // 2)  # until the coordinator stops sending them
    recover()

    repair = yield Trigger(
        REPAIR_TIMEOUT, lambda event: event.name == "repair sent" and event.replica_set_id == context.partition_id
    )
    if repair is None:
        return
    is_delayed = rng.random() < 0.5
    mend = context.one_way([(repair.node, away)], holds=is_delayed)
    yield Trigger(context.round_trip_max + MILLI)
    if not is_delayed:
        mend()

    # The values are deleted and their tombstones collected, before the repair arrives.
    for key in keys:
        context.perform("sweep", writer, rng.randint(1, count), key)
    yield from context.until_collected()
    mend()
    yield Trigger(3 * SECOND)  # until the message was repeated
    context.read_everywhere()


def _deliver_after_delete(
    context: KeyScenarioContext, writer: NodeId, other: NodeId, receiver: NodeId, deliver: Callable[[], None]
) -> ScenarioSteps:
    """Sometimes restart the writer; delete the value, wait until its tombstone is collected, deliver the value."""
    rng = context.rng
    if rng.random() < 0.6:
        context.crash(writer)()
    yield context.after_request()
    context.delete(other, rng.randint(1, len(context.voters)))
    yield from context.until_collected()
    if rng.random() < 0.3:
        context.crash(receiver)()
    deliver()
    yield context.after_request()
    context.read_everywhere()
    yield context.after_rounds(0, 2)
    context.read_everywhere()


LEADERLESS_SCENARIOS: dict[str, Callable[[KeyScenarioContext], ScenarioSteps]] = {
    "missed-delete": missed_delete,
    "late-hint": late_hint,
    "delayed-write": delayed_write,
    "late-repair": late_repair,
}
