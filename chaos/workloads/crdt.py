"""Counters and sets (CRDTs): every read must equal the result of the updates.

    counter   all clients add; the sum must be that of all acknowledged adds and of some without a response
    set       all clients add elements of their own; no acknowledged element may be missing
    carts     elements are removed, too; an element that is added during its removal stays

`chaos.models.crdt` defines the meaning of the operations, `chaos.checkers.crdt` checks them. In mode leader a read must
include all updates acknowledged before it; in the other modes that holds for overlapping quorums, and at the end.
"""

from abc import abstractmethod
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final

from chaos.checkers import crdt
from chaos.history import Operation
from chaos.models.crdt import KeyHistory, Value, key_histories
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import (
    LEADER,
    LEADERLESS,
    MULTILEADER,
    Workload,
    WriteQuorum,
    check_readable,
    final_reads,
    read_back,
)
from kvstore.client.api.space import AsyncSpace
from kvstore.clocks.causality import Versions
from kvstore.core.errors import NotFound
from kvstore.crdt.state import merge_states, value_of
from kvstore.replication.crdt.causal_records import content_at

KEYS: Final = 4
ELEMENTS_MAX: Final = 200
"""Approximate size of a set before a new one replaces it: every read returns the whole set."""


class MergedValues(Workload):
    """Common part of the workloads on keys whose concurrent writes merge, so that a reader gets one value."""

    @property
    def settings(self) -> Mapping[str, Any]:
        return super().settings if self.config.mode == LEADER else {**super().settings, "conflicts": "crdt"}

    @property
    def key_count(self) -> int:
        return self.config.profile.keys or KEYS

    @abstractmethod
    def all_keys(self) -> Iterable[str]:
        """Return all keys that were used."""

    @abstractmethod
    async def value(self, me: RecordingClient, db: AsyncSpace[bytes], key: str) -> CallResult:
        """Return the value of a key."""

    @abstractmethod
    def value_in(self, known: Versions) -> Value | None:
        """Return the value that a reader computes from what a replica has stored."""

    async def read(self, me: RecordingClient, key: str) -> CallResult | None:
        quorum = self.draw_read_quorum(me)
        db = me.db.with_options(read=quorum) if quorum else me.db
        return await me.call("read", key, quorum or self.config.read_quorum, self.value(me, db, key))

    async def write(
        self,
        me: RecordingClient,
        kind: str,
        key: str,
        what: Hashable,
        send: Callable[[AsyncSpace[bytes]], Any],
        carries: tuple[str, ...] = (),
    ) -> CallResult | None:
        """Write through `send`, which receives the keyspace with the options of this write."""
        quorum: WriteQuorum = self.draw_write_quorum(me)
        db = me.db.with_options(**quorum.options) if quorum.options else me.db
        parameters = (what, quorum.replicas, quorum.is_sloppy, *([carries] if carries else []))
        return await me.call(kind, key, parameters, send(db))

    async def finish(self, me: RecordingClient) -> None:
        await read_back(me, self.all_keys(), self.read)

    def looked_up_output(self, operation: Operation, written: bool) -> Hashable:
        """Return the output of an update that was looked up afterwards: for an include, whether it may exist twice.
        Mode leader applies each update once.
        """
        return self.config.mode != LEADER if operation.kind == "include" else None

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        histories = key_histories(history)
        verdict = crdt.check_reads(histories, self.config.copies)
        yield CheckResult(check="reads match the updates", verdict=verdict)
        final: dict[str, Any] = {str(key): read.output for key, read in final_reads(history).items()}
        yield self.check_final([each for each in histories if str(each.key) in final], final)

    def check_final(self, histories: Iterable[KeyHistory], final: Mapping[str, Value | None]) -> CheckResult:
        """Check the final value of each key."""
        return CheckResult(check="nothing acknowledged is lost", verdict=crdt.check_final(histories, final))


def value_in(known: Versions) -> Value | None:
    """Return the value of a CRDT from the versions that a replica has stored."""
    state = merge_states(known)
    content, _ = content_at(state, 0)
    value = value_of(state._replace(fields=content))
    return tuple(sorted(value)) if isinstance(value, frozenset) else value


class Counters(MergedValues):
    """All clients add to a few counters."""

    name = "counter"
    about = "adds to counters: each counts exactly once"

    @classmethod
    def tolerates_repeats(cls, mode: str) -> bool:
        """Only with a leader. Otherwise the client takes a refused add to another replica, and the first replica would
        count a late copy of it, too.
        """
        return mode == LEADER

    def all_keys(self) -> Iterable[str]:
        return (self.key_name("count", number) for number in range(self.key_count))

    async def turn(self, me: RecordingClient) -> None:
        key = me.rng.choice(list(self.all_keys()))
        if me.is_read_only or me.rng.random() < 0.3:
            await self.read(me, key)
            return
        amount = me.rng.choice((1, 2, 5, -3))

        async def add(db: AsyncSpace[bytes]) -> CallResult:
            await db.counter(key).add(amount)
            return CallResult()

        await self.write(me, "count", key, amount, add)

    async def value(self, me: RecordingClient, db: AsyncSpace[bytes], key: str) -> CallResult:
        return CallResult(await db.counter(key).value())

    def value_in(self, known: Versions) -> Value | None:
        return value_in(known)


class Sets(MergedValues):
    """Clients add elements to sets."""

    name = "set"
    about = "adds to sets: no acknowledged element is missing"
    remove_share = 0.0
    """Share of the turns that remove an element."""

    def __init__(self, *config: Any) -> None:
        super().__init__(*config)
        self._added = 0
        self._seen: dict[tuple[str, str], tuple[str, ...]] = {}

    def all_keys(self) -> Iterable[str]:
        count = self.key_count
        return (self.key_name("set", number) for number in range((self._added // (count * ELEMENTS_MAX) + 1) * count))

    async def turn(self, me: RecordingClient) -> None:
        key = me.rng.choice(list(self.all_keys())[-self.key_count :])
        draw = me.rng.random()
        seen = self._seen.pop((me.name, key), ())
        if me.is_read_only or draw < 0.3:
            await self.read(me, key)
        elif draw < 0.3 + self.remove_share and seen:
            is_whole = me.rng.random() < 0.1 and self.config.mode == LEADERLESS and not self.config.uses_defaults
            removed = seen if is_whole else (me.rng.choice(seen),)

            async def remove(db: AsyncSpace[bytes]) -> CallResult:
                """Remove elements. Raises NotFound if the replica does not have them yet: then nothing was removed."""
                if is_whole:  # a removal affects only the elements that its own read finds
                    db = db.with_options(read=self.config.replicas)
                if not await db.set(key).remove(*removed):
                    raise NotFound(f"{removed} are not in {key}")
                return CallResult()

            await self.write(me, "exclude", key, removed, remove)
        else:
            self._added += 1
            element = f"{me.name}.{self._added}"

            async def add(db: AsyncSpace[bytes]) -> CallResult:
                began = me.calls.now()
                receipt = (await db.set(key).add_in_full(element)).receipt
                return CallResult(me.may_exist_twice(key, began, receipt), receipt)

            await self.write(me, "include", key, element, add)

    async def value(self, me: RecordingClient, db: AsyncSpace[bytes], key: str) -> CallResult:
        elements = tuple(sorted(map(str, await db.set(key).value())))
        self._seen[me.name, key] = elements
        return CallResult(elements)

    def value_in(self, known: Versions) -> Value | None:
        return value_in(known)


class Carts(Sets):
    """Clients add elements to sets and remove them."""

    name = "carts"
    about = "adds and removes on all sides of a partition: sets merge"
    modes = (LEADERLESS, MULTILEADER)
    remove_share = 0.2
