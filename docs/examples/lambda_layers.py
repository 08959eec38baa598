"""The three layers of a lambda architecture that counts photo tags per minute. lambda_architecture.py runs them.

An event is a key `SECONDS/PHOTO/TAG` in a keyspace of any mode. The serving keyspace has a leader, and these keys:

    epoch/speed, epoch/batch    the number of the consumer, and of the batch job, that may write
    checkpoint, speed/WINDOW    the speed view: written together
    manifest, batch/RUN/WINDOW  the batch view: the manifest names the run that is served

Why the counts are right:
- Crashes lose nothing. One transaction writes the changed windows, the cursor and the watermark. It writes absolute
  values, so it can be repeated. The output of a batch job is unused until one write of the manifest names it.
- Duplicates do not count. An open window is a set of events, and a closed one accepts none.
- Paused processes are fenced. Each increments its layer's epoch at its start, and each commit reads that epoch.
- Each window comes from one view. The batch view replaces only closed windows, whose events the job has archived.
- Bugs are corrected. A new consumer counts the open windows again, and a batch run all closed ones.

A consumer whose cursor is too old gets a snapshot of the input. The watermark stands still meanwhile, and all older
keys count as late. An event is lost only if its key vanishes before it is counted or archived. The write of a
multi-leader replica that was cut off may be late, too.

The consumer and the batch job need `read` on the input, and `read` and `write` on the serving keyspace. `serve` needs
only `read` there, and its lineage shows keys of the input.

Limits:
- One consumer reads all partitions, and nothing restarts it. Without it, the horizon does not advance.
- A window of the speed view is one value: 1 MiB holds about 38,000 keys of 24 bytes. After ValueTooLarge, raise the
  serving keyspace's `value_bytes_max`, and start the consumer again.
- During a snapshot all windows are open, and in memory. A consumer with another version of the code stores the open
  windows in one transaction, so change the version after the snapshot.
- A batch run scans the whole input, and holds its events in memory. `serve` reads all windows.
- All batch jobs must share the folder of the Parquet files. Files of killed jobs are not removed.
- Deleting a key does not retract its event.

`SpeedView` takes the place of a stream engine. Bytewax 0.21.1 has no wheels for Python 3.13 or newer, Quix Streams 3.28
needs Kafka, and the free version of Pathway 0.33 processes events only at least once.
"""

import asyncio
import hashlib
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
lazy import duckdb
lazy import pyarrow as pa
lazy import pyarrow.parquet as pq

from kvstore import AsyncSpace, AsyncTransaction, Event, EventKind, codecs, errors

WINDOW_S = 60
LATENESS_S = 30  # how far events may be out of order, and still be counted by the speed layer
COMMIT_EVENTS, COMMIT_S, IDLE_S = 500, 0.2, 1.0

# The code that counts, in each layer's language. Version 1 has a bug: it counts "Cat" apart from "cat".
LABEL_PYTHON: dict[int, Callable[[str], str]] = {1: str, 2: str.lower}
LABEL_SQL = {1: "tag", 2: "lower(tag)"}


class TagEvent(NamedTuple):
    seconds: int  # the event time, since 1970
    photo_id: int
    tag: str

    @property
    def key(self) -> str:
        return f"{self.seconds:010}/{self.photo_id}/{self.tag}"

    @classmethod
    def parse(cls, key: str | bytes) -> TagEvent | None:
        """Return the event of a key; None for any other key."""
        text = key if isinstance(key, str) else key.decode(errors="replace")
        found = re.fullmatch(r"([0-9]{10})/(0|[1-9][0-9]{0,17})/([\w -]+)", text)
        return found and cls(int(found[1]), int(found[2]), found[3])


class Count(msgspec.Struct):
    """A served value, and its lineage."""

    count: int
    layer: str
    code: int
    inputs: list[str]  # speed layer: the keys of the events; batch layer: the Parquet files with them


Windows = dict[int, dict[str, Count]]  # by the first second of the window, then by tag


class Checkpoint(msgspec.Struct):
    cursor: str = ""
    closed: int = 0  # the watermark, rounded down to a window: earlier windows do not change any more
    clocks: dict[int, int] = {}  # the highest event time in the feed of each partition
    newest: int = 0  # the highest event time of all
    late: int = 0  # deliveries for closed windows, also repeated ones
    malformed: int = 0
    compactions: int = 0


class Manifest(msgspec.Struct):
    run: int = 0
    horizon: int = 0  # the batch view has the windows before this second, the speed view the others
    files: list[str] = []


ROW = codecs.typed_json(dict[str, Count])
CHECKPOINT, MANIFEST = codecs.typed_json(Checkpoint), codecs.typed_json(Manifest)


def window_of(seconds: int) -> int:
    return seconds - seconds % WINDOW_S


class SpeedView:
    """The pure core of the speed layer: tumbling windows in event time, and a watermark."""

    def __init__(self, code: int, partitions: int, checkpoint: Checkpoint, open_windows: Windows) -> None:
        self.code, self.partitions, self.checkpoint = code, partitions, checkpoint
        self._open = {window: events_of({window: row}) for window, row in open_windows.items()}
        self._changed = {  # windows that another version of the code has stored are counted again
            window for window, row in open_windows.items() if any(value.code != code for value in row.values())
        }

    def step(self, change: Event[bytes]) -> None:
        state = self.checkpoint
        if change.kind in (EventKind.PUT, EventKind.CONFLICT, EventKind.SNAPSHOT):
            self._on_write(change)
        state.compactions += change.kind is EventKind.COMPACTED
        if change.during_snapshot:  # events of any age may still follow
            return
        if change.kind is EventKind.PROGRESS:  # all feeds are read to their end, so idle partitions hold nothing back
            state.closed = max(state.closed, window_of(state.newest - LATENESS_S))
        elif len(state.clocks) == self.partitions:  # partitions have no common order, so the slowest one decides
            state.closed = max(state.closed, window_of(min(state.clocks.values()) - LATENESS_S))

    def _on_write(self, change: Event[bytes]) -> None:
        state, event = self.checkpoint, TagEvent.parse(change.key)
        if event is None or change.version is None:
            state.malformed += 1
            return
        if event.seconds < state.closed:
            state.late += 1
            return
        self._open.setdefault(window_of(event.seconds), set()).add(event)  # a set: events may be delivered twice
        self._changed.add(window_of(event.seconds))
        seconds = min(event.seconds, change.version.wall // 1000)  # a wrong clock must not close future windows
        state.newest = max(state.newest, seconds)
        if change.kind is not EventKind.SNAPSHOT:
            state.clocks[change.version.group] = max(state.clocks.get(change.version.group, 0), seconds)

    def pop_changes(self) -> Windows:
        """Return the windows to store with the checkpoint, and free the closed ones."""
        changes: Windows = {window: {} for window in sorted(self._changed)}
        for window, row in changes.items():
            for event in sorted(self._open[window]):
                value = row.setdefault(LABEL_PYTHON[self.code](event.tag), Count(0, "speed", self.code, []))
                value.count += 1
                value.inputs.append(event.key)
        self._open = {window: events for window, events in self._open.items() if window >= self.checkpoint.closed}
        self._changed.clear()
        return changes


def events_of(speed: Windows) -> set[TagEvent]:
    keys = (key for row in speed.values() for value in row.values() for key in value.inputs)
    return set(filter(None, map(TagEvent.parse, keys)))


async def read_windows(space: Any, prefix: str, start: int, end: int = 10**10 - 1) -> Windows:
    """Read the windows from `start` to before `end`, from a keyspace or in a transaction."""
    rows = space.space(prefix, codec=ROW).scan(start=f"{start:010}", end=f"{end:010}")
    return {int(key): row async for key, row in rows} if start < end else {}


async def commit(serving: AsyncSpace[bytes], layer: str, epoch: int, writes: Mapping[str, bytes]) -> None:
    """Write all keys or none. Raises LockLost if another process has taken over the layer."""
    while True:
        try:
            async with serving.transaction(strategy="optimistic") as tx:  # no locks, which a paused process would keep
                if (current := int(await tx.get(f"epoch/{layer}", b"0"))) != epoch:
                    raise errors.LockLost(
                        f"epoch {current} has replaced {epoch} in the {layer} layer: end this process"
                    )
                for key, value in writes.items():
                    await tx.put(key, value)
            return
        except errors.KvError as error:  # the values are absolute, so a commit with an unknown outcome can be repeated
            if not error.retryable and not isinstance(error, errors.TransactionExpired):
                raise
            await asyncio.sleep(COMMIT_S)


async def consume(tags: AsyncSpace[bytes], serving: AsyncSpace[bytes], code: int) -> None:
    """The speed layer: take over from any other consumer, and continue at its checkpoint. Ends only by an error."""
    serving, partitions = serving.with_options(consistency="linearizable"), (await tags.info()).partitions
    epoch = await serving.increment("epoch/speed")
    state = await serving.space(codec=CHECKPOINT).get("checkpoint", Checkpoint())
    view = SpeedView(code, partitions, state, await read_windows(serving, "speed/", state.closed))
    clock = asyncio.get_running_loop().time
    uncommitted, due = 0, clock() + COMMIT_S
    async with tags.watch(since=state.cursor or None, snapshot=True, progress=IDLE_S) as changes:
        async for change in changes:
            view.step(change)
            uncommitted += 1
            if uncommitted >= COMMIT_EVENTS or clock() >= due:
                state.cursor = change.cursor
                rows = {f"speed/{window:010}": ROW.encode(row) for window, row in view.pop_changes().items()}
                await commit(serving, "speed", epoch, {**rows, "checkpoint": CHECKPOINT.encode(state)})
                uncommitted, due = 0, clock() + COMMIT_S


def archive(lake: Path, files: list[str], events: set[TagEvent]) -> list[str]:
    """Write the events that the files lack to a new file, which is named by its hash. Return all files."""
    for name in files:
        events = events - {TagEvent(**row) for row in pq.read_table(lake / name).to_pylist()}
    if not events:
        return files
    buffer = pa.BufferOutputStream()
    pq.write_table(pa.Table.from_pylist([event._asdict() for event in sorted(events)]), buffer)
    data = buffer.getvalue().to_pybytes()
    name, draft = f"{hashlib.sha256(data).hexdigest()[:16]}.parquet", lake / f"{os.getpid()}.draft"
    with draft.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    draft.replace(lake / name)
    folder = os.open(lake, os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)
    return [*files, name]


def recompute(lake: Path, manifest: Manifest, code: int) -> Windows:
    """Count all windows before the horizon, from nothing but the files."""
    query = f"""
        SELECT seconds - seconds % {WINDOW_S}, {LABEL_SQL[code]}, count(*), list(DISTINCT parse_filename(filename))
        FROM read_parquet($files, filename = true) WHERE seconds < $horizon GROUP BY ALL ORDER BY 1, 2"""
    windows: Windows = {}
    if manifest.files:
        arguments = {"files": [str(lake / name) for name in manifest.files], "horizon": manifest.horizon}
        with duckdb.connect() as engine:
            for window, tag, count, files in engine.execute(query, arguments).fetchall():
                windows.setdefault(window, {})[tag] = Count(count, "batch", code, sorted(files))
    return windows


async def prepare_batch(tags: AsyncSpace[bytes], serving: AsyncSpace[bytes], lake: Path, code: int) -> Manifest:
    """The batch layer: archive new events, and store a new batch view. Readers do not see it yet."""
    serving = serving.with_options(consistency="linearizable")
    run = await serving.increment("epoch/batch")
    previous = await serving.space(codec=MANIFEST).get("manifest", Manifest())
    horizon = (await serving.space(codec=CHECKPOINT).get("checkpoint", Checkpoint())).closed
    # A scan may miss a new key, or a deleted one. What the speed view has counted must not vanish with its windows.
    events = events_of(await read_windows(serving, "speed/", previous.horizon, horizon))
    events |= {event async for key in tags.scan(keys_only=True) if (event := TagEvent.parse(key))}
    manifest = Manifest(run, horizon, archive(lake, previous.files, events))
    rows = {f"{window:010}": row for window, row in recompute(lake, manifest, code).items()}
    await serving.space(f"batch/{run:010}/", codec=ROW).put_many(rows)
    return manifest


async def publish_batch(serving: AsyncSpace[bytes], manifest: Manifest) -> None:
    """Switch readers to the new batch view and its horizon in one write. Then delete what it replaces."""
    await commit(serving, "batch", manifest.run, {"manifest": MANIFEST.encode(manifest)})
    await serving.delete_range(start="batch/", end=f"batch/{manifest.run:010}/")
    await serving.delete_range(start="speed/", end=f"speed/{manifest.horizon:010}")


async def serve(serving: AsyncSpace[bytes]) -> Windows:
    """The serving layer: read both views as of one instant. Each window comes from exactly one of them."""

    async def merge(tx: AsyncTransaction[bytes]) -> Windows:
        manifest = await tx.space(codec=MANIFEST).get("manifest", Manifest())
        batch = await read_windows(tx, f"batch/{manifest.run:010}/", 0)
        return batch | await read_windows(tx, "speed/", manifest.horizon)

    return await serving.run_transaction(merge, strategy="optimistic", level="snapshot")
