"""Lists with a merge function: elements are added, and taken from the inbox.

A client that writes without a context writes the new element alone. A client that has read the key, or has written it
before, writes the element together with everything that it has seen, and replaces that. So a missing element was either
replaced by a client that had not seen it, or lost by the merge function.

The inbox gets only writes without a context. A client takes what it has read of it, by a delete with that context.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from chaos.models.crdt import Value
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.crdt import MergedValues
from chaos.workloads.workload import LEADERLESS, MULTILEADER, WorkloadConfig
from kvstore.client.api.space import AsyncSpace
from kvstore.client.values.records import Record, Written
from kvstore.clocks.causality import Versions

FUNCTION: Final = "lines@1"
ELEMENTS_MAX: Final = 100
"""Approximate length of a list before a new one replaces it: every write contains the whole list."""


class ObservedValue(NamedTuple):
    """A value that a client has read or written, with the context returned with it."""

    elements: tuple[str, ...]
    context: Record[bytes] | Written


class Lists(MergedValues):
    """Clients add elements to lists that a merge function joins."""

    name = "merge"
    about = "a merge function joins concurrent values: no element is missing"
    modes = (LEADERLESS, MULTILEADER)
    mix = (("read", 2), ("blind", 6), ("after reading", 2), ("after writing", 4), ("deliver", 12), ("take", 1))

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._added = 0
        self._read: dict[tuple[str, str], ObservedValue] = {}
        self._written: dict[tuple[str, str], ObservedValue] = {}

    @property
    def settings(self) -> Mapping[str, Any]:
        return {**super().settings, "conflicts": f"merge:{FUNCTION}"}

    def all_keys(self) -> Iterable[str]:
        count = self.key_count
        lists = range((self._added // (count * ELEMENTS_MAX) + 1) * count)
        return (self._inbox, *(self.key_name("list", number) for number in lists))

    @property
    def _inbox(self) -> str:
        return self.key_name("inbox", 0)

    async def turn(self, me: RecordingClient) -> None:
        kind = self.draw_kind(me)
        key = me.rng.choice(list(self.all_keys())[-self.key_count :])
        match kind:
            case "blind":
                await self._add(me, key, None)
            case "after writing":
                await self._add(me, key, self._written.pop((me.name, key), None))
            case "deliver":
                await self._add(me, self._inbox, None)
            case "take":
                await self._take(me)
            case _:
                answer = await self.read(me, key)
                if kind == "after reading" and answer is not None:
                    await self._add(me, key, self._read.pop((me.name, key), None))

    async def _add(self, me: RecordingClient, key: str, seen: ObservedValue | None) -> None:
        """Write a new element together with those that were seen."""
        self._added += 1
        element = f"{me.name}.{self._added}"
        carried = () if seen is None else seen.elements

        async def put(db: AsyncSpace[bytes]) -> CallResult:
            data = "\n".join((*carried, element)).encode()
            written = await db.write(key, data, context=None if seen is None else seen.context)
            self._written[me.name, key] = ObservedValue((*carried, element), written)
            return CallResult(written.receipt.repeated, written.receipt)

        await self.write(me, "include", key, element, put, carried)

    async def _take(self, me: RecordingClient) -> None:
        """Read the inbox, and delete what it has."""
        answer = await self.read(me, self._inbox)
        seen = self._read.pop((me.name, self._inbox), None)
        if answer is None or seen is None or not seen.elements:
            return

        async def delete(db: AsyncSpace[bytes]) -> CallResult:
            await db.delete(self._inbox, context=seen.context)
            return CallResult()

        await self.write(me, "take", self._inbox, seen.elements, delete)

    async def value(self, me: RecordingClient, db: AsyncSpace[bytes], key: str) -> CallResult:
        record = await db.read(key)
        elements = elements_in(record.value or b"")
        self._read[me.name, key] = ObservedValue(elements, record)
        return CallResult(elements, record.receipt)

    def value_in(self, known: Versions) -> Value | None:
        (value,) = known.values or [b""]  # a replica returns what its merge function makes of all
        return elements_in(value)


def elements_in(value: bytes) -> tuple[str, ...]:
    """Return the elements of a list."""
    return tuple(sorted(filter(None, value.decode().split("\n"))))
