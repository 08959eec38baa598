"""Transactions in mode leader: appends to lists, and transfers between accounts.

append   transactions of reads and appends, over several keys: strictly serializable
bank     transfers between accounts: every read of all accounts must show the same total
"""

from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import count
from typing import Any, ClassVar, Final

from chaos.checkers import bank
from chaos.checkers.isolation.check import check_lists
from chaos.checkers.isolation.levels import LEVELS
from chaos.checkers.isolation.transactions import APPEND, READ, Part
from chaos.history import Operation
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient, Request
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig, check_readable, read_back
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.values.records import Record
from kvstore.core.errors import KvError, TransactionConflict

PREFIX: Final = "l"
"""Common prefix of the keys of all lists."""
LISTS: Final = 6
APPENDS_MAX: Final = 60
"""Approximate length of a list before a new one replaces it: every read returns the whole list."""
PARTS_MAX: Final = 4
ACCOUNTS: Final = 8
BALANCE: Final = 100
ALL_ACCOUNTS: Final = "everything"


class Transactions(Workload):
    """Common part of the workloads with transactions. A transaction is not repeated after a real conflict."""

    modes = (LEADER,)
    strategies: ClassVar[tuple[str, ...]] = ("optimistic", "optimistic", "pessimistic")

    async def in_transaction(
        self, me: RecordingClient, work: Callable[[AsyncTransaction[bytes]], Awaitable[Hashable]]
    ) -> CallResult:
        """Run `work` in a transaction and commit it."""
        strategy = me.rng.choice(self.strategies)
        level = self.config.isolation
        is_repeated = strategy == "pessimistic" and me.rng.random() < 0.5

        async def attempt(tx: AsyncTransaction[bytes], tries: Iterator[int]) -> Hashable:
            is_last = next(tries) == is_repeated
            output = await work(tx)
            if not is_last:
                raise TransactionConflict("only a second attempt locks the ranges that it scans")
            return output

        return CallResult(
            await me.db.run_transaction(attempt, count(), retries=int(is_repeated), strategy=strategy, level=level)
        )


class Appends(Transactions):
    """Appends to lists. Elements are unique, so that each read shows the order of all appends before it.

    Some transactions scan all lists, which includes new ones. Some appends are made without a transaction, by
    compare-and-set: alone, or to several lists in one call after a read or scan of all. Each of these reads and appends
    is a transaction of its own in the history.
    """

    name = "append"
    about = "transactions of reads and appends to lists: strictly serializable"
    scan_share = 0.1
    single_key_share = 0.1
    many_keys_share = 0.15

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._appended = 0

    @property
    def lists(self) -> list[str]:
        """The lists in use."""
        count = self.config.profile.keys or LISTS
        first = self._appended // (count * APPENDS_MAX) * count
        return [f"{PREFIX}{number}" for number in range(first, first + count)]

    def keyspace_of(self, key: Hashable) -> str:
        return self.keyspace

    async def turn(self, me: RecordingClient) -> None:
        draw = me.rng.random()
        appends = me.rng.choice((0.0, 0.5, 0.7))
        if draw < self.single_key_share:
            part = self._part(me, 1.0)
            await me.call("txn", None, (part,), self._append_alone(me, part))
            return
        if draw > 1 - self.many_keys_share:
            await self._read_and_append_many(me)
            return
        parts = tuple(self._part(me, appends) for _ in range(me.rng.randint(1, PARTS_MAX)))
        scans = draw < self.single_key_share + self.scan_share
        await me.call("txn", None, parts, self._run(me, parts, self.lists if scans else ()))

    def _part(self, me: RecordingClient, appends: float) -> Part:
        """Draw an append with this probability, else a read."""
        key = me.rng.choice(self.lists)
        if me.rng.random() >= appends:
            return READ, key, None
        self._appended += 1
        return APPEND, key, self._appended

    def _run(self, me: RecordingClient, parts: tuple[Part, ...], scanned: Iterable[str] = ()) -> Awaitable[CallResult]:
        """Run the parts in a transaction, after a scan that reads the lists `scanned`."""

        async def work(tx: AsyncTransaction[bytes]) -> Hashable:
            done: list[Part] = []
            if scanned:
                rows = {key.decode(): value async for key, value in tx.scan(PREFIX)}
                done += [(READ, key, _elements(rows.get(key))) for key in scanned]
            for kind, key, element in parts:
                space = tx if self.keyspace_of(key) == self.keyspace else tx.keyspace(self.keyspace_of(key))
                elements = _elements(await space.get(str(key)))
                if kind == APPEND:
                    await space.put(str(key), _encoded((*elements, element)))
                done.append((kind, key, elements if kind == READ else element))
            return tuple(done)

        return self.in_transaction(me, work)

    async def _append_alone(self, me: RecordingClient, part: Part) -> CallResult:
        """Append without a transaction. Raises PreconditionFailed if the list has changed meanwhile."""
        _, key, element = part
        space = me.client.keyspace(self.keyspace_of(key))
        record = await space.read(str(key))
        value = _encoded((*_elements(record.value), element))
        condition = record if record.exists else None
        written = await space.write(str(key), value, if_version=condition, if_absent=condition is None)
        return CallResult((part,), written.receipt)

    async def _read_and_append_many(self, me: RecordingClient) -> None:
        """Use calls that span partitions, beside the locks of running and prepared transactions."""
        keys = self.lists
        records = dict[str, Record[bytes]]()

        async def read() -> Sequence[CallResult]:
            if me.rng.random() < 0.3:
                values: Mapping[str, bytes | None] = {key.decode(): value async for key, value in me.db.scan(PREFIX)}
            else:
                records.update(await me.db.read_many(keys))
                values = {key: record.value for key, record in records.items()}
            return [CallResult(((READ, key, _elements(values.get(key))),)) for key in keys]

        await me.call_many([Request("txn", None, ((READ, key, None),)) for key in keys], read(), unordered=True)
        parts = {part[1]: part for part in (self._part(me, 1.0) for _ in range(PARTS_MAX)) if part[1] in records}
        if parts:
            requests = [Request("txn", None, (part,)) for part in parts.values()]
            await me.call_many(requests, self._append_many(me, list(parts.values()), records), unordered=True)

    async def _append_many(
        self, me: RecordingClient, parts: Sequence[Part], records: Mapping[str, Record[bytes]]
    ) -> Sequence[CallResult | KvError]:
        """Append in a batch that is not atomic, to each list if it is unchanged."""
        batch = me.db.batch()
        for _, key, element in parts:
            record = records[str(key)]
            value = _encoded((*_elements(record.value), element))
            condition = record if record.exists else None
            batch.put(str(key), value, if_version=condition, if_absent=condition is None)
        try:
            await batch.send()
        except KvError as error:
            return [
                CallResult((part,)) if part[1] in batch.versions else batch.failed.get(str(part[1]), error)
                for part in parts
            ]
        return [CallResult((part,)) for part in parts]

    async def finish(self, me: RecordingClient) -> None:
        count = self.config.profile.keys or LISTS
        lists = (f"{PREFIX}{number}" for number in range((self._appended // (count * APPENDS_MAX) + 1) * count))

        async def read(reader: RecordingClient, key: str) -> CallResult | None:
            parameters = ((READ, key, None),)
            return await reader.call("txn", key, parameters, self._run(reader, parameters))

        await read_back(me, lists, read)

    def looked_up_output(self, operation: Operation, written: bool) -> Hashable:
        """Return the writes of a transaction that was looked up afterwards. What it read is unknown."""
        parts = operation.input if written and isinstance(operation.input, tuple) else ()
        return tuple(part for part in parts if isinstance(part, tuple) and part[0] != READ)

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        level = LEVELS["strict-serializable" if self.config.isolation == "serializable" else "snapshot-isolation"]
        yield CheckResult(
            check="strictly serializable" if self.config.isolation == "serializable" else level.name,
            verdict=check_lists(history, level, complete=True),
        )


def _elements(value: bytes | None) -> tuple[int, ...]:
    return tuple(map(int, value.split())) if value else ()


def _encoded(elements: Iterable[object]) -> bytes:
    return " ".join(map(str, elements)).encode()


class Bank(Transactions):
    """Transfers between accounts in several partitions."""

    name = "bank"
    about = "transfers between accounts in transactions: the total never changes"

    @property
    def accounts(self) -> list[str]:
        return [f"acct:{number}" for number in range(ACCOUNTS)]

    async def begin(self, me: RecordingClient) -> None:
        async with me.client.keyspace(self.keyspace).transaction() as tx:
            for account in self.accounts:
                await tx.put(account, b"%d" % BALANCE)

    async def turn(self, me: RecordingClient) -> None:
        if me.rng.random() < 0.3:
            await self._read(me)
            return
        source, target = me.rng.sample(self.accounts, 2)
        amount = me.rng.randint(1, 20)

        async def transfer(tx: AsyncTransaction[bytes]) -> bool:
            left = int(await tx.get(source, b"0")) - amount
            if left < 0:
                return False
            await tx.put(source, b"%d" % left)
            await tx.put(target, b"%d" % (int(await tx.get(target, b"0")) + amount))
            return True

        await me.call("transfer", None, (source, target, amount), self.in_transaction(me, transfer))

    async def _read(self, me: RecordingClient) -> CallResult | None:
        async def read(tx: AsyncTransaction[bytes]) -> Hashable:
            if me.rng.random() < 0.5:
                return tuple([(key.decode(), int(value)) async for key, value in tx.scan("acct:")])
            return tuple([(account, int(await tx.get(account, b"0"))) for account in self.accounts])

        return await me.call("read", ALL_ACCOUNTS, None, self.in_transaction(me, read))

    async def finish(self, me: RecordingClient) -> None:
        await read_back(me, [ALL_ACCOUNTS], lambda reader, _: self._read(reader))

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        verdict = bank.check(map(_as_balances, history), ACCOUNTS * BALANCE)
        yield CheckResult(check="constant total, no negative balance", verdict=verdict)


def _as_balances(operation: Operation) -> Operation:
    """Return the operation with the balances as a set of pairs, which the checker expects."""
    output: Any = operation.output
    return replace(operation, output=frozenset(output)) if isinstance(output, tuple) else operation
