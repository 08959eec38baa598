"""Final checks after the last fault: progress, convergence, clean disks, and no lost write after a power cut.

The disks must hold everything that was applied, and no rows of a deleted state or a removed replica. Every change of
replicas and every split must end.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any

from msgspec import json

from chaos.nemesis.limits import has_all_replicas, members_of
from chaos.nemesis.members import pending_replacement
from chaos.simulation.checks.invariants import Invariants
from chaos.simulation.checks.membership_invariants import rows_of_removed_replicas
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.checks.split_invariants import NOTHING_LEFT
from chaos.simulation.config.run_config import KEYSPACE, RunConfig
from chaos.simulation.traffic import Traffic
from kvstore.client.api.space import AsyncSpace
from kvstore.clocks.hybrid_clock import AHEAD_MS_MAX
from kvstore.core.errors import KvError
from kvstore.core.ids import METADATA_GROUP, NodeId, PartitionId
from kvstore.faults import Crash, Heal, Restart, SplitKeyspace, WipeDisk
from kvstore.faults.units import MILLI, SECOND, Micros
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.node import Node
from kvstore.node.step.cluster_requests import PlanRequest
from kvstore.node.step.requests import AdminResult, Answer
from kvstore.partitioning.nodes import MembershipState
from kvstore.planning.cluster_plan import ClearPlan, ClusterPlan, ShowPlan
from kvstore.sim.machine import Machine
from kvstore.storage.keys import STATE_TABLES
from kvstore.storage.replica_metadata import load_all_metadata, load_partitions

RETRY_INTERVAL_S = 0.05
EXPIRING_KEY = "brief"
CHANGE_TIMEOUTS = 2
"""All remaining changes of members may take this many times as long as another step …"""
COPIED_KEYS = 4_000
"""… and as long as the throttle of leaderless replicas needs for this many keys."""


class FinalChecks:
    """Runs the final phase, step by step. Each step raises Violation if the cluster does not do what it must.

    Subclasses define for each mode when replicas agree, and what must not be lost.
    """

    def __init__(self, config: RunConfig, traffic: Traffic, invariants: Invariants) -> None:
        self._cluster = traffic.cluster
        self._config = config
        self._traffic = traffic
        self._invariants = invariants
        self._run_for = traffic.testbed.run_for
        self._last_error = "no response"
        election = config.cluster.raft.election_timeout_ms_max
        self.timeout = 30 * SECOND + 40 * election * MILLI
        """Timeout of each step, in microseconds. It leaves time for elections, slow snapshot chunks and a recovering
        node, so only a cluster that hangs exceeds it.
        """

    def run(self) -> None:
        """Heal the cluster and run all checks. Raises Violation."""
        cluster = self._cluster
        self._traffic.closed = True
        self._replace_bad_disks()
        self._check_with_minority_down()

        cluster.inject(Heal())
        if self._config.is_causal and any(machine.is_retired for machine in cluster.machines.values()):
            self._await_changes()  # quorums may need every replica
        self._check_progress("after the last fault")
        self._await_changes()
        self._split_if_none_switched()

        if self._config.is_causal:  # the history names a tombstone only when the call of its delete has ended
            self._await_clients()
        self._check_convergence("after the last fault")
        if self._traffic.watcher is not None:
            self._await_clients()  # the watcher must get the last write, too
            self._complete(self._traffic.end_watch(), "the watch")
        self._await_pending()

        self._check_sessions()
        if self._config.load.pair_writers:
            self._complete(self._traffic.read_pairs(), "the last read of pairs")

        self._check_disks()
        self._check_power_cut()

    def _replace_bad_disks(self) -> None:
        """Replace disks with flipped bits: the bits may be in rows that are never read."""
        for machine in self._cluster.machines.values():
            if machine.has_bit_rot:
                self._cluster.inject(WipeDisk(machine.name))

    def _check_with_minority_down(self) -> None:
        """In some runs, keep a minority down while the others must already make progress (VOPR's liveness mode)."""
        cluster = self._cluster
        rng = cluster.streams.stream("ending")
        if self._config.keyspace.replicas < 3 or rng.random() < 0.6:
            return
        if any(machine.wipes and not self._has_all_replicas(machine) for machine in cluster.machines.values()):
            return  # the recovery of a lost disk may need all other nodes
        down_max = self._max_nodes_down()
        if self._config.moves_replicas:
            down_max = min(down_max, (self._config.replicas_min - 1) // 2)
        broken = rng.sample(cluster.names, down_max)
        if not broken:
            return
        cluster.inject(Heal())
        cluster.inject(Crash(tuple(broken)))
        self._check_progress(f"while {', '.join(broken)} stay down")

    def _max_nodes_down(self) -> int:
        """Return how many nodes may stay down."""
        return (self._config.keyspace.replicas - 1) // 2

    def _has_all_replicas(self, machine: Machine) -> bool:
        """Return whether the machine has recovered everything that was ever on its disk."""
        return has_all_replicas(self._cluster, machine)

    # --- progress -----------------------------------------------------------------------------------------------------

    def _check_progress(self, when: str) -> None:
        """Wait until every partition has accepted a write and answered a read. Raises Violation after the timeout."""
        traffic = self._traffic
        if not self._run_for(self.timeout, lambda: traffic.is_set_up):
            raise Violation("progress", f"{when}: the keyspace could not be created")
        traffic.reconnect_if_stranded()
        waiting = {
            f"group {partition_id} {kind}" for partition_id in traffic.partition_ids for kind in ("write", "read")
        }
        for partition_id in traffic.partition_ids:
            traffic.start(self._probe(partition_id, self._key_of(partition_id, "probe"), waiting))
        if not self._run_for(self.timeout, lambda: not waiting):
            failed = f"{', '.join(sorted(waiting))} did not succeed ({self._last_error})"
            raise Violation("progress", f"{when}: {failed}; {self._describe_cluster()}")

    def _await_changes(self) -> None:
        """Replace a lost machine, and wait until all changes of members and replicas have ended. Raises Violation."""
        cluster = self._cluster
        placement = self._invariants.placement
        copying = COPIED_KEYS * SECOND // self._config.cluster.leaderless.exchange_keys_per_s
        deadline = cluster.now + CHANGE_TIMEOUTS * self.timeout + copying
        while self._config.moves_replicas and (open_changes := self._open_changes()):
            if cluster.now > deadline:
                raise Violation("every change ends", f"{'; '.join(open_changes)}; {self._describe_cluster()}")
            if placement.ring is not None and (fault := pending_replacement(members_of(cluster, placement.ring))):
                cluster.inject(fault)
            self._run_for(200 * MILLI)
        states = members_of(cluster, placement.ring).states if placement.ring is not None else {}
        for name, machine in cluster.machines.items():
            if machine.is_removed or states.get(name) is MembershipState.GONE:
                cluster.retire(name)

    def _split_if_none_switched(self) -> None:
        """Check that only the faults have prevented the splits of a run."""
        splits = self._invariants.placement.splits
        deadline = self._cluster.now + self.timeout
        while self._config.partitions_max and not splits.children:
            if self._cluster.now > deadline:
                raise Violation("progress", f"the healed cluster does not split; {self._describe_cluster()}")
            self._cluster.inject(SplitKeyspace(KEYSPACE, self._config.partitions_max))
            self._run_for(SECOND)
            self._await_changes()

    def _open_changes(self) -> list[str]:
        ring = self._invariants.placement.ring
        assert ring is not None, "the keyspace exists"
        members = members_of(self._cluster, ring)
        found = [str(change) for change in ring.changes]
        if (split := self._invariants.placement.splits.running) is not None:
            found.append(str(split))
        for name, machine in self._cluster.machines.items():
            state = members.states.get(name, MembershipState.JOINING)
            if state is MembershipState.GONE:
                if machine.node is not None and not _knows_only_removed(machine.node, members.states):
                    found.append(f"{name} was removed, but still runs")
            elif state is not MembershipState.UP or machine.node is None:
                found.append(f"{name} is {state} {machine.refusal}")
            elif machine.node.replicas.metadata.changes:
                found.append(f"{name} is at epoch {machine.node.replicas.metadata.epoch} of {ring.epoch}")
        return found or self._due_moves()

    def _due_moves(self) -> list[str]:
        """Return why the plan of the cluster is not settled."""
        answers: list[Answer | None] = []
        self._cluster.ask_leader(METADATA_GROUP, PlanRequest(ShowPlan()), answers.append)
        self._run_for(SECOND, lambda: bool(answers))
        if not answers or not isinstance(answers[0], AdminResult):
            return [f"the plan cannot be read: {answers}"]
        plan = json.decode(answers[0].json, type=ClusterPlan)
        if plan.staged:  # its commit was refused or lost
            self._cluster.ask_leader(METADATA_GROUP, PlanRequest(ClearPlan()))
        return [] if plan.is_settled else [f"moves are due: {plan.running + plan.moves}, {plan.waits_for}"]

    async def _probe(self, partition_id: PartitionId, key: str, waiting: set[str]) -> None:
        """Write and then read a key of the partition, until both succeed."""
        db = self._traffic.admin.keyspace(KEYSPACE)
        await self._until_done(lambda: self._write_probe(db, key))
        waiting.discard(f"group {partition_id} write")
        await self._until_done(lambda: db.exists(key))
        waiting.discard(f"group {partition_id} read")

    async def _until_done(self, request: Callable[[], Awaitable[object]]) -> None:
        """Repeat a request until it succeeds."""
        while True:
            try:
                await request()
                return
            except KvError as error:
                self._last_error = f"{type(error).__name__}: {error}"
                await asyncio.sleep(RETRY_INTERVAL_S)

    async def _write_probe(self, db: AsyncSpace[bytes], key: str) -> None:
        """Send a write that every healthy partition accepts."""
        await db.put(key, b"probe", acks=None if self._config.is_causal else "majority")

    def _key_of(self, partition_id: PartitionId, role: str) -> str:
        """Return a key of the partition that begins with this word."""
        keys = (f"{role}{number}" for number in range(200))
        return next(key for key in keys if self._traffic.partition_id_of(key) == partition_id)

    # --- agreement ----------------------------------------------------------------------------------------------------

    def _check_convergence(self, when: str) -> None:
        """Wait until all replicas agree, then check their content. Raises Violation."""
        cluster = self._cluster
        deadline = cluster.now + self.timeout
        while not self._has_converged() and cluster.now < deadline:
            self._run_for(50 * MILLI)
        if not self._has_converged():
            raise Violation("convergence", f"{when}: the replicas do not converge; {self._describe_cluster()}")
        self._check_replicas(when)

    def _has_converged(self) -> bool:
        machines = self._cluster.in_service()
        if not all(machine.node is not None and self._has_all_replicas(machine) for machine in machines):
            return False
        return all(self._is_up_to_date(machine) for machine in machines)

    def _is_up_to_date(self, machine: Machine) -> bool:
        """Return whether every replica on the machine, which is up, is up to date."""
        raise NotImplementedError

    def _is_raft_up_to_date(self, machine: Machine) -> bool:
        """Return whether every Raft replica on the machine has applied its whole log and all committed entries."""
        assert machine.node is not None, "the node is up"
        for host in machine.node.replicas.raft_groups():
            state = host.state
            length = self._invariants.oracle.log(host.id).length
            if state is None or host.raft.damaged or not state.applied.index == length == host.raft.last.index:
                return False
        return True

    def _check_replicas(self, when: str) -> None:
        """Check the content of the replicas, now that they agree. Raises Violation."""
        raise NotImplementedError

    def _run_until(self, holds: Callable[[], bool], longer: Micros = 0) -> bool:
        """Run until the condition holds. It is evaluated only after steps of nodes: nothing else changes them."""
        invariants = self._invariants
        asked_at = -1

        def has_come() -> bool:
            nonlocal asked_at
            if invariants.steps == asked_at:
                return False
            asked_at = invariants.steps
            return holds()

        return self._run_for(self.timeout + longer, has_come)

    # --- durability ---------------------------------------------------------------------------------------------------

    def _await_clients(self) -> None:
        if not self._run_for(self.timeout, lambda: self._traffic.is_idle):
            raise Violation("progress", "some requests never end")

    def _await_pending(self) -> None:
        """Wait until delayed messages have arrived or expired, and look up the outcome of every unknown write."""
        self._run_for(4 * SECOND)
        self._await_clients()
        self._traffic.start(self._traffic.look_up_unknown())
        if not self._run_for(self.timeout, lambda: self._traffic.is_idle):
            raise Violation("progress", "the outcomes of unknown writes cannot be looked up")

    def _check_sessions(self) -> None:
        self._traffic.reconnect_if_stranded()
        self._complete(self._traffic.resume_sessions(), "the last read of sessions")

    def _complete(self, work: Coroutine[Any, Any, None], what: str) -> None:
        """Run the requests of a check to their end. Raises Violation."""
        if not self._run_for(10 * self.timeout, self._traffic.testbed.loop.spawn(work).done):
            raise Violation("progress", f"{what} never ends")

    def _check_disks(self) -> None:
        """Wait until every flush has ended and no rows of deleted states are left. Raises Violation."""
        machines = self._cluster.in_service()
        if not self._run_until(lambda: not any(map(_hands_over, machines))):
            raise Violation("progress", f"a hand-over never ends; {self._describe_cluster()}")
        if not self._run_until(lambda: all(map(_is_flushed, machines))):
            raise Violation(
                "progress", f"some applied values are never flushed to their rows; {self._describe_cluster()}"
            )
        if self._config.partitions_max and not self._run_until(lambda: not self._remains_of_splits()):
            raise Violation(NOTHING_LEFT, "; ".join(self._remains_of_splits()))
        if self._config.moves_replicas and not self._run_until(lambda: not self._removed_rows()):
            raise Violation("removed replicas leave no rows", "; ".join(self._removed_rows()))
        if not self._run_until(lambda: all(map(_has_no_orphaned_rows, machines))):
            raise Violation("progress", "rows of a deleted state stay on a disk")

    def _remains_of_splits(self) -> list[str]:
        splits = self._invariants.placement.splits
        return [left for machine in self._cluster.up() for left in splits.remains_on(machine)]

    def _removed_rows(self) -> list[str]:
        ring = self._invariants.placement.ring
        assert ring is not None, "the keyspace exists"
        return [left for machine in self._cluster.up() for left in rows_of_removed_replicas(ring, machine)]

    def _check_power_cut(self) -> None:
        """Cut the power of all nodes at once: no acknowledged write may be lost."""
        cluster = self._cluster
        cluster.inject(Crash(tuple(cluster.names), torn=False))
        self._run_for(SECOND)
        cluster.inject(Restart(tuple(cluster.names)))
        self._check_progress("after a power cut")
        self._check_convergence("after a power cut")

    def _describe_cluster(self) -> str:
        """Return the state of all nodes and replicas in one line."""
        parts: list[str] = []
        for machine in self._cluster.machines.values():
            node = machine.node
            if node is None:
                state = "down" if machine in self._cluster.in_service() else "gone"
                parts.append(f"{machine.name} is {state} {machine.failure}")
                continue

            if not node.identity.founded:
                parts.append(f"{machine.name} is not founded")
            if node.replicas.hand_over is not None:
                parts.append(f"{machine.name} hands over {node.replicas.hand_over}")
            if machine.name == self._cluster.leader_of(METADATA_GROUP):
                metadata = node.replicas.metadata
                for change in metadata.changes:
                    parts.insert(0, f"{change} waits for {node.metadata_leader.changes.waits_for(metadata, change)}")

            for group in node.replicas.raft_groups():
                applied = f"applied={group.state.applied}" if group.state is not None else "no state"
                parts.append(f"[{group.id}] {group.raft} {applied}")
            for partition in node.replicas.leaderless_partitions():
                recovering = " recovering" if partition.replica.state.is_recovering else ""
                parts.append(f"[{partition.id}] {machine.name} log={partition.replica.state.last}{recovering}")
            for leader in node.replicas.multileader_partitions():
                parts.append(f"[{leader.id}] {machine.name} {leader.replica.state}")
        return "; ".join(parts)


class LeaderFinalChecks(FinalChecks):
    """Final checks of mode leader.

    All replicas are voters with the same applied index, their states are what was committed, and the history is
    linearizable.
    """

    def __init__(self, config: RunConfig, traffic: Traffic, invariants: Invariants) -> None:
        super().__init__(config, traffic, invariants)
        self._expiring_ttl_ms = (
            2_000 + config.cluster.storage.flush_interval_ms + 4 * config.cluster.raft.election_timeout_ms_max
        )
        """Time to live of the values that must expire after the power cut, in milliseconds. It is mostly longer than
        the power cut takes; the checks wait for its end.
        """

    def _is_up_to_date(self, machine: Machine) -> bool:
        return self._is_raft_up_to_date(machine) and self._has_newest_settings(machine)

    def _has_newest_settings(self, machine: Machine) -> bool:
        """Return whether the machine's partitions of the keyspace have applied the last change of its settings."""
        assert machine.node is not None and self._invariants.placement.ring is not None, "the keyspace exists"
        revision = self._invariants.placement.ring.keyspace(KEYSPACE).revision
        hosts = map(machine.node.replicas.partition, self._traffic.partition_ids) if revision else ()
        states = [host.state for host in hosts if isinstance(host, LeaderPartition)]
        return all(state is not None and state.revision == revision for state in states)

    def _check_replicas(self, when: str) -> None:
        for machine in self._cluster.up():
            self._invariants.check_states(machine)

    def _check_power_cut(self) -> None:
        """Check also that values written before the power cut expire, although no client accesses them any more."""
        partition_ids = self._traffic.partition_ids if self._config.load.expiring_per_mille else []
        for partition_id in partition_ids:
            self._write_expiring(partition_id)
        self._run_until(lambda: all(map(_is_flushed, self._cluster.in_service())))
        super()._check_power_cut()
        briefs = {partition_id: self._key_of(partition_id, EXPIRING_KEY) for partition_id in partition_ids}
        if not self._run_until(lambda: not any(map(self._still_exists, briefs, briefs.values())), self._clock_lag()):
            raise Violation(
                "expired values are removed", f"a value exists after its expiry; {self._describe_cluster()}"
            )

    def _clock_lag(self) -> Micros:
        """Return how far the time of a log is ahead of the nodes' clocks, after a clock jump. Unless the time runs
        on from there, values expire only when the clocks have caught up.
        """
        ahead = 0
        for machine in self._cluster.up():
            wall = machine.wall_at(self._cluster.now)
            partitions = machine.node.replicas.leader_partitions() if machine.node is not None else ()
            states = [partition.state for partition in partitions]
            lag = max((state.rows.log_time - wall for state in states if state is not None), default=0)
            is_running = machine.node is not None and machine.node.liveness.running_time.is_running
            ahead = max(ahead, min(lag, AHEAD_MS_MAX) if is_running else lag)
        return ahead * MILLI

    def _write_expiring(self, partition_id: PartitionId) -> None:
        db = self._traffic.admin.keyspace(KEYSPACE)
        key = self._key_of(partition_id, EXPIRING_KEY)

        async def write() -> None:
            with suppress(KvError):
                await db.put(key, b"brief", ttl=self._expiring_ttl_ms / 1000)

        self._traffic.start(write())
        self._run_for(self.timeout, lambda: self._traffic.is_idle)

    def _still_exists(self, partition_id: PartitionId, key: str) -> bool:
        """Return whether a replica still returns the expiring value of the partition."""
        states = [
            host.state
            for machine in self._cluster.up()
            if machine.node is not None and isinstance(host := machine.node.replicas.get(partition_id), LeaderPartition)
        ]
        return any(state is None or state.rows.read(key.encode()) is not None for state in states)


def _hands_over(machine: Machine) -> bool:
    return machine.node is None or machine.node.replicas.metadata.hand_over is not None


def _is_flushed(machine: Machine) -> bool:
    if machine.node is None:
        return False
    states = [host.state for host in machine.node.replicas.all()]
    return all(state is not None and state.applied == state.flushed for state in states)


def _has_no_orphaned_rows(machine: Machine) -> bool:
    """Return whether every row on the disk belongs to a state that a replica set uses."""
    engine = machine.disk.engine
    known = {stored.storage_id for _, stored in load_all_metadata(engine)}
    known |= {row.storage_id for _, row in load_partitions(engine)}
    rows = (key for table in STATE_TABLES for key, _ in engine.scan(table, bytes((table[0] + 1,))))
    return {int.from_bytes(key[1:5], "big") for key in rows} <= known


class TransactionFinalChecks(LeaderFinalChecks):
    """Final checks of mode leader with transactions."""

    def _await_pending(self) -> None:
        super()._await_pending()
        if not self._run_until(lambda: not any(map(_open_transactions, self._cluster.up()))):
            left = [
                f"{machine.name}: {_open_transactions(machine)}"
                for machine in self._cluster.up()
                if _open_transactions(machine)
            ]
            raise Violation("transactions end", f"still open: {'; '.join(left)}; {self._describe_cluster()}")
        self._invariants.snapshot_reads.check_all()
        traffic = self._traffic
        self._complete(self._until_done(lambda: traffic.cross_keyspace.check(traffic.admin)), "the read of commits")


def _open_transactions(machine: Machine) -> list[str]:
    """Return the open transactions of a node's partitions: prepared ones, and unconfirmed outcomes."""
    partitions = machine.node.replicas.leader_partitions() if machine.node is not None else ()
    states = [partition.state for partition in partitions]
    return [str(state.open) for state in states if state is not None and state.open]


def _knows_only_removed(node: Node, states: Mapping[NodeId, MembershipState]) -> bool:
    """Return whether all peers of a node are removed, so that none can send it the member list."""
    peers = node.liveness.peers
    return bool(peers) and all(states.get(peer) is MembershipState.GONE for peer in peers)
