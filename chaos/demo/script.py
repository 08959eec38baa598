"""Demo: injects faults into five real nodes while clients are at work, and reports whether any write was lost.

It uses the harness of `kvstore chaos live` with a fixed script and workloads in all three modes at once. In mode
leader, names of characters are imported and registers are compared and set. In mode leaderless, replicas keep siblings.
In mode multileader, carts are filled in three zones and on a laptop that is offline. One node joins, another leaves.
"""

import asyncio
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from random import Random
from typing import Final, cast

from chaos.availability import is_acknowledged_write
from chaos.checkers.verdict import Answer, Checked, verdict_of
from chaos.demo.names import WELL_KNOWN, Names
from chaos.demo.showcase import Showcase
from chaos.nemesis.nemesis import Nemesis
from chaos.recording import CheckResult, Recording
from chaos.reporting.formatting import SIGNS, counted, first_finding
from chaos.reporting.progress import ProgressDisplay
from chaos.runner.cluster_state import leaders
from chaos.runner.live_cluster import LiveTestbed
from chaos.runner.message_counts import message_notes
from chaos.runner.parallel_runs import recording_of, run_together
from chaos.runner.progress_log import ProgressLog
from chaos.runner.recording_client import RecordingClient
from chaos.runner.run import Run, RunResult
from chaos.workloads.causal_register import CausalRegisters
from chaos.workloads.crdt import Carts
from chaos.workloads.register import Registers
from chaos.workloads.workload import LEADER, LEADERLESS, MULTILEADER, Workload, WorkloadConfig, final_reads
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId
from kvstore.embedded.database import open_database_async
from kvstore.faults import (
    AddNode,
    Crash,
    Fault,
    NetworkFaults,
    Partition,
    Pause,
    RemoveNode,
    Restart,
    Weather,
    between,
)
from kvstore.faults.catalog import parse_choices
from kvstore.faults.conditions import counterpart
from kvstore.local.cluster import ProcessCluster
from kvstore.partitioning.nodes import MembershipState
from kvstore.planning.cluster_plan import Member

REPLICAS: Final = 3
PAUSE_S: Final = 2.0
FAULT_DURATION_S: Final = 4.0
LOSS: Final = Weather(NetworkFaults(loss_per_mille=100))
REORDERING: Final = Weather(NetworkFaults().with_reordering(30_000))
DRAWN_FAULTS: Final = ("kill", "pause", "partition")
DRAWN_FAULT_S: Final = 5.0
"""Seconds for each drawn fault, including the pause before it."""
SCRIPT_DURATION_S: Final = 75.0
"""Approximate seconds of the fixed part of the demo."""
SEARCH_TIMEOUT_S: Final = 120.0
REQUEST_TIMEOUT_S: Final = 30.0
"""Seconds to wait for a response; a busy machine may need that long, which is no failure."""


class Shoppers(Carts):
    """Carts with longer pauses, so that a laptop that was offline can catch up while it shares a process with all
    clients.
    """

    pause_s = 0.05


class Demo:
    """One run on a cluster that is up."""

    def __init__(self, cluster: ProcessCluster, progress: ProgressDisplay, seed: int) -> None:
        self.cluster = cluster
        self.progress = progress
        self.seed = seed
        self.testbed = LiveTestbed(cluster, progress.began)
        self.carts = Shoppers(self._terms(MULTILEADER))
        workloads: tuple[Workload, ...] = (
            Names(self._terms(LEADER)),
            Registers(self._terms(LEADER)),
            CausalRegisters(self._terms(LEADERLESS)),
            self.carts,
        )
        self.runs = [Run(self.testbed, workload, seed) for workload in workloads]
        for run in self.runs:
            run.calls.on_end = progress.count
        self.progress_log = ProgressLog(progress, self.runs)
        self.injector = self.runs[0].injector
        self.injector.on_fault = self.progress_log

    def _terms(self, mode: str) -> WorkloadConfig:
        return WorkloadConfig(mode, REPLICAS, Random(f"{self.seed} {mode}"))

    async def play(self, drawn: int) -> Recording:
        """Execute the run and return its recording with the verdict."""
        began_at = time.time()
        report = self.progress.print_line
        async with AsyncClient(self.cluster.url, timeout=REQUEST_TIMEOUT_S) as db:
            judgements = await Showcase(self.cluster, db, report).play()
        async with AsyncExitStack() as stack:
            store = await stack.enter_async_context(AsyncClient(self.cluster.url, timeout=REQUEST_TIMEOUT_S))
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-laptop-"))

            async def disturb() -> None:
                """Run the script of faults. The laptop stays connected until everything is read back."""
                report("clients run in all three modes until the end")
                await asyncio.sleep(PAUSE_S)
                victim = await self.kill_a_leader(store)
                await self.inject_for_a_while(Pause(next(node for node in self.testbed.nodes if node != victim)))
                await self.wait_ready()
                url = self.cluster.url
                keyspace = self.carts.keyspace
                joined = await open_database_async(folder, join=url, keyspace=keyspace, name="laptop")
                self.laptop = await stack.enter_async_context(joined)
                await self.cut_the_network()
                await self.inject_for_a_while(LOSS)
                await self.inject_for_a_while(REORDERING)
                await self.wait_ready()
                await self.join_and_leave(store, victim)
                await self.inject_drawn_faults(drawn, store)
                report("a pause without faults; then everything is read back")

            for workload in (run.workload for run in self.runs):
                mode = workload.config.mode
                settings = workload.settings
                await store.create_keyspace(
                    workload.keyspace, mode=cast(ReplicationMode, mode), if_absent=True, **settings
                )
            played = await run_together(self.runs, disturb)
            report("checking the clients' histories")
            judgements.append(await self.check_laptop(played[-1]))
        for run, what in zip(self.runs, played, strict=True):
            judgements += self.check_run(run, what)
        return recording_of(
            self.runs, played, judgements, again=f"kvstore demo --seed {self.seed} --drawn {drawn}",
            began_at=began_at, notes=message_notes(self.testbed.message_counts.total(), is_exact=False),
        )  # fmt: skip

    # --- faults
    # -----------------------------------------------------------------------------------------------------------

    async def kill_a_leader(self, store: AsyncClient) -> NodeId:
        """Kill and restart the leader of the partition of a well-known key."""
        place = await store.where(WELL_KNOWN)
        victim = NodeId(place.leader or place.replicas[0].id)
        self.progress.print_line(f"{WELL_KNOWN} is in partition {place.partition}, which {victim} leads")
        await self.injector.inject(Crash((victim,)))
        await asyncio.sleep(FAULT_DURATION_S)
        try:
            record = await store.read(WELL_KNOWN)
            answer = f"{(record.value or b'nothing').decode()}, says {record.receipt.node if record.receipt else '?'}"
        except KvError as error:
            answer = f"{type(error).__name__}: {error}"
        self.progress.print_line(f"get {WELL_KNOWN}: {answer}")
        await self.injector.inject(Restart((victim,)))
        await self.wait_ready()
        return victim

    async def inject_for_a_while(self, fault: Fault) -> None:
        """Inject a fault and undo it after a while."""
        undo = counterpart(fault)
        assert undo is not None, f"this fault cannot be undone: {fault}"
        await self.injector.inject(fault)
        await asyncio.sleep(FAULT_DURATION_S)
        await self.injector.inject(undo)

    async def wait_ready(self) -> None:
        """Wait until all nodes are up: on a slow machine a restart takes time, and the demo never has two nodes
        down.
        """
        await self.testbed.wait_ready()
        await asyncio.sleep(PAUSE_S)

    async def cut_the_network(self) -> None:
        """Separate one zone from the others, while a laptop with an offline leader has no connection at all."""
        zone_of = {node: self.cluster.node(node).zone for node in self.testbed.nodes}
        alone = [node for node, zone in zone_of.items() if zone == min(zone_of.values())]
        others = [node for node in self.testbed.nodes if node not in alone]
        is_back = asyncio.Event()
        async with self.laptop.offline(), asyncio.TaskGroup() as tasks:
            self.progress.print_line("a laptop with an offline leader of the carts disconnects and keeps writing")
            tasks.create_task(self.fill_carts(is_back))
            await self.inject_for_a_while(Partition("halves", between(alone, others)))
            is_back.set()
        self.progress.print_line("the laptop is back online")
        await self.wait_ready()

    async def fill_carts(self, is_back: asyncio.Event) -> None:
        """Fill carts on the laptop's own disk, like the other clients."""
        me = RecordingClient("laptop", self.laptop, self.carts.keyspace, Random(self.seed), self.runs[-1].calls)
        while not is_back.is_set():
            await self.carts.turn(me)
            await asyncio.sleep(self.carts.pause_s)

    async def join_and_leave(self, store: AsyncClient, leaving: NodeId) -> None:
        """Let a sixth node join and get its share of the replicas; then let another one leave."""
        new = NodeId(f"n{len(self.testbed.machines) + 1}")
        await self.injector.inject(AddNode(new))
        await self.await_plan(store, lambda members: new in members and members[new].replicas > 0)
        await self.injector.inject(RemoveNode(leaving))
        await self.await_plan(store, lambda members: leaving not in members)

    async def await_plan(self, store: AsyncClient, is_reached: Callable[[dict[NodeId, Member]], bool]) -> None:
        """Wait until the members are as expected and no moves are due. Print the replicas of each."""
        async for plan in store.cluster.progress(timeout=SEARCH_TIMEOUT_S):
            members = {each.node: each for each in plan.members if each.state is not MembershipState.GONE}
            if plan.is_settled and is_reached(members):
                counts = ", ".join(f"{node} {member.replicas}" for node, member in members.items())
                self.progress.print_line(f"  all moves have ended; replicas of partitions: {counts}")
                return

    async def inject_drawn_faults(self, count: int, store: AsyncClient) -> None:
        """Inject some drawn faults; the seed determines them."""
        nemesis = Nemesis(
            self.injector,
            parse_choices(DRAWN_FAULTS),
            Random(self.seed),
            lambda: leaders(store, self.runs[0].workload.keyspace),
        )
        for _ in range(count):
            await nemesis.run(DRAWN_FAULT_S)
            await self.testbed.wait_ready()

    # --- verdicts
    # ---------------------------------------------------------------------------------------------------------

    async def check_laptop(self, played: RunResult) -> CheckResult:
        """Check that the laptop has every write of the cluster. Its own offline writes are checked with the final
        reads.
        """
        await self.laptop.sync(timeout=SEARCH_TIMEOUT_S)
        carts = self.laptop.keyspace(self.carts.keyspace)
        findings = []
        final = final_reads(played.history)
        for key, read in final.items():
            found = tuple(sorted(map(str, await carts.set(str(key)).value())))
            if found != read.output:
                findings.append(f"{key} on the laptop: {found}; in the cluster: {read.output}")
        verdict = verdict_of(tuple(findings), checked=Checked(len(final), "cart"))
        return CheckResult(check="the laptop has what all have", verdict=verdict, keyspace=self.carts.keyspace)

    def check_run(self, run: Run, played: RunResult) -> list[CheckResult]:
        """Check every guarantee of one keyspace, and print a line about it."""
        until = time.monotonic() + SEARCH_TIMEOUT_S
        found = [*run.workload.check_history(played.history, lambda: time.monotonic() > until), *played.checks]
        answers = {each.verdict.answer: each for each in found}
        worst = next((answers[answer] for answer in (Answer.INVALID, Answer.UNKNOWN) if answer in answers), found[0])
        writes = counted(sum(map(is_acknowledged_write, played.history)), "acknowledged write")
        text = (
            ", ".join(each.check for each in found if not each.verdict.is_unchecked)
            if worst.verdict.answer is Answer.VALID
            else f"{worst.check}: {worst.verdict.answer.value}: {first_finding(worst)}"
        )
        self.progress.print_line(f"{SIGNS[worst.verdict.answer]} {run.workload.keyspace}: {writes}; {text}")
        return [replace(each, keyspace=run.workload.keyspace) for each in found]
