"""Count photo tags with a lambda architecture, while its consumer, its batch job and a node are killed.

    python docs/examples/lambda_architecture.py [--photos 3000] [--mode leaderless] [--url kv://HOST]

lambda_layers.py has the layers. This script runs them as processes, and compares their counts with a plain Counter.
"""

import asyncio
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterable
from contextlib import AsyncExitStack, ExitStack
from datetime import UTC, datetime
from importlib.util import find_spec
from multiprocessing import get_context
from multiprocessing.process import BaseProcess
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import click
import lambda_layers as layers
import photos
from lambda_layers import Checkpoint, TagEvent, Windows, window_of

import kvstore
from kvstore.testing import LocalCluster

TAGS, SERVING = "lambda-tags", "lambda-serving"
FENCED = 4  # the exit status of a process whose layer another one has taken over
PATIENCE_S = 120
MODES = ("leader", "leaderless", "multileader")


def arrivals(photo_count: int) -> tuple[list[TagEvent], list[TagEvent]]:
    """Return the events that arrive slightly out of order, and those of phones that were offline."""
    random = Random(0)
    events = [  # a newer model has tagged every tenth photo, with capitals
        TagEvent(int(each.tagged_at.timestamp()), each.photo_id, each.tag if each.photo_id % 10 else each.tag.title())
        for each in photos.DataSet(photo_count).tags()
    ]
    events.sort(key=lambda event: event.seconds + random.uniform(0, layers.LATENESS_S))
    offline = {event for event in events[: len(events) // 3] if event.photo_id % 25 == 2}
    return [event for event in events if event not in offline], sorted(offline)


def expected_counts(events: Iterable[TagEvent]) -> Counter[tuple[int, str]]:
    return Counter((window_of(event.seconds), event.tag.lower()) for event in events)


def minute(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%H:%M}"


def work(url: str, lake: Path, job: str, code: int) -> None:
    """Run one job in this process: `speed`, `batch`, or `doomed batch`, which is killed before it publishes."""

    async def run() -> None:
        async with kvstore.AsyncClient(url, timeout=30) as db:
            tags, serving = db.keyspace(TAGS), db.keyspace(SERVING)
            if job == "speed":
                return await layers.consume(tags, serving, code)
            manifest = await layers.prepare_batch(tags, serving, lake, code)
            if job == "doomed batch":
                os.kill(os.getpid(), signal.SIGKILL)
            await layers.publish_batch(serving, manifest)

    try:
        asyncio.run(run())
    except kvstore.errors.LockLost as error:
        print(f"   LockLost: {error}", flush=True)
        sys.exit(FENCED)


class Demo:
    """Writes events, starts jobs, and checks what is served."""

    def __init__(self, db: kvstore.AsyncClient, url: str, lake: Path, cleanup: AsyncExitStack) -> None:
        self.tags, self.serving = db.keyspace(TAGS), db.keyspace(SERVING)
        self.url, self.lake, self.cleanup = url, lake, cleanup
        self.sent: set[TagEvent] = set()

    def start(self, job: str, code: int) -> BaseProcess:
        process = get_context("spawn").Process(target=work, args=(self.url, self.lake, job, code))
        process.start()
        self.cleanup.callback(process.join)
        self.cleanup.callback(process.kill)
        return process

    async def expect_exit(self, process: BaseProcess, status: int) -> None:
        await asyncio.to_thread(process.join, PATIENCE_S)
        if process.exitcode != status:
            raise click.ClickException(f"a job has exit status {process.exitcode}, expected {status}")

    async def send(self, events: list[TagEvent]) -> None:
        self.sent.update(events)
        write = "quorum" if (await self.tags.info()).is_leaderless else None  # events must outlive a node
        for first in range(0, len(events), 20):
            await self.tags.put_many({event.key: b"" for event in events[first : first + 20]}, write=write)

    async def checkpoint(self) -> Checkpoint:
        return await self.serving.space(codec=layers.CHECKPOINT).get("checkpoint", Checkpoint())

    async def catch_up(self, late: int = 0) -> None:
        """Wait until the watermark follows the newest event, and the open windows have all their events."""
        closed = window_of(max(self.sent).seconds - layers.LATENESS_S)
        recent = {event for event in self.sent if event.seconds >= closed}
        async with asyncio.timeout(PATIENCE_S):
            while True:
                state = await self.checkpoint()
                counted = layers.events_of(await layers.read_windows(self.serving, "speed/", closed))
                if state.closed == closed and state.late >= late and counted == recent:
                    return
                await asyncio.sleep(0.1)

    async def report(self) -> Windows:
        windows, totals = await layers.serve(self.serving), Counter[str]()
        for row in windows.values():
            for tag, value in row.items():
                totals.update({tag: value.count, f"{value.layer} layer": value.count})
        batch, speed = totals["batch layer"], totals["speed layer"]
        print(
            f"   sent {len(self.sent)}, served {batch + speed} = batch {batch} + speed {speed}; "
            f"cat {totals['cat']}, Cat {totals['Cat']}; closed before {minute((await self.checkpoint()).closed)}",
            flush=True,
        )
        if batch + speed > len(self.sent):
            raise click.ClickException("an event was counted twice")
        return windows


def explain(windows: Windows, window: int, tag: str) -> None:
    value = windows[window][tag]
    inputs = ", ".join(value.inputs[:2]) + (", ..." if len(value.inputs) > 2 else "")
    print(f"   {minute(window)} {tag} = {value.count}: {value.layer} layer, code {value.code}, from {inputs}")


async def survive_faults(demo: Demo, events: list[TagEvent], cluster: LocalCluster | None) -> BaseProcess:
    """Run version 1 of the code. Return its consumer."""
    half, quarter = len(events) // 2, len(events) // 4
    print("1. A consumer with version 1 of the code fills the speed view.")
    consumer = demo.start("speed", 1)
    await demo.send(events[:half])
    await demo.catch_up()
    await demo.report()
    print("2. A batch job takes over the closed windows.")
    await demo.expect_exit(demo.start("batch", 1), 0)
    await demo.report()
    print(f"3. kill -9 of the consumer{' and of the leader' if cluster else ''} in mid-stream. A new consumer starts.")
    await demo.send(events[half : half + quarter])
    consumer.kill()
    if cluster and (receipt := (await demo.serving.read("checkpoint")).receipt):
        cluster.kill(receipt.node)
    consumer = demo.start("speed", 1)
    await demo.send(events[half + quarter :])
    await demo.catch_up()
    await demo.report()
    return consumer


async def correct_counts(demo: Demo, consumer: BaseProcess, offline: list[TagEvent]) -> Windows:
    """Add the late events, and replace version 1 of the code by version 2. Return what is served then."""
    print(f"4. {len(offline)} events arrive for closed windows. A batch job gets kill -9 before it publishes.")
    late = (await demo.checkpoint()).late
    await demo.send(offline)
    await demo.catch_up(late + len(offline))
    await demo.expect_exit(demo.start("doomed batch", 1), -signal.SIGKILL)
    windows = await demo.report()
    explain(windows, min(windows), "cat")
    print("5. The consumer is paused. One with version 2 takes over. The old one continues, and is fenced.", flush=True)
    assert consumer.pid is not None
    os.kill(consumer.pid, signal.SIGSTOP)
    demo.start("speed", 2)
    async with asyncio.timeout(PATIENCE_S):
        while any(value.code == 1 for value in windows[max(windows)].values()):
            await asyncio.sleep(0.1)
            windows = await layers.serve(demo.serving)
    os.kill(consumer.pid, signal.SIGCONT)
    await demo.expect_exit(consumer, FENCED)
    print("6. A batch job with version 2 recomputes all closed windows from the Parquet files.")
    await demo.expect_exit(demo.start("batch", 2), 0)
    windows = await demo.report()
    explain(windows, min(windows), "cat")
    explain(windows, max(windows), min(windows[max(windows)]))
    return windows


async def demonstrate(url: str, cluster: LocalCluster | None, photo_count: int, mode: kvstore.ReplicationMode) -> None:
    events, offline = arrivals(photo_count)
    async with kvstore.AsyncClient(url, timeout=30) as db, AsyncExitStack() as cleanup:
        await db.create_keyspace(TAGS, mode=mode, partitions=4)  # refused if it exists
        cleanup.push_async_callback(db.drop_keyspace, TAGS, force=True)  # the killed node cannot confirm it
        await db.create_keyspace(SERVING, partitions=4)
        cleanup.push_async_callback(db.drop_keyspace, SERVING)
        demo = Demo(db, url, Path(cleanup.enter_context(TemporaryDirectory())), cleanup)
        consumer = await survive_faults(demo, events, cluster)
        windows = await correct_counts(demo, consumer, offline)
    served = {(window, tag): value.count for window, row in windows.items() for tag, value in row.items()}
    if served != expected_counts(events + offline):
        raise click.ClickException("the served counts differ from those of the events")
    print(f"All {len(served)} served counts equal a direct count of the {len(events + offline)} events.")


@click.command()
@click.option("--photos", "photo_count", type=click.IntRange(300, 100_000), default=3000, show_default=True)
@click.option("--mode", type=click.Choice(MODES), default="leader", help="The mode of the input.")
@click.option("--url", help=f"Use this cluster, and kill no node. Creates and drops {TAGS} and {SERVING}.")
def main(photo_count: int, mode: kvstore.ReplicationMode, url: str | None) -> None:
    """Count photo tags with a batch layer and a speed layer, under faults."""
    if not (find_spec("duckdb") and find_spec("pyarrow")):
        raise click.ClickException("DuckDB or pyarrow is missing: install the extra `examples`")
    with ExitStack() as stack:
        cluster = None
        if url is None:
            cluster = stack.enter_context(LocalCluster(nodes=3))
            url = cluster.url
        try:
            asyncio.run(demonstrate(url, cluster, photo_count, mode))
        except kvstore.errors.KvError as error:
            raise click.ClickException(f"{error.code}: {error}") from error


if __name__ == "__main__":
    main()
