"""`bench anti-entropy`: the cost for two leaderless replicas to find out that they are equal, and to repair
differences.

Both replicas have their records in LMDB and run in this process. Their messages pass through the real encoder and
decoder and are counted in bytes, but there is no network. Times are wall clock times and include the pauses that an
exchange makes on purpose (to let concurrent writes arrive, and to stay below its throttle); CPU is that of both.
"""

import json
import random
import tempfile
import time
from collections.abc import Callable, Collection, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

import click

from bench.harness.report import OUTPUTS, facts_line, machine_facts, print_table
from bench.load import store_folder
from kvstore.clocks.causality import Sibling, Versions, after_write, merged
from kvstore.clocks.encoding import decode, encode
from kvstore.core.ids import Index, Instant, Millis, NodeId, PartitionId, Term
from kvstore.data_model.log_entries import LogPosition
from kvstore.node.causal.merkle_tree import StateTree
from kvstore.node.causal.state import CausalState
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import DigestPage, ExchangeResult
from kvstore.replication.leaderless.anti_entropy.scheduler import Exchanged, ExchangeScheduler
from kvstore.replication.leaderless.messages import Exchange, Record
from kvstore.replication.leaderless.settings import ExchangeSettings, Throttle
from kvstore.replication.merkle import BITS_MAX, Tree
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine.engine import LmdbEngine
from kvstore.wire.frames import FrameReader, decode_messages, encode_frame

VALUE_BYTES = 100
SLICE_ROWS = 1_000
CHANGES = 100_000
ONE, OTHER = NodeId("n1"), NodeId("n2")
PARTITION_ID = PartitionId(1)

CHANGE_US_WANTED = 2.0
EQUAL_MS_WANTED, EQUAL_BYTES_WANTED = 100.0, 10_000
DIFFERING_MS_WANTED = 2_000.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ExchangeRow:
    """One line of the table. Fields that do not apply are None; `ratio` is the measured value divided by the target,
    the worst one.
    """

    item: str
    note: str
    ms: float
    cpu_ms: float
    bytes: int | None = None
    messages: int | None = None
    ratio: float | None = None


class BenchReplica:
    """The state of one replica on a disk of its own, without its log."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self._engine = LmdbEngine.open(folder)
        self.recovering = False
        self.open()

    def open(self) -> None:
        """Load the state as at a start: the tree is not built yet."""
        self._state = CausalState(self._engine, 1)
        self._counted = StateTree(self._state, BITS_MAX)
        self._end = self._state.applied.index

    @property
    def tree(self) -> Tree:
        return self._counted.tree

    @property
    def is_complete(self) -> bool:
        return self._counted.is_complete

    @property
    def gc_epoch(self) -> int:
        return 0

    def accepts(self, gc_epoch: int) -> bool:
        """Always true: no tombstones are collected here."""
        return True

    def is_page_loaded(self, reader: object, start: bytes, limit: int) -> bool:
        return True

    def page(self, leaves: Collection[int] | None, start: bytes, limit: int) -> DigestPage:
        return self._counted.page(leaves, start, limit)

    def record(self, key: bytes) -> bytes:
        return self._state.record(key)

    def on_peer_lacks(self, record: Record) -> None:
        """Do nothing: there is no change feed."""

    def merge(self, records: list[Record]) -> None:
        for key, record in records:
            known = self._state.known(key)
            together = merged(known, decode(record))
            if together is not known:
                self._state.put(key, encode(together))
        self._advance()

    def write(self, key: bytes, actor: int, counter: int, value: bytes) -> None:
        """Write a value that replaces all current ones."""
        known = self._state.known(key)
        after = after_write(known, Sibling(actor, counter, 0, value), known.context)
        self._state.put(key, encode(after))

    def fill(self, records: list[Record]) -> None:
        """Add new records and flush them to disk."""
        for key, record in records:
            self._state.put(key, record)
        self.flush()

    def _advance(self) -> None:
        self._end = Index(self._end + 1)
        self._state.advance(LogPosition(Term(1), self._end))

    def flush(self) -> None:
        self._advance()
        self._state.begin_flush()
        while self._state.is_flushing:
            batch = DiskBatch()
            self._state.flush_slice(batch, SLICE_ROWS)
            self._engine.commit(batch)
            self._state.end_slice()

    def count(self) -> int:
        """Build the whole tree from the rows. Return the number of pages read."""
        pages = 0
        while not self.is_complete:
            self._counted.count(SLICE_ROWS)
            pages += 1
        return pages

    def close(self) -> None:
        self._engine.close()


class ReplicaPair:
    """Both replicas, and the messages between them."""

    def __init__(self, sides: dict[NodeId, BenchReplica], settings: ExchangeSettings) -> None:
        self._exchangers = {
            name: ExchangeScheduler(
                name,
                [peer for peer in sides if peer != name],
                side,
                settings,
                Throttle(settings),
                random.Random(name),
                _instant(),
            )
            for name, side in sides.items()
        }
        self._wire: list[tuple[NodeId, NodeId, bytes]] = []
        self._finished: list[ExchangeResult] = []
        self.bytes = self.messages = 0

    @property
    def outcome(self) -> ExchangeResult:
        """The outcome of the latest exchange."""
        return self._finished[-1]

    def exchange(self) -> None:
        """Run one exchange, started by the first replica."""
        self.bytes = self.messages = 0
        before = len(self._finished)
        self._apply_effects(ONE, self._exchangers[ONE].request_exchanges(_instant(), 1))
        while len(self._finished) == before:
            self._run_next()

    def _run_next(self) -> None:
        if self._wire:
            sender, to, frame = self._wire.pop(0)
            for read in FrameReader().feed(frame):
                for _, message in decode_messages(read):
                    assert isinstance(message, Exchange), f"{message} does not belong to an exchange"
                    self._apply_effects(to, self._exchangers[to].on_message(_instant(), sender, message))
            return
        wake_at = self._exchangers[ONE].wake_at
        assert wake_at is not None, "an exchange is in progress"
        time.sleep(max(0.0, wake_at / 1_000 - time.monotonic()))
        self._apply_effects(ONE, self._exchangers[ONE].on_time_passed(_instant()))

    def _apply_effects(self, name: NodeId, out: Exchanged) -> None:
        for outcome in out.finished:
            if outcome.failed:
                raise click.ClickException(f"the exchange failed: {outcome.failed}")
            self._finished.append(outcome)
        for peer, message in out.send:
            frame = encode_frame([(PARTITION_ID, message)])
            self.bytes += len(frame)
            self.messages += 1
            self._wire.append((name, peer, frame))


def _instant() -> Instant:
    return Instant(Millis(time.monotonic_ns() // 1_000_000), Millis(time.time_ns() // 1_000_000))


def timed(call: Callable[[], object]) -> tuple[float, float]:
    """Call the function; return wall clock and CPU time in milliseconds."""
    began, cpu = time.perf_counter(), time.process_time()
    call()
    return (time.perf_counter() - began) * 1_000, (time.process_time() - cpu) * 1_000


def key_of(number: int) -> bytes:
    return b"key:%012d" % number


def records_of(keys: int) -> list[Record]:
    value = b"v" * VALUE_BYTES
    return [(key_of(i), encode(Versions({7: i + 1}, (Sibling(7, i + 1, 0, value),)))) for i in range(keys)]


def change_figure(keys: int) -> ExchangeRow:
    """Measure the cost for a write: three hashes and the update of the tree, with both records in memory."""
    tree, before, after = Tree(), b"b" * (VALUE_BYTES + 30), b"a" * (VALUE_BYTES + 30)
    names = [key_of(i % keys) for i in range(CHANGES)]

    def changes() -> None:
        for name in names:
            hashed = key_hash(name)
            tree.change(hashed, record_digest(hashed, before), record_digest(hashed, after))

    ms, cpu_ms = timed(changes)
    each_us = ms * 1_000 / CHANGES
    note = f"{CHANGES:,} changes of records: {each_us:.2f} µs each, wanted {CHANGE_US_WANTED:g}"
    return ExchangeRow(item="change", note=note, ms=ms, cpu_ms=cpu_ms, ratio=round(each_us / CHANGE_US_WANTED, 3))


def make_different(sides: dict[NodeId, BenchReplica], keys: int, differing: int) -> None:
    """Change a third of the keys here, a third there, and add a third of them here only."""
    numbers = random.Random(1).sample(range(keys), differing - differing // 3)
    middle = len(numbers) // 2
    for side, mine, actor in ((sides[ONE], numbers[:middle], 8), (sides[OTHER], numbers[middle:], 9)):
        for counter, number in enumerate(mine):
            side.write(key_of(number), actor, counter + 1, b"w" * VALUE_BYTES)
    for counter in range(differing // 3):
        sides[ONE].write(key_of(keys + counter), 10, counter + 1, b"n" * VALUE_BYTES)


def measure_all(folder: Path, keys: int, differing: int, settings: ExchangeSettings) -> Iterator[ExchangeRow]:
    """Yield one figure after the other."""
    yield change_figure(keys)
    sides = {name: BenchReplica(folder / name) for name in (ONE, OTHER)}
    try:
        records = records_of(keys)
        for side in sides.values():
            side.fill(records)
        for side in sides.values():
            side.open()
        ms, cpu_ms = timed(sides[ONE].count)
        yield ExchangeRow(item="count", note=f"{keys:,} records, read in pages as after a start", ms=ms, cpu_ms=cpu_ms)
        sides[OTHER].count()
        pair = ReplicaPair(sides, settings)
        yield _exchange_figure(pair, "equal", keys, 0, EQUAL_MS_WANTED, EQUAL_BYTES_WANTED)
        make_different(sides, keys, differing)
        yield _exchange_figure(pair, "differing", keys, differing, DIFFERING_MS_WANTED, None)
        yield _exchange_figure(pair, "equal again", keys + differing // 3, 0, EQUAL_MS_WANTED, EQUAL_BYTES_WANTED)
    finally:
        for side in sides.values():
            side.close()


def _exchange_figure(
    pair: ReplicaPair, item: str, keys: int, differing: int, ms_wanted: float, bytes_wanted: int | None
) -> ExchangeRow:
    ms, cpu_ms = timed(pair.exchange)
    outcome = pair.outcome
    if (outcome.differing, outcome.pulled + outcome.pushed, outcome.false_repairs) != (differing, differing, 0):
        raise click.ClickException(f"{differing} keys differ, but the exchange found {outcome}")
    wanted, ratios = f"{ms_wanted:g} ms", [ms / ms_wanted]
    if bytes_wanted is not None:
        wanted += f" and {bytes_wanted:,} bytes"
        ratios.append(pair.bytes / bytes_wanted)
    note = f"{differing:,} of {keys:,} keys differ, wanted {wanted}"
    return ExchangeRow(
        item=item, note=note, ms=ms, cpu_ms=cpu_ms, bytes=pair.bytes, messages=pair.messages,
        ratio=round(max(ratios), 3),
    )  # fmt: skip


def cells_of(figure: ExchangeRow) -> list[str]:
    counted = ["–" if number is None else f"{number:,}" for number in (figure.bytes, figure.messages)]
    ratio = "–" if figure.ratio is None else f"{figure.ratio:.2f}"
    return [figure.item, f"{figure.ms:,.1f}", f"{figure.cpu_ms:,.1f}", *counted, ratio, figure.note]


@click.command("anti-entropy")
@click.option(
    "--keys", type=click.IntRange(1_000), default=100_000, show_default=True, help="Number of keys of each replica."
)
@click.option(
    "--differing", type=click.IntRange(3, 1_000), default=100, show_default=True, help="Number of keys that differ."
)
@click.option(
    "--folder",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    help="Folder for the replicas' data; default: the system's temporary folder.",
)
@click.option("-o", "--output", type=click.Choice(OUTPUTS), default="table", show_default=True)
def command(keys: int, differing: int, folder: Path | None, output: str) -> None:
    """Measure how long two leaderless replicas take to find out that they are equal, and to repair differences."""
    with tempfile.TemporaryDirectory(prefix="bench-anti-entropy-", dir=folder) as place:
        figures = list(measure_all(Path(place), keys, differing, ExchangeSettings()))
    facts = facts_line(machine_facts(store_folder(folder)))
    if output == "json":
        click.echo(facts, err=True)
        click.echo("[" + ",\n ".join(json.dumps(asdict(figure), ensure_ascii=False) for figure in figures) + "]")
        return
    head = ["item", "ms", "CPU ms", "bytes", "messages", "÷ wanted", "what"]
    print_table(head, [cells_of(figure) for figure in figures])
    click.echo(facts)
