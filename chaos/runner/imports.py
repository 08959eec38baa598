"""`--nemesis imports`: bulk writes over distant and thin links, beside the workload, under a verdict on progress.

No node fails and no link is cut. So there must be no election, no lost lease, and no failed small call.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from itertools import combinations
from random import Random
from typing import TYPE_CHECKING, Final, cast

from chaos.checkers.progress import Progress, check_progress
from chaos.recording import CheckResult
from chaos.runner.cluster_state import elections_since, terms
from chaos.workloads.workload import LEADER
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.core.errors import KvError
from kvstore.faults import Heal, NetworkFaults, Weather, between
from kvstore.faults.units import MILLI
from kvstore.replication.raft.settings import RaftSettings

if TYPE_CHECKING:
    from chaos.runner.run import Run

MAKES_PROGRESS: Final = "bulk writes on slow links stop no other work"
KEYSPACE: Final = "import"

SETTLE_S: Final = RaftSettings().prefer_after_ms / 1_000 + 2
"""In a new cluster, the preferred leaders take over within this time. Their terms would count as elections."""

REGIONS_MS: Final = (80, 160, 220)
"""The round trips between three regions."""
THIN_BYTES_PER_S: Final = (250_000, 500_000, 1_250_000)
JITTER_US: Final = 2 * MILLI

BATCH_KEYS: Final = 1_000
SMALL_VALUE_BYTES: Final = 200
LARGE_VALUE_BYTES: Final = 300 << 10
BULK_TIMEOUT_S: Final = 60.0
QUIET_TIMEOUT_S: Final = 5.0
SHARED_TIMEOUT_S: Final = 15.0
"""For calls and leases in the mode of the import. They share its connection, and wait for a bulk write or two."""
PAUSE_S: Final = 0.3
BULK_PAUSE_S: Final = 1.0
"""A multi-leader write does not wait for the links. With this pause, it still exceeds the slowest one three times."""


class Imports:
    """The imports of one run, and its verdict."""

    def __init__(self, run: "Run") -> None:
        self._run = run
        self._mode = run.workload.config.mode
        self._quiet_modes = sorted({LEADER, self._mode})
        """The invariants of a simulated run know only these."""
        self._rng = Random(f"{run.seed} imports")
        self._results: list[Progress] = []
        self._failed_quiet_calls = 0
        self.done = Counter[str]()
        self.notes: list[str] = []

    async def run(self, seconds: float) -> None:
        """Import for half of this time between regions, and for the other half over thin links."""
        await self._create_keyspace(KEYSPACE, self._mode)
        for mode in self._quiet_modes:
            await self._create_keyspace(f"quiet-{mode}", mode)
        await asyncio.sleep(SETTLE_S)

        for name, faults in (("regions", self._draw_regions()), ("thin-links", self._draw_thin_links())):
            before = await terms(self._run.observer)
            await self._run.injector.inject(*faults)
            progress = await self._import_beside_quiet_client(name, seconds / 2)
            await self._run.injector.undo(Heal())

            self._results.append(replace(progress, elections=await elections_since(self._run.observer, before)))
            self.done[name] += 1

    def check(self) -> CheckResult:
        return CheckResult(check=MAKES_PROGRESS, verdict=check_progress(*self._results))

    async def _create_keyspace(self, name: str, mode: str) -> None:
        await self._run.observer.create_keyspace(
            name,
            mode=cast(ReplicationMode, mode),
            replicas=self._run.workload.config.replicas,
            conflicts="" if mode == LEADER else "lww",
            if_absent=True,
            timeout=BULK_TIMEOUT_S,
        )
        await self._run.observer.keyspace(name).get("key", timeout=BULK_TIMEOUT_S)  # awaits the first election

    def _draw_regions(self) -> list[Weather]:
        """Put the nodes into three regions, between which 1 % of the packets are lost, and many are reordered."""
        nodes = self._run.cluster.nodes
        regions = [list(nodes[first::3]) for first in range(3)]
        round_trips_ms = self._rng.sample(REGIONS_MS, len(REGIONS_MS))
        return [
            Weather(replace(_distant(round_trip_ms), loss_per_mille=10, in_order=False), between(one, other))
            for round_trip_ms, (one, other) in zip(round_trips_ms, combinations(regions, 2), strict=True)
            if one and other
        ]

    def _draw_thin_links(self) -> list[Weather]:
        return [Weather(replace(_distant(REGIONS_MS[0]), bytes_per_s=self._rng.choice(THIN_BYTES_PER_S)))]

    async def _import_beside_quiet_client(self, name: str, seconds: float) -> Progress:
        testbed = self._run.cluster
        self._failed_quiet_calls = 0
        async with testbed.client() as importer, testbed.client() as quiet, asyncio.TaskGroup() as tasks:
            lease = quiet.lease(self._timeout_s(LEADER))
            with suppress(KvError):  # the quiet calls then fail, too
                await lease.put(f"lease:{name}", b"")
            callers = [tasks.create_task(self._call_quietly(quiet, mode)) for mode in self._quiet_modes]

            outcomes = []
            end = testbed.now() + seconds
            while testbed.now() < end:
                outcomes.append(await self._write_in_bulk(importer))
                await asyncio.sleep(BULK_PAUSE_S)

            for caller in callers:
                caller.cancel()
            self.notes.append(f"{name}: {sum(outcomes)} of {len(outcomes)} bulk writes succeeded")
            return Progress(
                load=f"import over {name}",
                lost_leases=int(lease.lost),
                failed_quiet_calls=self._failed_quiet_calls,
                goodput=sum(outcomes) / len(outcomes) if outcomes else None,
            )

    async def _write_in_bulk(self, client: AsyncClient) -> bool:
        """Write one large value, or many small ones. Return whether that has succeeded."""
        keys, value_bytes = self._rng.choice(((1, LARGE_VALUE_BYTES), (BATCH_KEYS, SMALL_VALUE_BYTES)))
        prefix = self._rng.getrandbits(32)
        values = {f"{prefix:x}:{number}": self._rng.randbytes(value_bytes) for number in range(keys)}
        try:
            await client.keyspace(KEYSPACE).put_many(values, timeout=BULK_TIMEOUT_S)
        except KvError:
            return False
        return True

    async def _call_quietly(self, client: AsyncClient, mode: str) -> None:
        db = client.keyspace(f"quiet-{mode}")
        while True:
            try:
                await db.put("key", b"", timeout=self._timeout_s(mode))
                await db.get("key", timeout=self._timeout_s(mode))
            except KvError:
                self._failed_quiet_calls += 1
            await asyncio.sleep(PAUSE_S)

    def _timeout_s(self, mode: str) -> float:
        return SHARED_TIMEOUT_S if mode == self._mode else QUIET_TIMEOUT_S


def _distant(round_trip_ms: int) -> NetworkFaults:
    one_way_us = round_trip_ms * MILLI // 2
    return NetworkFaults(delay_us_min=one_way_us, delay_us_max=one_way_us + JITTER_US, below_tcp=True)
