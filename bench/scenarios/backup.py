"""`bench backup`: backup and restore beside `cp` and etcd's snapshot, and the throughput of clients meanwhile.

All rates count the bytes of the keys and values, so that the stores can be compared; the sizes of the files are shown
too. `cp` copies the data file of one idle node and syncs the copy. etcd's restore prepares the folder of one member;
that of kvstore writes to all replicas of a running cluster. Backups run in another process, with default options.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path
from random import Random

import click
import uvloop

from bench.harness.report import print_progress_line
from bench.harness.store import StoreAbsent, StoreFailed
from bench.harness.workload import BATCH_PUTS, VALUE_BYTES, FailureCounter, LoadFailed, key_of
from bench.load import exit_on_failure, folder_option, nodes_option, output_option, print_figures
from bench.scenarios.fill import wait_for_flushes
from bench.stores.etcd_load import EtcdLoad
from bench.stores.etcd_peer import EtcdCluster
from bench.stores.kvstore_cluster import KvstoreCluster
from bench.stores.kvstore_load import KEYSPACE, PRELOAD_OUTSTANDING, Call, drive, put_all, put_or_get
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.partitioning.keyspaces import MODES

HEAD = ("", "seconds", "MB/s", "files MB", "puts/s", "of those alone")
OUTSTANDING = 64
CHANGED_SHARE = 100
"""One key in this many is written again before the incremental backup."""


@dataclass(frozen=True, slots=True)
class Figure:
    """One line: a copy with its rate and size, or the throughput of clients."""

    name: str
    seconds: float
    mb_per_s: float | None = None
    files_mb: float | None = None
    puts_per_s: float | None = None
    share: float | None = None


@dataclass(frozen=True, slots=True)
class Data:
    key_count: int
    value_bytes: int

    def batches(self, step: int = 1) -> Iterator[dict[bytes, bytes]]:
        numbers = range(0, self.key_count, step)
        for start in range(0, len(numbers), BATCH_PUTS):
            yield {key_of(number): os.urandom(self.value_bytes) for number in numbers[start : start + BATCH_PUTS]}

    def figure(self, name: str, seconds: float, file_bytes: int) -> Figure:
        user_mb = self.key_count * (len(key_of(0)) + self.value_bytes) / 1e6
        return Figure(name, round(seconds, 3), round(user_mb / seconds, 1), round(file_bytes / 1e6, 1))


def _run(*command: str | Path) -> tuple[float, str]:
    """Run a program. Return its duration and its output. Raises StoreFailed."""
    began = time.perf_counter()
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    if run.returncode:
        raise StoreFailed(f"{' '.join(map(str, command))} failed: {run.stderr.strip()[-500:]}")
    return time.perf_counter() - began, run.stdout


def _verb(cluster: KvstoreCluster, *words: str | Path) -> tuple[float, int]:
    """Run a verb of `kvstore cluster`. Return its seconds, without the start of Python, and its bytes."""
    _, output = _run(sys.executable, "-m", "kvstore", "-c", cluster.running().url, "-o", "json", "cluster", *words)
    facts = json.loads(output)
    return facts["seconds"], facts["bytes"]


def _check(calls: FailureCounter) -> None:
    if calls.errors:
        raise LoadFailed(f"{calls.errors} writes failed, the first: {calls.first_error}")


async def _write(cluster: KvstoreCluster, mode: ReplicationMode, batches: Iterator[dict[bytes, bytes]]) -> None:
    async with AsyncClient(cluster.running().url, timeout=60) as client:
        await client.create_keyspace(KEYSPACE, mode=mode, conflicts="" if mode == "leader" else "lww", if_absent=True)
        calls = FailureCounter()
        await drive((put_all(client.keyspace(KEYSPACE), puts) for puts in batches), PRELOAD_OUTSTANDING, calls)
    _check(calls)
    await wait_for_flushes(cluster.pids, 2)


async def _puts_around_backups(cluster: KvstoreCluster, data: Data, seconds: float, target: Path) -> list[Figure]:
    """Rewrite random keys before, during and after one or more backups, for at least these seconds each.

    The load has no pauses: after one it would run faster until the next flush.
    """
    rng, value, sent = Random(1), os.urandom(data.value_bytes), 0

    async def phase(name: str, *, with_backups: bool = False) -> Figure:
        began, sent_before = time.perf_counter(), sent
        while (left_s := began + seconds - time.perf_counter()) > 0:
            await (asyncio.to_thread(_verb, cluster, "backup", target) if with_backups else asyncio.sleep(left_s))
        spent = time.perf_counter() - began
        return Figure(name, round(spent, 3), puts_per_s=round((sent - sent_before) / spent))

    async def phases() -> list[Figure]:
        await asyncio.sleep(seconds / 2)
        before = await phase("clients alone")
        during = await phase("clients during backups", with_backups=True)
        after = await phase("clients alone")
        alone = ((before.puts_per_s or 0) + (after.puts_per_s or 0)) / 2
        return [before, replace(during, share=round((during.puts_per_s or 0) / alone, 2)), after]

    def puts() -> Iterator[Call]:
        nonlocal sent
        while not measuring.done():
            sent += 1
            yield put_or_get(db, key_of(rng.randrange(data.key_count)), value)

    async with AsyncClient(cluster.running().url, timeout=60) as client:
        db, calls, measuring = client.keyspace(KEYSPACE), FailureCounter(), asyncio.create_task(phases())
        await drive(puts(), OUTSTANDING, calls)
        _check(calls)
        return await measuring


def measure_kvstore(data: Data, nodes: int, mode: ReplicationMode, seconds: float, home: Path) -> Iterator[Figure]:
    with KvstoreCluster(nodes, home) as cluster:
        uvloop.run(_write(cluster, mode, data.batches()))
        yield data.figure("backup", *_verb(cluster, "backup", home / "backups"))
        source = max(cluster.running().folder.rglob("data.mdb"), key=lambda path: path.stat().st_size)
        spent = _run("cp", "--reflink=never", source, home / "copy")[0] + _run("sync", home / "copy")[0]
        yield data.figure("cp", spent, (home / "copy").stat().st_size)
        (home / "copy").unlink()
        uvloop.run(_write(cluster, mode, data.batches(CHANGED_SHARE)))
        spent, size = _verb(cluster, "backup", home / "backups", "--incremental")
        yield Figure(f"incremental, 1 key in {CHANGED_SHARE}", spent, files_mb=round(size / 1e6, 1))
        yield from uvloop.run(_puts_around_backups(cluster, data, seconds, home / "under-load"))
    with KvstoreCluster(nodes, home) as cluster:
        yield data.figure("restore", *_verb(cluster, "restore", home / "backups"))


def measure_etcd(data: Data, nodes: int, home: Path) -> Iterator[Figure]:
    """Raises StoreAbsent."""
    cluster, control, snapshot = EtcdCluster(nodes, home), shutil.which("etcdctl"), home / "snapshot.db"
    if control is None:
        raise StoreAbsent("etcdctl is not installed; on Debian or Ubuntu: apt-get install etcd-client")
    with cluster:
        load, calls = EtcdLoad(cluster.endpoints[0], 1), FailureCounter()
        try:
            load.drive(map(load.batch, data.batches()), PRELOAD_OUTSTANDING, calls)
        finally:
            load.close()
        _check(calls)
        spent, _ = _run(control, "--endpoints", cluster.endpoints[0], "snapshot", "save", snapshot)
    yield data.figure("etcd snapshot save", spent, snapshot.stat().st_size)
    spent, _ = _run(shutil.which("etcdutl") or control, "snapshot", "restore", snapshot, "--data-dir", home / "member")
    yield data.figure("etcd snapshot restore", spent, snapshot.stat().st_size)


def cells_of(figure: Figure) -> list[str]:
    numbers = (figure.seconds, figure.mb_per_s, figure.files_mb, figure.puts_per_s, figure.share)
    forms = (".2f", ",.1f", ",.1f", ",.0f", ".2f")
    return [figure.name, *("" if each is None else f"{each:{form}}" for each, form in zip(numbers, forms, strict=True))]


@click.command("backup")
@click.option("--keys", "key_count", type=click.IntRange(1), default=1_000_000, show_default=True)
@click.option("--value-bytes", type=click.IntRange(0, 10_000), default=VALUE_BYTES, show_default=True)
@click.option("--mode", type=click.Choice(MODES), default=MODES[0], show_default=True, help="Mode of the keyspace.")
@click.option("--seconds", type=click.FloatRange(0.1), default=60.0, show_default=True, help="For each load, at least.")
@click.option("--etcd/--no-etcd", default=True, help="Measure etcd too, if it is installed.")
@nodes_option
@folder_option
@output_option
def command(
    key_count: int,
    value_bytes: int,
    mode: ReplicationMode,
    seconds: float,
    etcd: bool,
    nodes: int,
    folder: Path | None,
    output: str,
) -> None:
    """Measure backup and restore beside cp and etcd's snapshot, and the puts of clients during backups."""
    data, figures = Data(key_count, value_bytes), []
    with exit_on_failure("backup"), tempfile.TemporaryDirectory(prefix="bench-backup-", dir=folder) as home:
        peers = measure_etcd(data, nodes, Path(home)) if etcd else ()
        try:
            for figure in chain(measure_kvstore(data, nodes, mode, seconds, Path(home)), peers):
                print_progress_line(HEAD, cells_of(figure))
                figures.append(figure)
        except StoreAbsent as error:
            click.echo(f"bench backup: {error}", err=True)
    print_figures(figures, HEAD, cells_of, folder, output)
