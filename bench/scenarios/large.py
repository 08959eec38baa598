"""`bench large`: takes a large keyspace on three nodes through the operations whose cost depends on its size.

    fill      writes the keys, with a line for each quarter
    restart   stops one node in order, and starts it
    repair    rewrites some keys while that node is stopped; leaderless hints are held back, so a repair finds them
    rebuild   starts that node with an empty disk
    backup    takes a full backup
    restore   restores it into a new cluster

A phase ends when the replicas agree and a sample of the keys can be read. A quiet client works in another keyspace.
"""

import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import click
import uvloop

from bench.harness.node_usage import NodeUsage
from bench.harness.quiet_client import QuietClient
from bench.harness.report import print_progress_line
from bench.harness.workload import VALUE_BYTES, FailureCounter, LoadFailed
from bench.load import exit_on_failure, folder_option, output_option, print_figures
from bench.scenarios.fill import batches, in_order_option, nth_key
from bench.stores.kvstore_load import KEYSPACE, drive
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from kvstore.partitioning.keyspaces import MODES

PHASES = ("fill", "restart", "repair", "rebuild", "backup", "restore")
HEAD = ("phase", "seconds", "nodes' CPU s", "client's CPU s", "heap MB", "disk MB", "quiet longest ms", "quiet failed")
NODE = "n3"
FILL_LINES = 4
OUTSTANDING = 4
BATCH_PUTS_MAX = 1_000
BATCH_BYTES_MAX = 1 << 20
SAMPLE_KEYS = 100
CALL_S_MAX = 120
PHASE_S_MAX = 3_600
POLL_S = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The options of the command."""

    mode: ReplicationMode
    key_count: int
    value_bytes: int
    in_order: bool
    missed_percent: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """One phase. Heap and disk are those of the node that has the most."""

    phase: str
    seconds: float
    node_cpu_s: float
    client_cpu_s: float
    heap_mb: float
    disk_mb: float
    quiet_longest_ms: float
    quiet_failed: int


class Phases:
    """The work on one running cluster. Every method raises LoadFailed if its result is wrong."""

    def __init__(self, cluster: ProcessCluster, db: Client, plan: Plan, backups: Path) -> None:
        self._cluster = cluster
        self._db = db
        self._plan = plan
        self._backups = backups

    def parts_of(self, phase: str) -> dict[str, Callable[[], None]]:
        """Return the parts of a phase that get a line each."""
        if phase != "fill":
            return {phase: getattr(self, phase)}
        ends = [self._plan.key_count * line // FILL_LINES for line in range(FILL_LINES + 1)]
        return {f"fill to {end:,}": partial(self.fill, range(start, end)) for start, end in pairwise(ends)}

    def fill(self, numbers: range) -> None:
        mode = self._plan.mode
        self._db.create_keyspace(KEYSPACE, mode=mode, conflicts="" if mode == "leader" else "lww", if_absent=True)
        uvloop.run(self._write(numbers))
        if numbers.stop == self._plan.key_count:
            self._wait_for_agreement()

    def restart(self) -> None:
        self._stop()
        self._start()

    def repair(self) -> None:
        self._cluster.set_repair_paused(True)
        try:
            self._stop()
            uvloop.run(self._write(range(int(self._plan.key_count * self._plan.missed_percent / 100))))
            self._start()
        finally:
            self._cluster.set_repair_paused(False)

    def rebuild(self) -> None:
        self._stop()
        self._cluster.wipe(NODE)
        self._start()

    def backup(self) -> None:
        self._db.backup(self._backups, keyspaces=[KEYSPACE])

    def restore(self) -> None:
        restored = self._db.restore(self._backups)
        if restored.keys != self._plan.key_count:
            raise LoadFailed(f"{restored.keys:,} of {self._plan.key_count:,} keys were restored")
        self._wait_for_agreement()

    async def _write(self, numbers: range) -> None:
        size = self._plan.value_bytes
        batch_puts = min(BATCH_PUTS_MAX, BATCH_BYTES_MAX // size)
        calls = FailureCounter()
        async with AsyncClient(self._cluster.url, timeout=CALL_S_MAX) as client:
            puts = batches(client.keyspace(KEYSPACE), numbers, size, self._plan.in_order, batch_puts)
            await drive(puts, OUTSTANDING, calls)
        if calls.errors:
            raise LoadFailed(f"{calls.errors} batches failed, the first: {calls.first_error}")

    def _stop(self) -> None:
        if not self._cluster.stop(NODE):
            raise LoadFailed(f"{NODE} did not stop in time")

    def _start(self) -> None:
        self._cluster.start(NODE, wait=False)
        self._wait_for_agreement()

    def _wait_for_agreement(self) -> None:
        give_up_at = time.monotonic() + PHASE_S_MAX
        while not self._do_replicas_agree():
            if len(self._cluster.record.alive) < len(self._cluster.nodes):
                raise LoadFailed("a node has ended")
            if time.monotonic() > give_up_at:
                raise LoadFailed(f"the replicas still differ after {PHASE_S_MAX} s")
            time.sleep(POLL_S)
        numbers = range(0, self._plan.key_count, max(1, self._plan.key_count // SAMPLE_KEYS))
        found = self._db.keyspace(KEYSPACE).get_many([nth_key(each, self._plan.in_order) for each in numbers])
        if [len(value or b"") for value in found.values()] != [self._plan.value_bytes] * len(numbers):
            raise LoadFailed("keys of the sample are missing, or have values of another size")

    def _do_replicas_agree(self) -> bool:
        status = self._db.status()
        if not status.healthy:
            return False
        if self._plan.mode == "leaderless":
            return all(pair.equal for pair in self._db.repair(KEYSPACE, timeout=PHASE_S_MAX))
        replicas = [each for node in status.nodes for each in node["groups"] if each["keyspace"] == KEYSPACE]
        return not any(_has_lag(replica) for replica in replicas)


def _has_lag(replica: dict[str, Any]) -> bool:
    """Return whether the status of a replica shows a peer that is behind it."""
    return bool(replica.get("lag")) or any(each["match"] < replica["commit"] for each in replica["followers"])


def _disk_mb(cluster: ProcessCluster) -> float:
    folders = map(cluster.data_path, cluster.nodes)
    return round(max(sum(file.stat().st_blocks for file in folder.rglob("*")) for folder in folders) * 512 / 1e6, 1)


def _open_cluster(folder: Path, *, keep: bool) -> ProcessCluster:
    """Start the cluster that an earlier run has left in the folder, or a new one."""
    if not folder.exists():
        return ProcessCluster.create(Topology.plain(3, "bench"), folder=folder, keep=keep)
    cluster = ProcessCluster(folder)
    cluster.launch(bound=True)
    return cluster


def _measure_on(cluster: ProcessCluster, plan: Plan, phases: Sequence[str], backups: Path) -> Iterator[Figure]:
    with cluster, Client(cluster.url, timeout=CALL_S_MAX) as db, QuietClient(cluster.url) as quiet:
        work = Phases(cluster, db, plan, backups)
        for name, part in (each for phase in phases for each in work.parts_of(phase).items()):
            began = time.perf_counter()
            cpu_before = time.process_time()
            with NodeUsage(cluster) as usage:
                part()
            pairs = quiet.take()
            yield Figure(
                phase=name,
                seconds=round(time.perf_counter() - began, 1),
                node_cpu_s=round(usage.cpu_s, 1),
                client_cpu_s=round(time.process_time() - cpu_before, 1),
                heap_mb=usage.heap_mb,
                disk_mb=_disk_mb(cluster),
                quiet_longest_ms=pairs.longest_ms,
                quiet_failed=pairs.failed,
            )


def measure(plan: Plan, phases: Sequence[str], home: Path, *, keep: bool) -> Iterator[Figure]:
    """Yield the lines of these phases. Without `keep`, the first cluster is removed before the restore."""
    if earlier := [phase for phase in phases if phase != "restore"]:
        yield from _measure_on(_open_cluster(home / "cluster", keep=keep), plan, earlier, home / "backups")
    if "restore" in phases:
        yield from _measure_on(_open_cluster(home / "restored", keep=False), plan, ["restore"], home / "backups")


def cells_of(figure: Figure) -> list[str]:
    times = (figure.seconds, figure.node_cpu_s, figure.client_cpu_s)
    others = (figure.heap_mb, figure.disk_mb, figure.quiet_longest_ms, figure.quiet_failed)
    return [figure.phase, *(f"{each:,.1f}" for each in times), *(f"{each:,.0f}" for each in others)]


@click.command("large")
@click.option("--mode", type=click.Choice(MODES), default=MODES[0], show_default=True, help="Mode of the keyspace.")
@click.option("--keys", "key_count", type=click.IntRange(FILL_LINES), default=10_000_000, show_default=True)
@click.option("--value-bytes", type=click.IntRange(1, BATCH_BYTES_MAX), default=VALUE_BYTES, show_default=True)
@click.option(
    "--missed",
    "missed_percent",
    type=click.FloatRange(0, 100),
    default=1.0,
    show_default=True,
    help="Percent of the keys that are rewritten before the repair.",
)
@click.option("--phase", "phases", type=click.Choice(PHASES), multiple=True, default=PHASES, help="Default: all.")
@click.option("--keep", is_flag=True, help="Keep the data in --folder, so that another run can repeat a phase.")
@in_order_option
@folder_option
@output_option
def command(phases: Sequence[str], keep: bool, folder: Path | None, output: str, **options: Any) -> None:
    """Measure fill, restart, repair, rebuild, backup and restore of a large keyspace, beside a quiet client."""
    if keep and folder is None:
        raise click.UsageError("--keep needs --folder")
    place = nullcontext(str(folder)) if keep else tempfile.TemporaryDirectory(prefix="bench-large-", dir=folder)
    figures = []
    with exit_on_failure("large"), place as home:
        for figure in measure(Plan(**options), phases, Path(home), keep=keep):
            print_progress_line(HEAD, cells_of(figure))
            figures.append(figure)
    print_figures(figures, HEAD, cells_of, folder, output)
