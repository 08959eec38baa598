"""`bench cold`: loads on data that is not in memory, and what a quiet client of another keyspace notices of them.

Each mode is filled once. Its loads run warm, with the data files locked in memory. Then they run cold: the files are
evicted before each, and every node may read only so many pages a second, as from a cloud volume. Writes to the disk are
not limited.
"""

import re
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any, Final

import click

from bench.compare import CommaList
from bench.harness import cold_disk
from bench.harness.quiet_client import QuietClient
from bench.harness.report import print_progress_line
from bench.harness.store import StoreAbsent
from bench.load import NODES_DEFAULT, exit_on_failure, folder_option, output_option, print_figures
from bench.stores.kvstore_cluster import DIRECTLY, METRICS_TIMEOUT_S, steady_settings
from kvstore.client.sync.client import Client
from kvstore.core.errors import KvError
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from kvstore.partitioning.keyspaces import MODES

LOADS: Final = ("get", "get_many", "scan", "put_many")
HEAD: Final = (
    "mode",
    "load",
    "data",
    "keys/s",
    "disk reads/s",
    "quiet p50 ms",
    "quiet max ms",
    "failed calls",
    "elections",
)
VALUE: Final = Random(0).randbytes(1_000)
READ_KEYS: Final = 5_000
WRITTEN_KEYS: Final = 1_000
FLUSH_S: Final = 6.0
"""The time after writes in which their flush begins."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    modes: Sequence[str] = MODES
    loads: Sequence[str] = LOADS
    key_count: int = 300_000
    iops: int = 3_000
    seconds: float = 8.0
    """Of each load."""
    rounds: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    mode: str
    load: str
    is_cold: bool
    keys_per_s: float
    reads_per_s: float
    """Pages, on the node that reads the most."""
    quiet_median_ms: float
    quiet_longest_ms: float
    failed: int
    """Calls of both clients."""
    elections: int


def key_of(number: int) -> bytes:
    return b"user:%016x" % number


class _Run:
    """The loads of one mode, on a cluster of their own."""

    def __init__(self, plan: Plan, mode: str, cluster: ProcessCluster, db: Client) -> None:
        self._plan = plan
        self._mode = mode
        self._cluster = cluster
        self.pids = [process.pid for process in cluster.record.alive]
        self._rng = Random(0)
        settings: dict[str, Any] = dict(steady_settings(mode))
        db.create_keyspace("large", **settings)
        self._space = db.keyspace("large")

    def fill(self) -> None:
        numbers = range(self._plan.key_count)
        for first in numbers[::READ_KEYS]:
            self._space.put_many(dict.fromkeys(map(key_of, numbers[first : first + READ_KEYS]), VALUE), timeout=120)
        time.sleep(FLUSH_S)

    def measure_loads(self, quiet: QuietClient, *, is_cold: bool) -> Iterator[Figure]:
        for load in self._plan.loads:
            flushes = [load == "put_many" and not left for left in reversed(range(self._plan.rounds))]
            yield combined([self._measure(load, quiet, is_cold=is_cold, awaits_flush=each) for each in flushes])

    def _measure(self, load: str, quiet: QuietClient, *, is_cold: bool, awaits_flush: bool) -> Figure:
        for pid in self.pids if is_cold else ():
            cold_disk.evict(pid)
        terms = self._terms()
        quiet.take()
        pages = {pid: cold_disk.pages_read(pid) for pid in self.pids}
        keys = 0
        failed = 0
        began = time.perf_counter()
        while (seconds := time.perf_counter() - began) < self._plan.seconds:
            try:
                keys += self._call(load)
            except KvError:
                failed += 1
        reads = max(cold_disk.pages_read(pid) - before for pid, before in pages.items())
        if awaits_flush:
            time.sleep(FLUSH_S)
        pairs = quiet.take()
        return Figure(
            mode=self._mode,
            load=load,
            is_cold=is_cold,
            keys_per_s=round(keys / seconds),
            reads_per_s=round(reads / seconds),
            quiet_median_ms=pairs.median_ms,
            quiet_longest_ms=pairs.longest_ms,
            failed=failed + pairs.failed,
            elections=self._terms() - terms,
        )

    def _call(self, load: str) -> int:
        """Make one call, and return the number of its keys."""
        if load == "get":
            return int(self._space.get(self._some_keys(1)[0]) is not None)
        if load == "get_many":
            return len(self._space.get_many(self._some_keys(READ_KEYS)))
        if load == "scan":
            first = self._rng.randint(0, self._plan.key_count - READ_KEYS)
            return sum(1 for _ in self._space.scan(start=key_of(first), end=key_of(first + READ_KEYS)))
        self._space.put_many(dict.fromkeys(self._some_keys(WRITTEN_KEYS), VALUE))
        return WRITTEN_KEYS

    def _some_keys(self, count: int) -> list[bytes]:
        return list(map(key_of, self._rng.sample(range(self._plan.key_count), count)))

    def _terms(self) -> int:
        """Return the sum of the latest terms of all Raft groups."""
        terms: dict[str, int] = {}
        for node in self._cluster.record.nodes:
            with DIRECTLY.open(f"http://{node.http}/metrics", timeout=METRICS_TIMEOUT_S) as reply:
                for group, term in re.findall(r"kvstore_raft_term\{(.*)\} (\d+)", reply.read().decode()):
                    terms[group] = max(terms.get(group, 0), int(term))
        return sum(terms.values())


def measure_all(plan: Plan, folder: Path | None) -> Iterator[Figure]:
    """Yield a figure for each mode, state and load. Raises StoreAbsent or KvError."""
    if plan.iops and not cold_disk.can_limit_reads():
        raise StoreAbsent("a limit for reads needs root and the blkio controller of cgroup v1: use --iops 0")
    for mode in plan.modes:
        for figure in _measure_mode(plan, mode, folder):
            print_progress_line(HEAD, cells_of(figure))
            yield figure


def _measure_mode(plan: Plan, mode: str, folder: Path | None) -> Iterator[Figure]:
    with ExitStack() as stack:
        home = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-cold-", dir=folder))
        topology = Topology.plain(NODES_DEFAULT, "bench", {"testing": {"faults": False}})
        cluster = ProcessCluster.create(topology, folder=home, command=cold_disk.NODE_COMMAND)
        stack.callback(cluster.down)
        run = _Run(plan, mode, cluster, stack.enter_context(Client(cluster.url)))
        run.fill()
        quiet = stack.enter_context(QuietClient(cluster.url))
        with ExitStack() as locks:
            for pid in run.pids:
                locks.enter_context(cold_disk.kept_in_memory(pid))
            yield from run.measure_loads(quiet, is_cold=False)
        for pid in run.pids if plan.iops else ():
            stack.enter_context(cold_disk.limited_reads(pid, plan.iops))
        yield from run.measure_loads(quiet, is_cold=True)


def combined(rounds: Sequence[Figure]) -> Figure:
    """Return the medians of the rounds, but the longest pair, and the failures and elections of all."""
    return replace(
        rounds[0],
        keys_per_s=statistics.median(each.keys_per_s for each in rounds),
        reads_per_s=statistics.median(each.reads_per_s for each in rounds),
        quiet_median_ms=statistics.median(each.quiet_median_ms for each in rounds),
        quiet_longest_ms=max(each.quiet_longest_ms for each in rounds),
        failed=sum(each.failed for each in rounds),
        elections=sum(each.elections for each in rounds),
    )


def cells_of(figure: Figure) -> list[str]:
    numbers = (
        figure.keys_per_s,
        figure.reads_per_s,
        figure.quiet_median_ms,
        figure.quiet_longest_ms,
        figure.failed,
        figure.elections,
    )
    return [figure.mode, figure.load, "cold" if figure.is_cold else "warm", *(f"{each:,.0f}" for each in numbers)]


def as_markdown(figures: Sequence[Figure]) -> str:
    lines = [HEAD, ["---"] * 3 + ["--:"] * 6, *map(cells_of, figures)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


@click.command("cold", context_settings={"show_default": True})
@click.option("--mode", "modes", type=CommaList(click.Choice(MODES)), default=",".join(MODES), help="Comma list.")
@click.option("--load", "loads", type=CommaList(click.Choice(LOADS)), default=",".join(LOADS), help="Comma list.")
@click.option("--keys", "key_count", type=click.IntRange(READ_KEYS), default=Plan().key_count, help="Of 1 kB each.")
@click.option("--iops", type=click.IntRange(0), default=Plan().iops, help="Reads a second of each node; 0: no limit.")
@click.option("--seconds", type=click.FloatRange(0.1), default=Plan().seconds, help="Of each load.")
@click.option("--rounds", type=click.IntRange(1), default=1, help="The median is shown, and the longest pair.")
@folder_option
@output_option
def command(folder: Path | None, output: str, **options: Any) -> None:
    """Measure loads on warm and on cold data, beside a quiet client. It needs Linux and root."""
    with exit_on_failure("cold"):
        figures = list(measure_all(Plan(**options), folder))
    print_figures(figures, HEAD, cells_of, folder, output)
