"""Runs the scenarios of `chaos/models/scenarios.py` in the simulator: under faults, several at once, on separate keys.

The steps of a scenario's transactions start in the order of its schedule, with small pauses. The next step does not
wait for a commit, or for a step that may wait for a lock; it does wait for all other steps, because some anomalies
happen only in that order. For the same reason no transaction begins before those have ended that end earlier in the
schedule. Unknown outcomes of commits, and the final values, are looked up after the last fault.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Final, NamedTuple

from msgspec import structs

from chaos.models.scenarios import Number, Scenario, ScenarioResults, ScenarioStep
from chaos.nemesis.simulated import SimNemesis
from chaos.runner.sim_cluster import SimTestbed
from chaos.simulation.checks.invariants import Invariants
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.config.run_config import KEYSPACE, RunConfig
from chaos.simulation.config.transaction_config import draw_transaction_config
from chaos.simulation.driver import Driver
from chaos.simulation.step_events import StepEvent
from chaos.simulation.traffic import Traffic
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.core.errors import KvError
from kvstore.faults import Crash, Heal, Restart
from kvstore.faults.units import MILLI, SECOND

CONCURRENT_RUNS: Final = 4
"""Number of scenarios that run at the same time."""
FAULTS_SECONDS: Final = 30
"""Virtual seconds after which the faults end; the remaining scenarios run without faults."""
TIMEOUT_MS: Final = 6_000
GAP_MS_MIN: Final = 100
"""Lower bound for the mean time between two faults, in milliseconds. Together with long timeouts (`TIMEOUT_MS`) it lets
transactions commit: without commits no anomaly can happen.
"""
TIMEOUT_SECONDS: Final = 600
RETRY_INTERVAL_S: Final = 0.05


class AnomalyResult(NamedTuple):
    """Result of one run of a scenario."""

    scenario: str
    happened: bool
    """Whether the anomaly happened."""
    all_committed: bool
    """Whether all transactions that the anomaly requires were committed."""
    any_committed: bool
    """Whether at least one transaction was committed."""


class AnomalyTransaction:
    """One transaction of a scenario, which takes its steps in order."""

    def __init__(self, run: "AnomalyRun", name: str, client: AsyncClient) -> None:
        runner = run.runner
        self.name = name
        self.is_ending = False
        self.happened: bool | None = False
        self.unknown: KvError | None = None
        """The error of a commit of unknown outcome."""
        self.transaction: AsyncTransaction[bytes] = client.keyspace(KEYSPACE).transaction(
            strategy="pessimistic" if runner.locks else "optimistic", level=runner.level
        )
        self._run = run
        self._steps: asyncio.Queue[ScenarioStep] = asyncio.Queue()
        self._open_steps = 0
        self._is_over = False
        self._first_key = ""
        self.idle = asyncio.Event()
        """Set while it has no steps to take."""
        self.idle.set()

    def add_step(self, step: ScenarioStep) -> None:
        """Add a step, which begins when the earlier ones are done."""
        self.is_ending = self.is_ending or step.op.startswith(("commit", "abort"))
        self._open_steps += 1
        self.idle.clear()
        self._steps.put_nowait(step)

    async def take_steps(self) -> None:
        """Take all steps, until cancelled."""
        while True:
            step = await self._steps.get()
            if not self._is_over:
                await self._take(step)
            self._open_steps -= 1
            if not self._open_steps:
                self.idle.set()

    async def _take(self, step: ScenarioStep) -> None:
        try:
            await self._execute(step)
        except KvError as error:
            self._is_over = True
            if step.op.startswith("commit") and error.maybe_applied:
                self.happened = None
                self.unknown = error
            else:
                await self.transaction.rollback()

    async def _execute(self, step: ScenarioStep) -> None:
        transaction = self.transaction
        results = self._run.results
        key = self._run.prefix + step.key
        if step.key:
            self._first_key = self._first_key or key

        match step.op:
            case "begin":
                return  # the first request begins the transaction
            case "read":
                results.reads[step.name] = number_of(await transaction.get(key))
            case "write":
                await transaction.put(key, b"%d" % step.value)
            case "write_from":
                await transaction.put(key, b"%d" % ((results.reads[step.read] or 0) + step.add))
            case "delete":
                await transaction.delete(key)
            case "scan" | "add_matching" | "delete_matching":
                await self._scan(step)

            case "commit" | "commit_and_crash_coordinator":
                if step.op != "commit":
                    self._run.runner.crash_leader_soon(self._first_key)
                await transaction.commit()
                self.happened = self._is_over = True
            case "abort":
                self._is_over = True
                await transaction.rollback()
            case _:
                raise ValueError(f"unknown operation {step.op}")

    async def _scan(self, step: ScenarioStep) -> None:
        prefix = self._run.prefix + step.prefix
        rows = {key.decode(): int(value) async for key, value in self.transaction.scan(prefix)}
        if step.op == "scan":
            self._run.results.scans[step.name] = rows
        for key, value in rows.items():
            if step.op == "add_matching":
                await self.transaction.put(key, b"%d" % (value + step.add))
            elif step.op == "delete_matching" and value == step.value:
                await self.transaction.delete(key)


class AnomalyRun:
    """One run of a scenario."""

    def __init__(self, runner: "AnomalyRunner", scenario: Scenario, number: int) -> None:
        self.runner = runner
        self.scenario = scenario
        self.prefix = f"{number}/"
        self.results = ScenarioResults(scenario.initial)
        self._rng = Random(f"{runner.config.seed}/{number}")
        together = {*scenario.anomaly_when.same_session}
        session = runner.new_client()
        self.transactions = {
            name: AnomalyTransaction(self, name, session if name in together else runner.new_client())
            for name in sorted(scenario.transactions)
        }

    async def execute(self) -> bool:
        """Take all steps. Return False if the run is inconclusive and must be repeated."""
        try:
            async with self.runner.new_client().keyspace(KEYSPACE).transaction() as initial:
                for key, value in self.scenario.initial.items():
                    await initial.put(self.prefix + key, b"%d" % value)
        except KvError:  # the write may still happen, so these keys cannot be used
            return False
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(each.take_steps()) for each in self.transactions.values()]
            is_conclusive = await self._follow_schedule()
            for task in tasks:
                task.cancel()
        return is_conclusive

    async def _follow_schedule(self) -> bool:
        transactions = self.transactions.values()
        for step in self.scenario.schedule:
            if step.op == "begin":
                for each in transactions:
                    if each.is_ending:
                        await each.idle.wait()
                if any(each.happened is None for each in transactions):
                    return False  # it is unknown whether this transaction begins after that commit

            transaction = self.transactions[step.txn]
            wait_ms = self._wait_ms(step)
            transaction.add_step(step)
            if wait_ms is None:
                await transaction.idle.wait()
                wait_ms = self._rng.choice((0, 0, 1, 5))

            with suppress(TimeoutError):
                async with asyncio.timeout(wait_ms / 1000):
                    await transaction.idle.wait()
                    await asyncio.sleep(self._rng.choice((0, 0, 1, 5)) / 1000)

        for each in transactions:
            await each.idle.wait()
        return True

    def _wait_ms(self, step: ScenarioStep) -> int | None:
        """Return how long to wait for a step before the next one starts, in milliseconds; None: until it is done."""
        if step.op.startswith("commit"):
            return self._rng.choice((0, 5, 50))
        may_lock = step.op != "scan" and (step.op != "read" or self.runner.level == "serializable")
        return 200 if self.runner.locks and may_lock else None

    async def finish(self, db: AsyncSpace[bytes]) -> AnomalyResult:
        """Look up unknown outcomes and the final values, after the last fault, and return the result."""
        for transaction in self.transactions.values():
            while transaction.happened is None:
                assert transaction.unknown is not None, "a commit had no answer"
                with suppress(KvError):
                    transaction.happened = (await db.outcome(transaction.unknown)).written
            if transaction.happened:
                self.results.committed.add(transaction.name)
        for key in sorted(self.scenario.final_keys):
            self.results.final[key] = number_of(await db.get(self.prefix + key, timeout=30))
        committed = self.results.committed
        happened = self.scenario.anomaly_when.happened(self.results)
        return AnomalyResult(self.scenario.id, happened, committed >= self.scenario.must_commit, bool(committed))


def number_of(value: bytes | None) -> Number:
    """Return a stored value as a number."""
    return None if value is None else int(value)


class AnomalyRunner(Traffic):
    """Runs scenarios, and repeats inconclusive ones."""

    def __init__(
        self,
        testbed: SimTestbed,
        config: RunConfig,
        invariants: Invariants,
        scenarios: Iterable[Scenario],
        *,
        locks: bool,
    ) -> None:
        super().__init__(testbed, config, invariants.placement)
        self.level = config.transactions
        self.locks = locks
        self.finished_runs: list[AnomalyRun] = []
        self._events = invariants.events
        self._waiting = deque(scenarios)
        self._number = self._clients = 0

    def new_client(self) -> AsyncClient:
        self._clients += 1
        return self._client(f"s{self._clients}", self._any_node())

    def _start_clients(self) -> None:
        for _ in range(CONCURRENT_RUNS):
            self.start(self._run_scenarios())

    async def _run_scenarios(self) -> None:
        while self._waiting:
            scenario = self._waiting.popleft()
            self._number += 1
            run = AnomalyRun(self, scenario, self._number)
            if await run.execute():
                self.finished_runs.append(run)
            else:
                self._waiting.append(scenario)

    @property
    def is_over(self) -> bool:
        return self.is_set_up and self.is_idle

    def crash_leader_soon(self, key: str) -> None:
        """Cut the power of the leader of a key at one of its next steps, and restart it a little later."""
        leader = self.cluster.leader_of(self.partition_id_of(key))
        left = self._rng.randint(1, 12)

        def fits(event: StepEvent) -> bool:
            nonlocal left
            left -= event.node == leader and event.name in ("entry appended", "response sent")
            return left <= 0

        def inject(event: StepEvent) -> None:
            self.cluster.inject(Crash((event.node,), torn=False, in_step=True))
            later = self._rng.choice((1, 50, 500)) * MILLI
            self.cluster.scheduler.after(later, self.cluster.inject, Restart((event.node,)))

        self._events.subscribe_once(fits, inject)


def run_scenarios(seed: int, scenarios: Iterable[Scenario], *, level: str, locks: bool) -> list[AnomalyResult]:
    """Run all scenarios with the configuration of a seed. Raises Violation if an invariant is broken."""
    rng = Random(f"{seed}/scenarios")
    config = draw_transaction_config(seed)
    settings = structs.replace(config.keyspace, partitions=rng.choice((1, 4)), history_versions=16)
    # Only `final_checks.py` replaces damaged disks, and it does not run here.
    kinds = tuple(kind for kind in config.fault_kinds if kind != "bitflip")
    load = replace(config.load, behavior=replace(config.load.behavior, timeout_ms=TIMEOUT_MS))
    config = replace(
        config, keyspace=settings, transactions=level, fault_kinds=kinds, load=load, faults_from_start=False
    )
    config = replace(config, fault_gap_ms=max(config.fault_gap_ms, GAP_MS_MIN))

    driver = Driver(config.cluster, settings.mode)
    testbed = driver.testbed
    invariants = driver.invariants
    order = list(scenarios)
    runner = AnomalyRunner(testbed, config, invariants, rng.sample(order, len(order)), locks=locks)
    nemesis = SimNemesis(testbed, config, invariants, runner)
    results: list[AnomalyResult] = []

    def script() -> None:
        runner.begin()
        _expect(runner, lambda: runner.is_set_up, "the keyspace could not be created")

        nemesis.begin()
        testbed.run_for(FAULTS_SECONDS * SECOND, lambda: runner.is_over)
        nemesis.stop()
        driver.cluster.inject(Heal())
        _expect(runner, lambda: runner.is_over, "some transactions never end")
        testbed.run_for(4 * SECOND)  # delayed requests arrive or expire

        runner.start(_finish(runner, results))
        _expect(runner, lambda: runner.is_over, "the outcomes of transactions cannot be looked up")

    if (violation := driver.execute(script)) is not None:
        raise violation
    return results


async def _finish(runner: AnomalyRunner, results: list[AnomalyResult]) -> None:
    db = runner.admin.keyspace(KEYSPACE)
    results += [await run.finish(db) for run in runner.finished_runs]


def _expect(runner: AnomalyRunner, holds: Callable[[], bool], otherwise: str) -> None:
    if not runner.testbed.run_for(TIMEOUT_SECONDS * SECOND, holds):
        raise Violation("progress", otherwise)
