"""`--nemesis planned`: only what an operator does on purpose, one operation after the other, under a stricter verdict.

Other runs accept any error that is true. In this one no call may fail or be in doubt, and a lease, a leadership and a
lock must last from its beginning to its end. The clients have the default settings.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from itertools import cycle
from random import Random
from typing import TYPE_CHECKING, Final

from chaos.checkers.verdict import Checked, verdict_of
from chaos.nemesis.moves import TOLERANT_REPLICAS, draw_move
from chaos.recording import CheckResult
from chaos.runner.splits import count_partitions
from chaos.workloads.workload import LEADERLESS
from kvstore.core.errors import KvError, LockLost, NotFound, PreconditionFailed, TransactionConflict
from kvstore.core.ids import NodeId, PartitionId
from kvstore.faults import AddNode, Drain, Fault, RemoveNode, Restart, SplitKeyspace, Stop, Undrain
from kvstore.partitioning.nodes import MembershipState
from kvstore.planning.cluster_plan import ClusterPlan

if TYPE_CHECKING:
    from chaos.runner.run import Run

NO_CALL_FAILS: Final = "no call fails or is in doubt"
NOTHING_IS_LOST: Final = "no lease, leadership or lock is lost"
OPERATIONS_END: Final = "every planned operation ends"
RESULTS: Final[tuple[type[KvError], ...]] = (NotFound, PreconditionFailed, TransactionConflict)
"""Errors that are answers: the key is missing, or another client was faster."""
DOWNTIME_S_MAX: Final = 1.0
OPERATION_S_MAX: Final = 180.0
POLL_S: Final = 0.2
SLOW_PAUSE_S: Final = 0.3
RUSH_S: Final = 0.03
RUSH_FACTOR: Final = 4
"""Calls cost CPU time, so simulated clients are slow. For RUSH_S around each request of the operator, their pauses are
this many times shorter than usual.
"""


class PlannedOperations:
    """The operator of one run, and its verdict."""

    def __init__(self, run: "Run") -> None:
        self._run = run
        self._rng = Random(f"{run.seed} planned")
        self._keyspace = run.workload.keyspace
        self._mode = run.workload.config.mode

        self._operations: dict[str, Callable[[], Awaitable[bool]]] = {
            "restart": self._restart_all,
            "join": self._join,
            "leave": self._leave,
            "move": self._move,
            "replicas": self._change_replicas,
            "drain": self._drain,
            "compact": self._compact,
            "split": self._split,
        }
        """Each returns whether the cluster allowed it."""
        self.done = Counter(dict.fromkeys(self._operations, 0))

        self._present = "the start"
        self._rush = asyncio.Event()
        self._first_errors: dict[str, str] = {}
        self._losses: list[str] = []
        self._failures: list[str] = []

    async def run(self, seconds: float) -> None:
        """Begin operations in a random order during this time, and complete the last one. The first is a restart."""
        self._run.calls.on_error = self._on_error
        async with self._run.cluster.client() as client:
            db = client.keyspace("default")  # it has mode leader, whatever the workload uses
            try:
                async with db.lease() as lease, db.election("leader") as election, db.lock("lock", renew=True):
                    await lease.put("registered", b"")
                    await election.campaign(b"")
                    await self._operate(seconds)
                    if not election.is_leader:
                        raise LockLost("the leadership has ended")
            except KvError as error:
                self._losses.append(f"{type(error).__name__}: {error}")

    async def _operate(self, seconds: float) -> None:
        first, *others = self._operations
        self._rng.shuffle(others)
        now = self._run.cluster.now
        end = now() + seconds
        for name in cycle([first, *others]):
            self._present = name
            try:
                async with asyncio.timeout(OPERATION_S_MAX):
                    self.done[name] += await self._operations[name]()
            except (KvError, TimeoutError) as error:
                self._failures.append(f"{name}, at {now():.3f} s: {type(error).__name__}: {error}")
            if self._failures or now() >= end:
                break
            await asyncio.sleep(POLL_S)
        self._present = "the end"

    async def pause(self, usual_s: float) -> None:
        """Wait between two turns of a client."""
        if self._rush.is_set():
            await asyncio.sleep(usual_s / RUSH_FACTOR)
            return
        is_simulated = self._run.cluster.name == "sim"
        with suppress(TimeoutError):
            async with asyncio.timeout(max(usual_s, SLOW_PAUSE_S) if is_simulated else usual_s):
                await self._rush.wait()

    # --- verdict ------------------------------------------------------------------------------------------------------

    def _on_error(self, error: KvError) -> None:
        example = f"; the first at {self._run.cluster.now():.3f} s, during {self._present}: {error}"
        self._first_errors.setdefault(type(error).__name__, example)

    def check(self) -> Iterator[CheckResult]:
        expected = {kind.__name__ for kind in (*RESULTS, *self._run.workload.provoked_errors)}
        failed_calls = [
            f"{count} calls ended with {name}{self._first_errors.get(name, '')}"
            for name, count in self._run.calls.errors.items()
            if name not in expected
        ]
        calls = Checked(len(self._run.calls.history.operations()), "call")
        operations = Checked(self.done.total(), "operation")
        yield CheckResult(check=NO_CALL_FAILS, verdict=verdict_of(tuple(failed_calls), checked=calls))
        yield CheckResult(check=NOTHING_IS_LOST, verdict=verdict_of(tuple(self._losses), checked=operations))
        yield CheckResult(check=OPERATIONS_END, verdict=verdict_of(tuple(self._failures), checked=operations))

    # --- operations ---------------------------------------------------------------------------------------------------

    async def _restart_all(self) -> bool:
        """Restart each node that may stop, as soon as the one before is ready."""
        testbed = self._run.cluster
        nodes = testbed.nodes
        if len(nodes) < TOLERANT_REPLICAS:
            return False
        for node in self._rng.sample(nodes, len(nodes)):
            while await self._run.observer.cluster.stop_obstacles(node):  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
            await self._inject(Stop(node))
            while testbed.is_running(node):  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
            await asyncio.sleep(self._rng.uniform(0, DOWNTIME_S_MAX))
            await self._run.injector.inject(Restart((node,)))
            await testbed.wait_ready()
        return True

    async def _join(self) -> bool:
        node = NodeId(f"n{len(self._run.cluster.machines) + 1}")
        await self._inject(AddNode(node))
        await self._wait_until(lambda plan: node in _serving(plan))
        return True

    async def _leave(self) -> bool:
        nodes = self._run.cluster.nodes
        if len(nodes) <= TOLERANT_REPLICAS:
            return False
        node = self._rng.choice(nodes)
        await self._inject(RemoveNode(node))
        await self._wait_until(lambda _: node not in self._run.cluster.nodes)
        return True

    async def _move(self) -> bool:
        partition = self._rng.choice(await self._run.observer.keyspace(self._keyspace).partitions())
        replicas = tuple(map(NodeId, partition.replicas))
        nodes = self._run.cluster.nodes
        move = draw_move(
            self._rng, self._mode, PartitionId(partition.group), replicas, nodes, len(replicas), len(replicas)
        )
        if move is None:
            return False
        await self._inject(move)
        await asyncio.sleep(POLL_S)
        await self._wait_until(lambda _: True)
        return True

    async def _change_replicas(self) -> bool:
        """Give the keyspace one more replica, and take it away again."""
        observer = self._run.observer
        usual = self._run.workload.config.replicas
        if len(self._run.cluster.nodes) <= usual:
            return False
        if self._mode == LEADERLESS:
            await observer.alter_keyspace(self._keyspace, read_quorum=0, write_quorum=0)
        for replicas in (usual + 1, usual):
            await observer.cluster.set_replicas(self._keyspace, replicas)
            await observer.cluster.commit()
            await observer.cluster.wait()
        return True

    async def _drain(self) -> bool:
        node = self._rng.choice(self._run.cluster.nodes)
        await self._inject(Drain(node))
        await asyncio.sleep(DOWNTIME_S_MAX)
        await self._inject(Undrain(node))
        return True

    async def _compact(self) -> bool:
        await self._run.observer.cluster.compact(self._rng.choice(self._run.cluster.nodes))
        return True

    async def _split(self) -> bool:
        observer = self._run.observer
        partitions = await count_partitions(observer, self._keyspace)
        await self._inject(SplitKeyspace(self._keyspace, 2 * partitions))
        await asyncio.sleep(POLL_S)
        await self._wait_until(lambda _: True)
        return await count_partitions(observer, self._keyspace) > partitions

    async def _inject(self, fault: Fault) -> None:
        self._rush.set()
        await asyncio.sleep(self._rng.uniform(0, RUSH_S))
        await self._run.injector.inject(fault)
        await asyncio.sleep(RUSH_S)
        self._rush.clear()

    async def _wait_until(self, holds: Callable[[ClusterPlan], bool]) -> None:
        """Wait until no move or split is running or due, and a condition holds."""
        while not holds(await self._run.observer.cluster.wait()):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)


def _serving(plan: ClusterPlan) -> list[NodeId]:
    return [member.node for member in plan.members if member.state is MembershipState.UP]
