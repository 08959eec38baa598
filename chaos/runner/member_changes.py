"""Moves replicas and changes the members of a run's cluster, beside the faults of the nemesis."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from random import Random
from typing import TYPE_CHECKING, Final

from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.nemesis.members import Members, draw_member_fault, pending_replacement
from chaos.nemesis.moves import CANCELLED_SHARE, TOLERANT_REPLICAS, draw_move
from chaos.workloads.workload import LEADER
from kvstore.client.api.cluster_admin import obstacles
from kvstore.core.errors import KvError, NotYetAvailable
from kvstore.core.ids import METADATA_GROUP, NodeId, ReplicaSetId
from kvstore.faults import LoseNode, MemberFault, MoveReplicas, SplitFault
from kvstore.partitioning.nodes import MembershipState
from kvstore.planning.cluster_plan import ClusterPlan

if TYPE_CHECKING:
    from chaos.runner.run import Run

MOVE_PAUSE_S: Final = 1.0
MEMBER_PAUSE_S: Final = 2.0
"""Mean times between two requests."""
END_TIMEOUT_S: Final = 180.0
"""Seconds after healing within which all changes must end."""
POLL_INTERVAL_S: Final = 0.25


class MemberChanges:
    """The changes of one run, drawn or scheduled."""

    def __init__(self, run: "Run") -> None:
        self._run = run
        self._replicas: dict[ReplicaSetId, tuple[NodeId, ...]] = {}
        self.ended: Counter[str] = Counter()
        """What was seen to have changed."""

    @property
    def requested(self) -> int:
        """The number of changes that were requested."""
        return sum(isinstance(each.fault, MemberFault | SplitFault) for each in self._run.injector.injected)

    async def move_replicas(self, seconds: float) -> None:
        """Change the replicas of the workload's partitions and the voters of group 0, during this time."""
        await self._repeat(self._move, Random(f"{self._run.seed} moves"), MOVE_PAUSE_S, seconds)

    async def change_members(self, seconds: float) -> None:
        """Let nodes join, leave, be lost and replaced, and be drained, during this time."""
        count = len(self._run.cluster.nodes)
        nodes_min = max(min(count, TOLERANT_REPLICAS), count - 1)
        rng = Random(f"{self._run.seed} members")
        await self._repeat(lambda rng: self._change(rng, nodes_min), rng, MEMBER_PAUSE_S, seconds)

    async def _repeat(
        self, work: Callable[[Random], Awaitable[None]], rng: Random, pause_s: float, seconds: float
    ) -> None:
        now = self._run.cluster.now
        end = now() + seconds
        while now() + (pause := rng.expovariate(1 / pause_s)) < end:
            await asyncio.sleep(pause)
            await self._run.clients_active.wait()
            try:
                await work(rng)
            except NotYetAvailable as error:
                self._run.injector.refused[f"replicas and members: {error}"] = None
            except KvError:
                continue  # another fault hides the cluster's state

    async def _move(self, rng: Random) -> None:
        run = self._run
        members = (await run.observer.cluster.plan()).members
        partitions = await run.observer.keyspace(run.workload.keyspace).partitions()
        present = {ReplicaSetId(each.group): tuple(map(NodeId, each.replicas)) for each in partitions}
        present[METADATA_GROUP] = tuple(member.node for member in members if member.is_voter)
        self.ended["partitions moved"] += sum(self._replicas.get(each, now) != now for each, now in present.items())
        self._replicas = present
        replica_set_id = rng.choice(list(present))
        mode = LEADER if replica_set_id == METADATA_GROUP else run.workload.config.mode
        nodes = [member.node for member in members if member.state is MembershipState.UP]
        if (move := draw_move(rng, mode, replica_set_id, present[replica_set_id], nodes)) is not None:
            await run.injector.inject(move)
            if rng.random() < CANCELLED_SHARE:
                await run.injector.inject(MoveReplicas(replica_set_id))

    async def _change(self, rng: Random, nodes_min: int) -> None:
        run = self._run
        fault = draw_member_fault(rng, self._members(await run.observer.cluster.plan()), nodes_min)
        if isinstance(fault, LoseNode):
            async with run.pause_clients() as is_even:
                if is_even:
                    await run.injector.inject(fault)
        elif fault is not None:
            await run.injector.inject(fault)

    def _members(self, plan: ClusterPlan) -> Members:
        states = dict.fromkeys(set(self._run.cluster.machines) - set(self._run.cluster.nodes), MembershipState.GONE)
        states |= {member.node: member.state for member in plan.members}
        drained = [member.node for member in plan.members if member.is_drained]
        return Members(states, drained, self._run.cluster.machines, self._lost)

    @property
    def _lost(self) -> list[NodeId]:
        return [each.fault.node for each in self._run.injector.injected if isinstance(each.fault, LoseNode)]

    async def has_unreplaced_node(self) -> bool:
        """Return whether a lost machine may still count as a replica."""
        try:
            return bool(self._lost and self._members(await self._run.observer.cluster.plan()).unreplaced)
        except KvError:
            return True

    async def await_end(self) -> Verdict:
        """Replace a lost machine, and wait until all changes have ended; report what is left if it takes too long."""
        until = self._run.cluster.now() + END_TIMEOUT_S
        while open_changes := await self._open_changes():
            if self._run.cluster.now() > until:
                break
            await asyncio.sleep(POLL_INTERVAL_S)
        findings = tuple(f"after {END_TIMEOUT_S:.0f} s: {each}" for each in open_changes)
        return verdict_of(findings, checked=Checked(self.requested, "change"))

    async def _open_changes(self) -> list[str]:
        try:
            plan = await self._run.observer.cluster.clear()  # the commit of a staged change was refused or lost
        except KvError as error:
            return [f"{type(error).__name__}: {error}"]
        members = self._members(plan)
        if (replacement := pending_replacement(members)) is not None:
            await self._run.injector.inject(replacement)
            return [f"{replacement.node} is not replaced", *plan.refusals]
        self.ended["nodes removed"] = len(members.in_state(MembershipState.GONE))
        changing = members.in_state(MembershipState.JOINING, MembershipState.LEAVING, MembershipState.DEAD)
        states = [f"{node} is {members.states.get(node, 'no member')}" for node in changing]
        return states if plan.is_settled else [*states, *(obstacles(plan) or ["moves remain"])]
