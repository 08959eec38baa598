"""Guarantees of the environment: a disk that loses synced data, unchecked frames, a clock that is read too early."""

from collections.abc import Callable
from random import Random

from google.protobuf.message import DecodeError

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.core.errors import MalformedFrame
from kvstore.core.ids import Instant
from kvstore.faults.units import MILLI, Micros
from kvstore.sim.disk import Disk
from kvstore.sim.scheduler import SimClock
from kvstore.storage.engine import DiskBatch
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.v1 import peer_pb2 as pb
from kvstore.wire import frames


def _report_before_sync(write: Callable[..., None]) -> Callable[..., None]:
    def broken(self: Disk, batch: DiskBatch, ticket: int) -> None:
        self._on_synced(ticket, 0.0)
        write(self, batch, ticket)

    return broken


def _lose_synced_row(lose_power: Callable[..., tuple[int, int]]) -> Callable[..., tuple[int, int]]:
    def broken(self: Disk, torn: bool) -> tuple[int, int]:
        result = lose_power(self, torn)
        batch = DiskBatch()
        for key, _ in self.engine.scan(b"l", b"m", reverse=True):
            batch.delete(key)
            break
        self.engine.commit(batch)
        return result

    return broken


def _tear_batch(crash: Callable[..., int]) -> Callable[..., int]:
    def broken(self: MemoryEngine, rng: Random) -> int:
        for plans in self._unsynced.values():
            for plan, _ in plans:
                for key in list(plan)[rng.randint(0, len(plan)) :]:
                    del plan[key]
        return crash(self, rng)

    return broken


def _skip_checksum(body: bytes, checksum: int) -> pb.Frame:
    try:
        return pb.Frame.FromString(body)
    except DecodeError as error:
        raise MalformedFrame(f"not a frame: {error}") from error


def _read_clock_early(instant: Callable[..., Instant]) -> Callable[..., Instant]:
    def broken(self: SimClock, now: Micros) -> Instant:
        return instant(self, max(0, now - 150 * MILLI) if now // MILLI % 7 == 0 else now)

    return broken


RULES = (
    Rule(
        "fsync-before-word",
        "The disk reports a batch as synced after it is synced.",
        wrap_with(Disk, "write", _report_before_sync),
    ),
    Rule("synced-is-kept", "Synced data survives a power failure.", wrap_with(Disk, "lose_power", _lose_synced_row)),
    Rule(
        "commits-are-whole", "A batch survives as a whole or not at all.", wrap_with(MemoryEngine, "crash", _tear_batch)
    ),
    Rule(
        "frames-are-checked",
        "A frame with a wrong checksum is rejected.",
        replace_with(frames, "_decode", _skip_checksum),
    ),
    Rule(
        "leases-count-suspension",
        "Leases are measured on a clock that continues while the machine is suspended.",
        replace_with(SimClock, "counts_suspension", False),
    ),
    Rule(
        "clock-after-inbox",
        "The time of a step is not earlier than the events it handles.",
        wrap_with(SimClock, "instant", _read_clock_early),
    ),
)
