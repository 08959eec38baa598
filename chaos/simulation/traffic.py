"""The clients of a run: they create its keyspace, and send the requests of `chaos/workloads` until the faults end."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import cache
from typing import Any, Final

from msgspec import structs

from chaos.checkers.excuses import Excused, Reason
from chaos.checkers.verdict import Answer as Judgement
from chaos.history import HistoryRecorder, Operation
from chaos.recording import CheckResult
from chaos.runner.recording_client import Calls, RecordingClient
from chaos.runner.resolve_unknown import resolve
from chaos.runner.retry_log import RetryLog
from chaos.runner.sim_cluster import PinnedTransport, SimTestbed
from chaos.simulation.alterations import keep_altering
from chaos.simulation.checks.membership_invariants import PlacementHistory
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.config.run_config import KEYSPACE, RunConfig
from chaos.simulation.cross_keyspace import CrossKeyspaceCommits
from chaos.simulation.offline_leader import OfflineLeaderDriver
from chaos.simulation.split_transactions import LANES, SplitTransactions, has_split_transactions
from chaos.workloads.atomic_pairs import AtomicPairs
from chaos.workloads.causal_register import CausalRegisters
from chaos.workloads.crdt import Carts, Counters
from chaos.workloads.lock import Locks
from chaos.workloads.merge_function import Lists
from chaos.workloads.register import EXPIRY_PROCESS, Registers
from chaos.workloads.session import Sessions
from chaos.workloads.transactions import Appends
from chaos.workloads.watch import Watches
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig
from kvstore.client.api.client import AsyncClient
from kvstore.clocks.session_token import UNKNOWN_WRITES
from kvstore.core.errors import (
    ClockTooFarAhead,
    Corruption,
    DeadlineExceeded,
    FeedCompacted,
    HistoryGone,
    KvError,
    LockHeld,
    LockLost,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    PreconditionFailed,
    SiblingsExceeded,
    StorageFull,
    TransactionConflict,
    TransactionExpired,
    Unavailable,
)
from kvstore.core.ids import NodeId, PartitionId
from kvstore.faults.units import MILLI, SECOND, Micros
from kvstore.node.step.requests import HandOverRequest
from kvstore.partitioning.keyspaces import Keyspace, Settings

NEVER_VALID_ERRORS: Final = (
    "InvalidRequest", "MalformedFrame", "WrongPartition", "UnknownKeyspace", "Corruption", "ConflictError", "WrongType",
)  # fmt: skip
"""Errors that a valid request must never receive."""
ERRORS_BESIDE_SPLITS: Final = (
    Unavailable, DeadlineExceeded, OutcomeUnknown, FeedCompacted,
    NotFound, Overloaded, SiblingsExceeded, StorageFull, ClockTooFarAhead,
)  # fmt: skip
"""The only errors in runs with splits. A split may cause those of the first line; the others have other causes."""
LEADER_ERRORS_BESIDE_SPLITS: Final = (
    TransactionConflict,
    PreconditionFailed, TransactionExpired, HistoryGone, LockHeld, LockLost,
)  # fmt: skip
"""In leader mode there are these, too. Again a split may cause only the first."""
REPEAT_SPLITS_UNTIL: Final = 8 * SECOND
RUSH: Final = 250 * MILLI
"""For how long clients work at their full rate after each stage of a split."""
SHARE_BETWEEN_SPLITS: Final = 0.1
"""The share of that rate at other times, which the runs without splits cover."""
QUIET_KEYS: Final = ("quiet0", "quiet1", "quiet2", "quiet3")
"""Keys that only scenarios write, so that a delete can be the last write."""
READER_TIMEOUT_S: Final = 0.3
CREATE_TIMEOUT_S: Final = 2.0
DETECTION_S: Final = 0.5
"""Time in which a node that has started on an older disk gets a heartbeat (`kvstore/node/upkeep/rollback.py`)."""
SEARCH_CHECKS_MAX: Final = 1_200
"""How often a search may check its budget, every few hundred steps: a limit that does not depend on real time."""
SEARCHES: Final = ("linearizable", "strictly serializable", "snapshot-isolation")
"""Checks that may have no result, because their cost is limited."""


def workloads_of(config: RunConfig) -> tuple[type[Workload], ...]:
    """Return the workloads that the clients share."""
    if config.keyspace.merges:
        return Carts, Counters
    if config.keyspace.function:
        return (Lists,)
    if config.transactions:
        return (Appends,)
    return (Registers if config.keyspace.mode == LEADER else CausalRegisters,)


def tolerates_repeats(config: RunConfig) -> bool:
    """Return whether the network may repeat the messages of this run's clients."""
    return all(kind.tolerates_repeats(config.keyspace.mode) for kind in workloads_of(config))


class Traffic:
    """All clients of a run."""

    def __init__(self, testbed: SimTestbed, config: RunConfig, placement: PlacementHistory) -> None:
        self.testbed = testbed
        self.config = config
        self.cluster = testbed.cluster
        self.closed = self.is_set_up = False
        self.admin: AsyncClient
        """Creates keyspaces, and sends the requests of the final checks."""
        self._rng = self.cluster.streams.stream("clients")
        self._placement = placement
        self._rushed_at: Micros = 0
        self._churned = self._working = 0
        self._scenario_clients: dict[NodeId, RecordingClient] = {}

        workload_config = WorkloadConfig(
            config.keyspace.mode,
            config.keyspace.replicas,
            self.cluster.streams.stream("workload"),
            config.load,
            config.keyspace,
            config.transactions or "serializable",
            config.extra_leaders,
            alters_quorums=config.alters_quorums,
        )
        self.repeats_requests = config.load.behavior.repeat_per_mille > 0 or "client-storm" in config.fault_kinds
        self.workloads = [kind(workload_config) for kind in workloads_of(config)]
        self._sessions = Sessions(workload_config)
        self._locks = Locks(workload_config)
        self._pairs = AtomicPairs(workload_config)
        self._watches = Watches(workload_config)
        self.watcher: asyncio.Task[None] | None = None

        self._calls = {
            workload: Calls(
                testbed.now, HistoryRecorder(), repeats_requests=self.repeats_requests, on_error=self._check_refusal
            )
            for workload in (*self.workloads, self._sessions, self._locks, self._pairs, self._watches)
        }
        self._resolved: dict[Workload, tuple[Operation, ...]] = {}
        self._retries: dict[AsyncClient, RetryLog] = {}

        self.cross_keyspace = CrossKeyspaceCommits(
            self.cluster.streams.stream("cross keyspace"), config.keyspace.replicas, lambda: self.closed
        )
        self._split_transactions = SplitTransactions(self, self._is_between_splits, self._check_refusal)
        self.excused: set[Excused] = set()
        self.checked: Counter[tuple[str, str]] = Counter()
        """How much was compared, by the check and the noun for what it counts."""

    def begin(self) -> None:
        """Create the keyspace, and let the clients work as soon as it exists."""
        self.testbed.loop.spawn(self._set_up())

    @property
    def keyspace(self) -> Keyspace:
        """The keyspace, as of its latest split."""
        assert self._placement.ring is not None, "the keyspace exists"
        return self._placement.ring.keyspace(KEYSPACE)

    @property
    def partition_ids(self) -> list[PartitionId]:
        """The partitions of the keyspace."""
        return [partition.id for partition in self.keyspace.partitions] if self.is_set_up else []

    @property
    def needs_split(self) -> bool:
        """Whether another split is due, or one has not ended. Late in a run, one switch is enough."""
        splits = self._placement.splits
        if splits.running is None and splits.children and self.cluster.now > REPEAT_SPLITS_UNTIL:
            return False
        return len(self.partition_ids) < self.config.partitions_max

    # --- set-up -------------------------------------------------------------------------------------------------------

    async def _set_up(self) -> None:
        self.admin = self._client("admin", self._any_node(), timeout_s=self.config.load.behavior.timeout_ms / 1000)
        while self._find_keyspace() is None:
            with suppress(KvError):
                await self._create(self.config.keyspace, timeout=CREATE_TIMEOUT_S)
            if self._find_keyspace() is None:
                await asyncio.sleep(0.1)
        if not self.config.keeps_default_keyspace:
            self.start(self._drop("default"))
        self.is_set_up = True
        self._start_clients()

    def reconnect_if_stranded(self) -> None:
        """Give `admin` new addresses if all nodes that it began with were removed: it may know no others."""
        serving = self.testbed.nodes
        if set(serving).isdisjoint(self.cluster.names[: self.config.cluster.nodes]):
            self.admin = self._client(f"admin at {self.cluster.now}", serving[0])

    def _find_keyspace(self) -> Keyspace | None:
        ring = self.cluster.ring
        return next((each for each in ring.keyspaces if each.name == KEYSPACE), None) if ring is not None else None

    async def _create(self, settings: Settings, timeout: float) -> None:
        usual = structs.asdict(Settings(settings.name))
        chosen = {name: value for name, value in structs.asdict(settings).items() if value != usual[name]}
        chosen["replicas"] = settings.replicas  # the checkers count on it, and its default depends on the zones
        await self.admin.create_keyspace(settings.name, **chosen, if_absent=True, timeout=timeout)

    async def _drop(self, name: str) -> None:
        with suppress(KvError):
            await self.admin.drop_keyspace(name, if_exists=True, timeout=20)

    def _any_node(self) -> NodeId:
        return self._rng.choice(self.cluster.names)

    def _client(self, name: str, home: NodeId, *, is_pinned: bool = False, timeout_s: float = 0.0) -> AsyncClient:
        return self.testbed.new_client(
            home,
            name=name,
            timeout_s=timeout_s or self.config.load.behavior.timeout_ms / 1000,
            transport=PinnedTransport if is_pinned else None,
        )

    def recording_client(
        self, workload: Workload, name: str, client: AsyncClient, *, is_read_only: bool = False
    ) -> RecordingClient:
        rng = self.cluster.streams.stream(f"work of {name}")
        if client not in self._retries:
            self._retries[client] = RetryLog()
            if self.config.is_causal:
                self._retries[client].follow(client, self.testbed.now)
        return RecordingClient(
            name, client, KEYSPACE, rng, self._calls[workload], is_read_only, retries=self._retries[client]
        )

    def _start_clients(self) -> None:
        load = self.config.load
        nodes = self.cluster.names

        for number in range(1, load.clients + 1):
            is_pinned = self._rng.random() * 1000 < load.behavior.pinned_per_mille
            client = self._client(f"c{number}", self._any_node(), is_pinned=is_pinned)
            for lane in range(load.lanes):
                workload = self.workloads[(number + lane) % len(self.workloads)]
                self._start_work(workload, f"c{number}.{lane}", client, load.pause_ms)

        for number, node in enumerate(nodes if load.reader_pause_ms else ()):
            # it reads from its own node only, so that stale reads from a former leader are noticed
            client = self._client(f"reader at {node}", node, is_pinned=True, timeout_s=READER_TIMEOUT_S)
            workload = self.workloads[number % len(self.workloads)]
            self._start_work(
                workload, f"{workload.name} reader at {node}", client, load.reader_pause_ms, is_read_only=True
            )

        for number in range(load.sessions):
            home = nodes[number % len(nodes)]
            client = self._client(f"s{number}", home, is_pinned=self.config.is_causal)
            self._start_work(self._sessions, f"s{number}", client, load.pause_ms)
        for number in range(load.pair_writers):
            client = self._client(f"p{number}", nodes[number % len(nodes)], is_pinned=number > 0)
            self._start_work(self._pairs, f"p{number}", client, load.pause_ms)
        for number in range(load.lockers):
            client = self._client(f"l{number}", nodes[number % len(nodes)])
            self._start_work(self._locks, f"l{number}", client, load.pause_ms)

        if self.config.has_offline_leader and isinstance(self.workloads[0], CausalRegisters):
            self.start(OfflineLeaderDriver(self).run())
        if self.config.spans_keyspaces:
            self.start(self.cross_keyspace.run(self._client("cross keyspace", nodes[0])))
        if self.config.partitions_max and has_split_transactions(self.config.keyspace):
            client = self._client("transactions", nodes[-1])
            for _ in range(LANES):
                self.start(self._split_transactions.run(client))
        if self.config.hand_over_pause_ms:
            self.start(self._hand_over())
        if self.config.alter_pause_ms:
            self.start(keep_altering(self))

        for number in range(load.watchers):
            client = self._client(f"w{number}", nodes[number % len(nodes)])
            prefixes = ("", "k{t0}", "r{t0}") if load.tags else ("", "", "k", "r1")
            self.start(self._watch(client, self._rng.choice(prefixes)))
        if self.config.partitions_max and load.watchers and isinstance(self.workloads[0], Registers | CausalRegisters):
            self.watcher = self.testbed.loop.spawn(self._watch_across_splits())

    def _start_work(
        self, workload: Workload, name: str, client: AsyncClient, pause_ms: int, *, is_read_only: bool = False
    ) -> None:
        me = self.recording_client(workload, name, client, is_read_only=is_read_only)
        self.start(self._work(workload, me, pause_ms))

    def start(self, work: Awaitable[None]) -> None:
        """Start a task that must have ended before the outcomes are looked up."""
        self.testbed.loop.spawn(self._count_working(work))

    async def _count_working(self, work: Awaitable[None]) -> None:
        self._working += 1
        await work
        self._working -= 1

    # --- work ---------------------------------------------------------------------------------------------------------

    async def _work(self, workload: Workload, me: RecordingClient, pause_ms: int) -> None:
        """Send requests, with random pauses, until the run is closed."""
        while True:
            await asyncio.sleep(me.rng.expovariate(1 / pause_ms) / 1000)
            if self.closed:
                return
            if not self._is_between_splits() or me.rng.random() < SHARE_BETWEEN_SPLITS:
                await workload.turn(me)

    def rush(self) -> None:
        """Let the clients work at their full rate, because a split is about to begin."""
        self._rushed_at = self.cluster.now

    def _is_between_splits(self) -> bool:
        latest = max(self._rushed_at, self._placement.splits.changed_at)
        return self.config.partitions_max > 0 and self.cluster.now > latest + RUSH

    async def _watch(self, client: AsyncClient, prefix: str) -> None:
        """Watch keys, with a new watch now and then that continues from the cursor. The invariants check each feed.

        The client pauses after each response, as the others do, so that changes accumulate, and may be compacted.
        """
        cursor = ""
        db = client.keyspace(KEYSPACE)
        paused_until = 0.0

        while not self.closed:
            try:
                watch = db.watch(prefix=prefix, since=cursor or None)
                async with asyncio.timeout(self._rng.expovariate(1)), watch as events:
                    async for event in events:
                        cursor = event.cursor
                        if self.closed:
                            return
                        if self.testbed.now() > paused_until:
                            await asyncio.sleep(self._rng.expovariate(1 / self.config.load.pause_ms) / 1000)
                            paused_until = self.testbed.now()
            except (KvError, TimeoutError) as error:
                if isinstance(error, KvError):
                    if self.config.partitions_max:
                        self._check_refusal(error)
                    cursor = ""
                    await asyncio.sleep(0.05)

    async def _watch_across_splits(self) -> None:
        """Run the workload `watch` beside the others. Its writer begins when its watcher has started."""
        me = self.recording_client(self._watches, "watcher", self._client("watcher", self._any_node()))
        writer = self._client("watched", self._any_node())
        start_writer = cache(lambda: self._start_work(self._watches, "watched", writer, self.config.load.pause_ms))
        while True:
            try:
                await self._watches.run_in_background(me, start_writer)
            except KvError as error:
                self._check_refusal(error)
                await asyncio.sleep(0.05)

    async def _hand_over(self) -> None:
        """Ask any node to hand any partition over to the group of any other, until the run is closed."""
        rng = self.cluster.streams.stream("hand-overs")
        cluster = self.cluster
        while True:
            await asyncio.sleep(rng.expovariate(1 / self.config.hand_over_pause_ms) / 1000)
            if self.closed:
                return
            partition_ids = (
                [part.id for each in cluster.ring.keyspaces for part in each.partitions] if cluster.ring else []
            )
            request = HandOverRequest(rng.choice(self.partition_ids + partition_ids[-2:]), rng.choice(cluster.names))
            machine = cluster.machines[rng.choice(cluster.names)]
            if machine.node is not None:
                machine.request(cluster.new_request_id(), request, 1_000, lambda answer: None)

    def churn(self) -> None:
        """Create another keyspace, or drop the one created last."""
        if not self.is_set_up:
            return
        self._churned += 1
        name = f"churn{self._churned // 2}"
        if self._churned % 2:
            self.start(self._drop(name))
            return
        keyspace = self.config.keyspace
        settings = Settings(name, keyspace.mode, replicas=keyspace.replicas, partitions=self._rng.choice((1, 2)))

        async def create() -> None:
            with suppress(KvError):
                await self._create(settings, timeout=5.0)

        self.start(create())

    @property
    def keys(self) -> list[str]:
        """The keys of registers without a leader that clients use now."""
        (workload,) = self.workloads
        return workload.keys if isinstance(workload, CausalRegisters) else []

    def perform(self, kind: str, node: NodeId, key: str, quorum: int) -> None:
        """Send a request of a scenario through this node, without waiting for the response.

        `quorum` is capped at the number of replicas: before the ring is known, a scenario counts all nodes as replicas.
        """
        (workload,) = self.workloads
        if not self.is_set_up or self.closed or not isinstance(workload, CausalRegisters):
            return
        if node not in self._scenario_clients:
            client = self._client(f"scenario at {node}", node, is_pinned=True)
            self._scenario_clients[node] = self.recording_client(workload, f"scenario at {node}", client)
        quorum = min(quorum, self.config.keyspace.replicas)
        self.start(_perform(workload, self._scenario_clients[node], kind, key, quorum))

    def partition_id_of(self, key: str) -> PartitionId:
        """Return the partition that holds a key."""
        return self.keyspace.partitions[self.keyspace.partition_of(key.encode())].id

    def _check_refusal(self, error: KvError) -> None:
        """Raise Violation if a valid request was refused with an error that it must never receive."""
        is_expected = error.facts.get("reason") is False or str(error) == UNKNOWN_WRITES
        if isinstance(error, Corruption) and any(machine.flipped_rows for machine in self.cluster.machines.values()):
            self.excused.add(Excused(Reason.DAMAGED_ROW, repr(error.facts.get("key", error))))
            return  # some clients reach only the node with the damaged row; `check_refused_key` checks the key
        is_wrong = type(error).__name__ in NEVER_VALID_ERRORS
        if self.config.partitions_max:
            is_wrong = not isinstance(error, ERRORS_BESIDE_SPLITS)
            is_wrong &= self.config.is_causal or not isinstance(error, LEADER_ERRORS_BESIDE_SPLITS)
        if is_wrong and not is_expected:
            raise Violation(
                "valid requests are accepted", f"a valid request was refused: {type(error).__name__}: {error}"
            )

    # --- results ------------------------------------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether all clients have ended their last request."""
        return not self._working

    async def resume_sessions(self) -> None:
        """Let every session read again, now that the cluster is healed."""
        await self._sessions.finish(self.recording_client(self._sessions, "last reader", self.admin))

    async def read_pairs(self) -> None:
        """Read what the atomic batches have left, now that the replicas agree."""
        await self._pairs.finish(self.recording_client(self._pairs, "last reader of pairs", self.admin))

    async def end_watch(self) -> None:
        """Give the watcher the time to receive all writes, now that the cluster is healed."""
        assert self.watcher is not None, "the run has a watcher"
        for machine in self.cluster.up():  # a long poll whose message was lost would be repeated only after a minute
            machine.close_connections()
        await self._watches.finish(self.recording_client(self._watches, "last watcher", self.admin))
        self.watcher.cancel()

    async def look_up_unknown(self) -> None:
        """Look up the outcome of every unknown write."""
        for workload, calls in self._calls.items():
            db = self.admin.keyspace(KEYSPACE).with_options(timeout=30)
            self._resolved[workload] = await resolve(workload, db, calls)

    def history(self, workload: Workload) -> tuple[Operation, ...]:
        return self._resolved.get(workload) or self._calls[workload].history.operations()

    @property
    def operations(self) -> list[Operation]:
        """The operations of all clients."""
        return [operation for workload in self._calls for operation in self.history(workload)]

    @property
    def outcomes(self) -> Counter[str]:
        """Number of requests, by kind and outcome."""
        counts = Counter(
            f"{each.kind} {each.outcome.value}"
            for each in self.operations
            if not str(each.process).startswith(EXPIRY_PROCESS)
        )
        for calls in self._calls.values():
            counts += calls.unrecorded
        counts["txn across keyspaces ok"] = len(self.cross_keyspace.acknowledged)
        counts["drop beside txn ok"] = self.cross_keyspace.drops
        return counts + self._split_transactions.outcomes

    def check_history(self) -> int:
        """Check what the clients saw. Raises Violation. Return the number of checks without a result."""
        unchecked = 0
        for workload in self._calls:
            for result in self._check_workload(workload):
                self.require_valid(result)
                unchecked += result.verdict.answer is Judgement.UNKNOWN and result.check in SEARCHES
        return unchecked

    def _check_workload(self, workload: Workload) -> list[CheckResult]:
        """Check a history. If that fails, check it without the reads that may have met an older disk."""
        history = self.history(workload)
        results = list(workload.check_history(history, _limit(SEARCH_CHECKS_MAX))) if history else []
        findings = [
            text for each in results if each.verdict.answer is Judgement.INVALID for text in each.verdict.findings
        ]
        early = set(filter(self._precedes_detection, history)) if findings else set()
        if not early:
            return results
        stale = (read for read in map(str, early) if any(read in finding for finding in findings))
        self.excused.update(Excused(Reason.OLDER_DISK, read) for read in stale)
        return list(workload.check_history([each for each in history if each not in early], _limit(SEARCH_CHECKS_MAX)))

    def _precedes_detection(self, operation: Operation) -> bool:
        """Return whether a leaderless read of one replica may have met an older disk before a peer has exposed it."""
        if self.config.keyspace.mode != "leaderless" or (operation.kind, operation.input) != ("read", 1):
            return False
        return any(0 <= operation.invoked_at - at / SECOND < DETECTION_S for at in self.cluster.restored_at)

    def require_valid(self, result: CheckResult) -> None:
        """Raise Violation if a check failed, and keep what it has excused and counted."""
        if (checked := result.verdict.checked) is not None:
            self.checked[result.check, checked.noun] += checked.count
        self.excused |= result.verdict.excused
        findings = result.verdict.findings
        if result.verdict.answer is Judgement.INVALID:
            more = f" (and {len(findings) - 3} more)" if len(findings) > 3 else ""
            raise Violation(result.check, "; ".join(findings[:3]) + more)


async def _perform(workload: CausalRegisters, me: RecordingClient, kind: str, key: str, quorum: int) -> None:
    """Write, sweep or delete a key with this W, or read it with this R. A delete covers what a read just returned."""
    if kind == "read":
        await workload.read_key(me, key, quorum)
    elif kind != "delete" or await workload.read_key(me, key, 1) is not None:
        await workload.change(me, kind, key, quorum)


def _limit(calls: int) -> Callable[[], bool]:
    """Return a function that returns True from that call on."""
    left: Iterator[Any] = iter(range(calls))
    return lambda: next(left, None) is None
