"""Scenarios for Raft groups: sequences of faults, each triggered by an event. Each one reproduces a known failure case.

A random fault seldom hits the instant at which a guarantee is at risk: between a vote and its fsync, or between the end
of a lease and the first write of the next leader. A scenario waits for that instant. It is a generator: it injects
faults and yields a `Trigger`, continues with the event it waited for (or None after the timeout), and registers how to
revert its faults. Scenarios of leaderless keyspaces are in `leaderless.py`, those of transactions in `transactions.py`.
"""

from collections.abc import Callable

from chaos.nemesis.limits import FaultLimits
from chaos.nemesis.recorder import FaultRecorder
from chaos.scenarios.context import ScenarioContext, ScenarioSteps, Trigger
from chaos.scenarios.leaderless import LEADERLESS_SCENARIOS, KeyScenarioContext
from chaos.scenarios.transactions import TRANSACTION_SCENARIOS
from chaos.simulation.config.run_config import RunConfig
from chaos.simulation.step_events import EventBus, StepEvent
from chaos.simulation.traffic import Traffic
from kvstore.core.ids import METADATA_PARTITION, NodeId
from kvstore.faults import LeaderTransfer, Partition, Restart, between
from kvstore.faults.units import MILLI, Micros
from kvstore.sim.cluster import Simulator

# --- scenarios --------------------------------------------------------------------------------------------------------


def vote_lost_in_power_cut(context: ScenarioContext) -> ScenarioSteps:
    """A candidate or voter has a hanging disk, and loses power, with other voters, when a new leader has been elected.

    The participants restart one after the other, and the old leader comes back: a vote that was sent before it was on
    disk could be given a second time.
    """
    rng = context.rng
    leader = context.leader
    if leader is None:
        return

    # these nodes receive nothing of the next term
    isolated = [leader, *context.others(leader)[: (len(context.voters) - 3) // 2]]
    recover = [rng.choice((context.isolate, context.crash))(node) for node in isolated]
    event = yield context.when(rng.choice(("election started", "vote granted")), 4, not_by=leader)
    if event is None or event.node in isolated:
        return

    # The election ends while this node's vote cannot reach its disk.
    restore_disk = context.hang_disk(event.node)
    yield context.when("leader elected", 1.5)
    yield Trigger(rng.choice((0, 0, 500, 5_000)))

    crashed = [node for node in context.others(event.node, *isolated) if rng.random() < 0.9]
    context.crash(event.node, *crashed)
    restore_disk()
    yield context.after(0, rng.choice((0.1, 1)))

    for each in recover:
        each()
    context.inject(Restart((event.node,)))
    yield context.after(0, 5)
    for node in crashed:
        context.inject(Restart((node,)))
        yield context.after(0, 1)


def short_terms(context: ScenarioContext) -> ScenarioSteps:
    """Each leader is isolated early in its term, and the one before comes back: logs diverge and meet again
    (§5.4.2).
    """
    rng = context.rng
    recover: Callable[[], None] | None = None
    before: NodeId | None = None
    for _ in range(rng.randint(4, 20)):
        what = rng.choice(("leader elected", "entry appended", "entry committed"))

        def is_of_the_leader(event: StepEvent, what: str = what) -> bool:
            return event.name == what and event.node == context.leader and context.concerns_partition(event)

        if what == "entry appended" and context.leader is not None:
            context.write(context.leader)
        event = yield Trigger(3 * context.election_timeout_max, is_of_the_leader)
        node = event.node if event is not None else context.leader
        if node is None or node == before:
            continue
        again = context.isolate(node)
        if recover is not None:
            recover()
        for _ in range(rng.choice((0, 1, 3))):  # these writes can never be committed
            context.write(node)
            yield Trigger(2 * MILLI)
        if before is not None and rng.random() < 0.3:
            yield Trigger(context.round_trip_max + int(rng.uniform(0, 0.5) * context.election_timeout_max))
            context.crash(before)()
        recover = again
        before = node


def paused_leader(context: ScenarioContext) -> ScenarioSteps:
    """A leader is paused with responses in its inbox, and resumes, isolated, when another leader has been elected."""
    rng = context.rng
    leader = context.leader
    if leader is None:
        return
    yield context.when("heartbeat sent", 1, by=leader)
    yield Trigger(10)  # its frames have left
    wake = context.pause(leader)
    yield Trigger(context.round_trip_max + rng.randint(1, 20) * MILLI)
    context.isolate(leader)
    yield context.when("leader elected", rng.choice((1, 2, 3)), not_by=leader)
    yield from context.write_new_read_old(leader, rng.uniform(0, 0.5))
    wake()
    yield from context.write_new_read_old(leader, rng.uniform(0.5, 1))


def delayed_responses(context: ScenarioContext) -> ScenarioSteps:
    """Responses to a leader are delayed; they arrive when it has been isolated and another leader elected."""
    rng = context.rng
    leader = context.leader
    if leader is None:
        return
    if rng.random() < 0.25:
        yield from confirmation_across_transfer(context, leader)
        return
    others = context.others(leader)
    context.read(leader)
    yield context.when("heartbeat sent", 1, by=leader)
    deliver = context.one_way([(node, leader) for node in others], holds=True)
    yield Trigger(context.round_trip_max + int(rng.uniform(0, 1) * context.heartbeat_interval))
    if rng.random() < 0.5:  # until the lease has expired, and reads need a confirmation round
        yield from context.write_new_read_old(leader, context.election_timeout_min / context.election_timeout_max)
    context.one_way([(leader, node) for node in others], holds=False)
    yield context.when("leader elected", 2, not_by=leader)
    yield from context.write_new_read_old(leader, rng.choice((0.05, 0.1, 0.2)))
    deliver()
    yield from context.write_new_read_old(leader, rng.uniform(0.2, 0.5))


def confirmation_across_transfer(context: ScenarioContext, leader: NodeId) -> ScenarioSteps:
    """A majority confirms a read round just before a transfer; the responses arrive after writes of the successor.

    They confirm the reads that began the round, but not those that arrived since.
    """
    successor, *others = context.others(leader)
    context.inject(LeaderTransfer(context.partition_id, successor))
    yield context.when("TimeoutNow sent", 1, by=leader)
    context.one_way([(successor, leader)], holds=False)
    deliver = context.one_way([(node, leader) for node in others], holds=True)
    context.read(leader)
    yield context.when("leader elected", 1, by=successor)
    yield from context.write_new_read_old(leader, context.rng.uniform(0.1, 0.3))
    deliver()
    yield context.after(0.1, 0.2)


def campaign_without_link(context: ScenarioContext) -> ScenarioSteps:
    """A follower loses its link to the leader and campaigns; then the leader is isolated, and others may restart.

    The clients are held off, so that the follower's log stays up to date: only the lease forbids a vote for it. Its
    vote requests arrive when the leader has just been isolated.
    """
    rng = context.rng
    leader = context.leader
    if leader is None:
        return
    rival, *others = context.others(leader)
    context.drop_client_messages()
    yield Trigger(context.heartbeat_interval + 2 * context.round_trip_max)
    context.cut(Partition("one link", between([leader], [rival])))
    deliver = context.one_way([(rival, node) for node in others], holds=True)
    for _ in range(8):
        context.read(leader)  # the group must not quiesce, because that ends the lease
        if (yield context.when("vote requested", 0.25, by=rival)):
            break
    yield Trigger(context.round_trip_max // 2 + 1)
    context.isolate(leader)
    if rng.random() < 0.6:
        context.crash(*others)()
    deliver()
    yield from context.write_new_read_old(leader, rng.uniform(0.5, 1.5))


def interrupted_transfer(context: ScenarioContext) -> ScenarioSteps:
    """A leader that transfers its leadership is isolated when the successor campaigns: it does not learn the result."""
    leader = context.leader
    if leader is None:
        return
    context.read(leader)  # a quiescent group wakes up, and its leader gets a lease
    yield Trigger(2 * context.round_trip_max)
    context.inject(LeaderTransfer(context.partition_id, context.rng.choice(("", *context.others(leader)))))
    yield context.when("election started", 1, not_by=leader)
    context.isolate(leader)
    yield from context.write_new_read_old(leader, context.rng.uniform(0.5, 1))


def isolated_leader(context: ScenarioContext) -> ScenarioSteps:
    """A leader is isolated from all nodes, but clients still read from it, long after another leader was elected.

    A leader with a slow clock trusts its lease for longest: sometimes the leadership is transferred to the slowest
    clock first.
    """
    late = min(context.voters, key=lambda name: context.cluster.machines[name].clock.rate)
    if context.leader not in (None, late) and context.rng.random() < 0.6:
        context.inject(LeaderTransfer(context.partition_id, late))
        yield context.when("leader elected", 1, by=late)
        yield context.after(0.2, 0.5)
    leader = context.leader
    if leader is None:
        return
    context.isolate(leader)
    yield from context.write_new_read_old(leader, context.rng.uniform(1, 2))


def disk_lost_after_commit(context: ScenarioContext) -> ScenarioSteps:
    """A minority misses a committed entry; of the nodes that have it, one loses its disk and the others fail."""
    context.set_partition(METADATA_PARTITION)  # the only group that a node with an empty disk knows
    rng = context.rng
    leader = context.leader
    if leader is None or len(context.voters) < 3:
        return

    # Some runs take one of two variants instead.
    if len(context.voters) == 5 and rng.random() < 0.6:
        yield from readmitted_voter(context, leader)
        return
    if rng.random() < 0.5:
        yield from recovery_without_entries(context, leader)
        return

    # A new leader commits an entry, which the isolated minority misses.
    lost, *others = context.others(leader)
    behind = others[: (len(context.voters) - 1) // 2]
    recover_all = [context.isolate(node) for node in behind]
    yield context.after(0, 0.2)
    context.inject(LeaderTransfer(context.partition_id, lost))
    yield context.when("entry committed", 2)
    yield Trigger(context.round_trip_max + rng.randint(0, 10) * MILLI)

    # Then that leader loses its disk, and can reach only the minority.
    restart = context.wipe(lost)
    if restart is None:
        return
    for node in context.others(lost, *behind):
        rng.choice((context.isolate, context.crash, context.pause))(node)
    for recover in recover_all:
        recover()
    yield Trigger(rng.randint(0, 20) * MILLI)
    restart()
    yield context.after(2, 4)


def recovery_without_entries(context: ScenarioContext, leader: NodeId) -> ScenarioSteps:
    """A node that lost its disk receives the terms of all others and heartbeats, but no entries. Then it reaches only
    the minority that has missed a committed entry.
    """
    lost, *others = context.others(leader)
    behind = others[: (len(context.voters) - 1) // 2]
    current = context.others(lost, *behind)

    context.cut(Partition("halves", between(behind, current)))
    reconnect = context.cut(Partition("halves", between(behind, [lost])))
    for successor in (lost, leader):  # each new leader commits an entry
        context.inject(LeaderTransfer(context.partition_id, successor))
        yield context.when("leader elected", 1, by=successor)
        yield context.when("entry committed", 1)

    restart = context.wipe(lost)
    if restart is None:
        return
    reconnect()
    restart()
    yield context.when("recovery started", 1, by=lost)
    yield Trigger(context.round_trip_max // 2 + 1)  # its queries have arrived

    context.one_way([(lost, node) for node in current], holds=False)
    yield Trigger(context.round_trip_max + 2 * context.heartbeat_interval)
    context.one_way([(node, lost) for node in current], holds=False)
    yield context.after(2, 4)


def readmitted_voter(context: ScenarioContext, leader: NodeId) -> ScenarioSteps:
    """A voter loses its disk after a vote for one candidate, and another candidate requests its vote in the same term.

    Only the voter has received a request of the first candidate: its other requests are delayed, and it is paused with
    the vote in its inbox. The leader has not seen that term, and could readmit the voter.
    """
    first, lost, second, other = context.others(leader)

    # The first candidate gets one vote, and is paused before it has counted it.
    deliver = context.one_way([(first, node) for node in (leader, second, other)], holds=True)
    context.inject(LeaderTransfer(context.partition_id, first))
    yield context.when("election started", 1, by=first)
    context.one_way([(node, first) for node in (leader, second)], holds=False)
    yield context.when("vote granted", 1, by=lost)
    wake = context.pause(first)
    yield Trigger(context.round_trip_max + 20 * MILLI)

    restart = context.wipe(lost)
    if restart is None:
        return
    restart()
    yield context.after(1.2, 2)

    # The second candidate stands in the same term. Afterwards the first one continues its election.
    context.one_way([(second, other)], holds=False)
    context.inject(LeaderTransfer(context.partition_id, second))
    yield context.when("leader elected", 1.5, by=second)
    deliver()
    yield Trigger(context.round_trip_max + 20 * MILLI)
    wake()
    yield context.after(0.2, 0.5)


def restarting_forwarder(context: ScenarioContext) -> ScenarioSteps:
    """A node that forwards requests restarts repeatedly; responses to its earlier incarnations arrive late."""
    rng = context.rng
    context.repeat_frames()
    for _ in range(rng.randint(3, 10)):
        node = context.others(*([context.leader] if context.leader is not None else []))[0]
        for _ in range(rng.choice((0, 2, 3))):  # the first crash often interrupts a flush
            yield _until_rows_written(node, context.election_timeout_max)
        for _ in range(2):
            restart = context.crash(node)
            yield Trigger(rng.randint(0, 2) * MILLI)
            restart()
            yield Trigger(context.heartbeat_interval + context.round_trip_max)  # until it knows the leader
            for _ in range(rng.randint(1, 3)):
                rng.choice((context.write, context.read))(node)
            yield Trigger(rng.randint(0, context.round_trip_max))


def _until_rows_written(node: NodeId, timeout: Micros) -> Trigger:
    return Trigger(timeout, lambda event: event.name == "rows written" and event.node == node)


RAFT_SCENARIOS: dict[str, Callable[[ScenarioContext], ScenarioSteps]] = {
    "lost-vote": vote_lost_in_power_cut,
    "short-terms": short_terms,
    "paused-leader": paused_leader,
    "delayed-responses": delayed_responses,
    "one-link-down": campaign_without_link,
    "interrupted-transfer": interrupted_transfer,
    "isolated-leader": isolated_leader,
    "lost-disk": disk_lost_after_commit,
    "restarting-forwarder": restarting_forwarder,
}


class ScenarioRunner:
    """Runs scenarios: waits for their triggers and continues them."""

    def __init__(
        self,
        cluster: Simulator,
        config: RunConfig,
        events: EventBus,
        limits: FaultLimits,
        traffic: Traffic,
        recorder: FaultRecorder,
    ) -> None:
        self._cluster = cluster
        self._config = config
        self._events = events
        self._limits = limits
        self._traffic = traffic
        self._recorder = recorder
        self._rng = cluster.streams.stream("scenarios")
        self._is_stopped = False

    def stop(self) -> None:
        """Continue no scenario any more. Faults that are active remain."""
        self._is_stopped = True

    def begin(self, name: str, over: Callable[[], None]) -> None:
        """Start a scenario; `over()` is called when it has ended and reverted its faults."""
        self._cluster.injected[f"Scenario {name}"] += 1
        self._cluster.trace.log(self._cluster.now, f"*** scenario: {name}")
        _RunningScenario(self, *self._create(name), over).proceed(None)

    def _create(self, name: str) -> tuple[ScenarioContext, ScenarioSteps]:
        if self._config.is_causal:
            key_context = KeyScenarioContext(
                self._cluster, self._config, self._limits, self._rng, self._recorder, self._traffic
            )
            return key_context, LEADERLESS_SCENARIOS[name](key_context)
        context = ScenarioContext(self._cluster, self._config, self._limits, self._rng, self._recorder)
        return context, (RAFT_SCENARIOS | TRANSACTION_SCENARIOS)[name](context)

    def wait(self, trigger: Trigger, go_on: Callable[[StepEvent | None], None]) -> None:
        """Call the callback once: with the event, or with None after the timeout; never after the runner was
        stopped.
        """
        waiting = True

        def on_trigger(event: StepEvent | None) -> None:
            nonlocal waiting
            if waiting and not self._is_stopped:
                waiting = False
                self._events.cancel(number)
                go_on(event)

        number = self._events.subscribe_once(trigger.fits, on_trigger) if trigger.fits is not None else 0
        self._cluster.scheduler.after(trigger.timeout, on_trigger, None)


class _RunningScenario:
    """One scenario in progress."""

    def __init__(
        self, runner: ScenarioRunner, context: ScenarioContext, act: ScenarioSteps, over: Callable[[], None]
    ) -> None:
        self._runner = runner
        self._context = context
        self._steps = act
        self._on_end = over

    def proceed(self, event: StepEvent | None) -> None:
        try:
            trigger = next(self._steps) if event is None else self._steps.send(event)
        except StopIteration:
            for undo in reversed(self._context.undo):
                undo()
            self._on_end()
            return
        self._runner.wait(trigger, self.proceed)
