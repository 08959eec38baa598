"""Pairs of keys that only atomic batches write: both keys always show the same batches.

A later batch would hide that two earlier ones have mixed. So each pair is written in one round only, by all clients at
the same instant, and is read again at the end.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import count
from typing import Any, Final

from chaos.checkers.verdict import successful, verdict_of
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import LEADER, LEADERLESS, Workload, WorkloadConfig, check_readable, read_back
from kvstore.client.values.records import Record
from kvstore.partitioning.hashing import partition_of

CHECK: Final = "atomic batches are whole"
ROUND_S: Final = 0.1
PARTITIONS_MAX: Final = 256
"""The keys of a pair stay together in splits up to this number of partitions."""

Values = tuple[str, ...]
"""The values of a key, sorted. In a batch, a key with none is deleted."""


class AtomicPairs(Workload):
    """Clients race to write both keys of a pair."""

    name = "atomic"
    about = "concurrent atomic batches on pairs of keys: they never mix"

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._pairs: dict[str, tuple[str, str]] = {}
        self._batches = count(1)
        self._keeps_one_value = config.mode == LEADER or config.keyspace is None or config.keyspace.conflicts == "lww"

    @property
    def settings(self) -> Mapping[str, Any]:
        return super().settings if self.config.mode == LEADER else {**super().settings, "conflicts": "lww"}

    async def turn(self, me: RecordingClient) -> None:
        now = me.calls.now()
        number = int(now / ROUND_S) + 1
        pair = f"pair{number}"
        if pair not in self._pairs:
            self._pairs[pair] = _keys_of(pair, max(PARTITIONS_MAX, self.partitions))
        await asyncio.sleep(number * ROUND_S - now)
        values: list[Values] = [(f"batch{next(self._batches)}",)] * 2
        if self._keeps_one_value and number % 3 == 0:
            values[me.rng.randrange(2)] = ()
        await me.call("write", pair, tuple(values), self._write(me, pair, values))
        if self.config.mode == LEADERLESS:  # this may repair half of a batch, so only the final reads must be whole
            await me.try_unrecorded("half a pair", me.db.read(me.rng.choice(self._pairs[pair])))
        else:
            await self._read(me, pair)

    async def _write(self, me: RecordingClient, pair: str, values: Sequence[Values]) -> CallResult:
        writes = list(zip(self._pairs[pair], values, strict=True))
        me.rng.shuffle(writes)
        async with me.db.batch(atomic=True) as batch:
            for key, value in writes:
                if value:
                    batch.put(key, value[0].encode())
                else:
                    batch.delete(key)
        return CallResult()

    async def _read(self, me: RecordingClient, pair: str) -> CallResult | None:
        async def read() -> CallResult:
            keys = self._pairs[pair]
            records = await me.db.read_many(keys, read="all" if self.config.mode == LEADERLESS else None)
            return CallResult(tuple(_values_in(records[key]) for key in keys))

        return await me.call("read", pair, None, read())

    async def finish(self, me: RecordingClient) -> None:
        await read_back(me, self._pairs, self._read)

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        verdict = verdict_of(tuple(torn_reads(history)), checked=successful(history, "read"))
        yield CheckResult(check=CHECK, verdict=verdict)
        yield from check_readable(history)


def torn_reads(history: Sequence[Operation]) -> Iterator[str]:
    """Describe the reads that show neither one whole batch, nor the same concurrent batches at both keys."""
    batches: set[Hashable] = {each.input for each in history if each.kind == "write"}
    for read in history:
        if read.kind == "read" and read.outcome is Outcome.OK:
            assert isinstance(read.output, tuple), "a read returns the values of both keys"
            first, second = read.output
            if first != second and read.output not in batches:
                yield f"{read} shows a part of a batch"


def _keys_of(pair: str, partitions: int) -> tuple[str, str]:
    """Return two keys of one partition."""
    by_partition: dict[int, str] = {}
    while True:
        key = f"{pair}.{len(by_partition)}"
        other = by_partition.setdefault(partition_of(key.encode(), partitions, hash_tags=False), key)
        if other != key:
            return other, key


def _values_in(record: Record[bytes]) -> Values:
    """Return the siblings of a key, or the lines that a merge function has made of them."""
    return tuple(sorted({line for each in record.siblings for line in each.value.decode().split()}))
