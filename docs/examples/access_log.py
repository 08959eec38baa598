"""The most requested paths of an access log, as map, shuffle and reduce: Dask runs one task for each partition.

It computes the same as `awk '{print $7}' access.log | sort | uniq -c | sort -rn | head`.

The bytes that it reports are those of the Arrow columns, without keys and replication. The result of each step is kept
to count them, so it must fit into the workers' memory. The generated log compresses better than most real ones.

Only leader mode has snapshots; in the others the log must not change during the job. In multileader mode the blocks are
written to all replicas, because a task reads only one. That excludes --kill. With --url, give the login in KVSTORE_USER
and KVSTORE_PASSWORD, because the workers do not get a password that is in the URL.
"""

import logging
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

import click
import distributed
import duckdb
import pandas as pd
import photos as data
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv
from scratch import scratch_keyspace

import kvstore
from kvstore.testing import LocalCluster

PATH_FIELD = "f6"
"""The seventh field, as pyarrow names it."""
COUNTS = pa.schema([("path", pa.string()), ("count", pa.int64())])
TOP = 10


def store_log(blocks: kvstore.Space[bytes], file: Path, service: data.DataSet, count: int) -> None:
    """Write the log to a file, and the same lines to the store, in compressed blocks."""
    with file.open("wb") as log:
        for number in range(count):
            text, packed = service.log_block(number).encode(), pa.BufferOutputStream()
            log.write(text)
            with pa.CompressedOutputStream(packed, "zstd") as stream:
                stream.write(text)
            blocks.put(f"{number:08}", packed.getvalue().to_pybytes())


def paths_of(block: bytes) -> Any:
    """`awk '{print $7}'`"""
    lines = csv.read_csv(
        pa.input_stream(pa.py_buffer(block), compression="zstd"),
        csv.ReadOptions(autogenerate_column_names=True, use_threads=False),
        csv.ParseOptions(delimiter=" ", quote_char=False),
        csv.ConvertOptions(include_columns=[PATH_FIELD], column_types={PATH_FIELD: pa.string()}),
    )
    return lines[PATH_FIELD].combine_chunks()


def as_frame(table: Any) -> Any:
    return table.to_pandas(types_mapper=pd.ArrowDtype)


def count_paths(blocks: Any) -> Any:
    """Map: count the paths in the blocks of one partition. Only one row for each path leaves the task."""
    counts = pc.value_counts(pa.chunked_array(map(paths_of, blocks["value"]), pa.string()))
    return as_frame(pa.table(counts.flatten(), schema=COUNTS))


def add_counts(counts: Any) -> Any:
    """Reduce: the shuffle has brought all counts of a path to the same task."""
    return counts.groupby("path", as_index=False).sum()


def in_duckdb(file: Path) -> dict[str, int]:
    query = """
    SELECT path, count(*) FROM read_csv($file, delim = ' ', quote = '', header = false, all_varchar = true)
        AS log(host, identity, login, time, zone, method, path)
    GROUP BY path
    """
    with duckdb.connect() as engine:
        return dict(engine.execute(query, {"file": str(file)}).fetchall())


@contextmanager
def timed(step: str) -> Iterator[None]:
    began = perf_counter()
    yield
    print(f"  {step:<44}{perf_counter() - began:>8.2f} s")


def start_dask(workers: int) -> Any:
    """Start worker processes on this machine, without a dashboard, and let them load their modules."""
    local = {"host": "127.0.0.1", "dashboard_address": None, "silence_logs": logging.ERROR}
    client = distributed.Client(n_workers=workers, threads_per_worker=1, **local)
    client.run(lambda: bool(import_module("dask.dataframe")))
    return client


def computed(frame: Any) -> Any:
    """Compute a step and keep its result on the workers, so that its bytes can be counted."""
    frame = frame.persist()
    distributed.wait(frame)
    return frame


def bytes_of(frame: Any) -> int:
    return int(frame.memory_usage(index=False, deep=True).sum().compute())


def count_log(table: Any, counts: kvstore.Space[Any], reducers: int, log_bytes: int) -> list[tuple[str, int]]:
    """Count the paths, store all counts, and return the largest."""
    with timed(f"Dask: read, map, shuffle, reduce, top {TOP}"):
        blocks = computed(table.to_dask())
        mapped = computed(blocks.map_partitions(count_paths, meta=as_frame(COUNTS.empty_table())))
        totals = computed(mapped.shuffle("path", npartitions=reducers).map_partitions(add_counts))
        top = totals.nlargest(TOP, "count").compute()
    with timed(f"Dask: write {len(totals):,} counts to the store"):
        counts.write_arrow(totals, key_column="path")
    print("Bytes, without the headers of messages:")
    for what, size in [
        ("lines that the map tasks read", log_bytes),
        ("store to workers: the blocks, compressed", bytes_of(blocks)),
        ("map to reduce, also within one worker", bytes_of(mapped)),
        ("reduce to the store, before its encoding", bytes_of(totals)),
    ]:
        print(f"  {what:<44}{size:>14,}{size / log_bytes:>8.1%}")
    return list(top.itertuples(index=False, name=None))


@click.command()
@click.option("--lines", type=click.IntRange(1), default=1_000_000, show_default=True, help="Rounded up to blocks.")
@click.option("--photos", type=click.IntRange(1), default=20_000, show_default=True, help="Different paths.")
@click.option("--workers", type=click.IntRange(1), default=2, show_default=True, help="Processes of Dask.")
@click.option("--mode", type=click.Choice(["leader", "leaderless", "multileader"]), default="leader")
@click.option("--kill", is_flag=True, help="Kill a node between the snapshot and the read.")
@click.option("--url", help="Use this cluster instead of starting one.")
def main(lines: int, photos: int, workers: int, mode: str, kill: bool, url: str | None) -> None:
    """Count the paths of an access log with Dask, and compare the result with that of DuckDB."""
    if kill and (url or mode == "multileader"):
        raise click.UsageError("--kill needs a cluster of its own, and a mode in which a majority is enough")
    block_count = -(-lines // data.LOG_BLOCK_LINES)
    with ExitStack() as stack:
        url = url or (cluster := stack.enter_context(LocalCluster(3))).url
        db = stack.enter_context(kvstore.connect(url, timeout=60))
        blocks = stack.enter_context(scratch_keyspace(db, "log", mode))
        counts = stack.enter_context(scratch_keyspace(db, "counts", mode))
        file = Path(stack.enter_context(TemporaryDirectory()), "access.log")

        print(
            f"{block_count * data.LOG_BLOCK_LINES:,} lines in {block_count:,} blocks, mode {mode}, {workers} workers:"
        )
        with timed("start Dask"):
            stack.enter_context(start_dask(workers))
        with timed("generate, and write to the file and the store"):
            store_log(blocks, file, data.DataSet(photos), block_count)
        with timed("DuckDB alone, on the file"):
            expected = in_duckdb(file)
        table = blocks.to_arrow(columns=["value"])
        if table.instant is not None:
            blocks.delete("00000000")  # the tasks read a snapshot, so they still find this block
        if kill:
            cluster.kill("n1")
            print("  killed n1")
        stored = counts.space(codec=kvstore.codecs.json)
        top = count_log(table, stored, workers, file.stat().st_size)

        print("The most requested paths:", *(f"{count:>10,} {path}" for path, count in top), sep="\n")
        is_top = [count for _, count in top] == sorted(expected.values(), reverse=True)[:TOP]
        found = {path.decode(): value["count"] for path, value in stored.scan()}
        if found != expected or not is_top or not set(top) <= expected.items():
            raise SystemExit("the counts differ from those of DuckDB")
        print(f"All {len(expected):,} counts in the store equal those of DuckDB.")


if __name__ == "__main__":
    main()
