"""Transactions that depend on values with a ttl, in mode leader and in a leaderless keyspace.

Each seat is held once, for a short time. A transaction sells it only while the hold exists. So a transaction that finds
neither a hold nor a sale comes after the expiry, and the seat must never be sold.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, Final

from chaos.checkers.verdict import Checked, verdict_of
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.leaderless_transactions import LeaderlessTransactions
from chaos.workloads.transactions import Transactions
from chaos.workloads.workload import WorkloadConfig, check_readable, final_reads, read_back
from kvstore.client.aio.transaction import AsyncTransaction

TTLS_S: Final = (0.15, 0.4, 1.0)
RECENT_SEATS: Final = 2
"""Transactions choose among the latest seats, whose holds are about to expire."""
HOLD_SHARE: Final = 0.15
PAYMENT_S_MAX: Final = 0.4


class Seats(Transactions):
    """The output of a transaction is whether it has found the hold, and whether it has found a sale."""

    name = "seats"
    about = "holds expire while transactions sell their seats: no seat is both sold and free"
    pause_s = 0.05

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._last_seat = 0
        self._held: list[int] = []
        """The seats whose holds were acknowledged."""

    def keyspace_of_sale(self, seat: int) -> str:
        return self.keyspace

    async def turn(self, me: RecordingClient) -> None:
        if not self._held or me.rng.random() < HOLD_SHARE:
            await self._hold(me)
            return
        seat = me.rng.choice(self._held[-RECENT_SEATS:])
        kind = me.rng.choice(("sell", "free", "look"))

        async def work(tx: AsyncTransaction[bytes]) -> Hashable:
            sales = tx.keyspace(self.keyspace_of_sale(seat))
            reads = [(tx, "hold"), (sales, "sold")]
            me.rng.shuffle(reads)
            found = {what: await space.get(f"{what}:{seat}") is not None for space, what in reads}

            if kind == "sell" and found == {"hold": True, "sold": False}:
                await asyncio.sleep(me.rng.uniform(0, PAYMENT_S_MAX))
                await sales.put(f"sold:{seat}", b"yes")
            elif kind == "free" and not any(found.values()):
                await tx.put(f"free:{seat}", b"yes", ttl=TTLS_S[0])
            return found["hold"], found["sold"]

        await me.call(kind, seat, None, self.in_transaction(me, work))

    async def _hold(self, me: RecordingClient) -> None:
        self._last_seat += 1
        seat = self._last_seat

        async def hold() -> CallResult:
            await me.db.put(f"hold:{seat}", b"held", if_absent=True, ttl=me.rng.choice(TTLS_S))
            self._held.append(seat)
            return CallResult(None)

        await me.call("hold", seat, None, hold())

    async def finish(self, me: RecordingClient) -> None:
        async def is_sold(seat: int) -> CallResult:
            sales = me.client.keyspace(self.keyspace_of_sale(seat))
            return CallResult(await sales.run_transaction(lambda tx: tx.get(f"sold:{seat}")) is not None)

        seats = map(str, self._held)
        await read_back(me, seats, lambda reader, seat: reader.call("read", int(seat), None, is_sold(int(seat))))

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        if gaps := list(check_readable(history)):
            return gaps
        sold = {seat for seat, read in final_reads(history).items() if read.output}

        # The output of a transaction whose outcome was looked up is unknown.
        committed: list[Any] = [
            each for each in history if each.outcome is Outcome.OK and isinstance(each.output, tuple)
        ]
        free = [each for each in committed if each.output == (False, False)]
        sold_and_free = [f"{each} found no hold and no sale, but the seat is sold" for each in free if each.key in sold]

        first_missing: dict[Hashable, Any] = {}
        for each in sorted(committed, key=lambda each: each.returned_at):
            if not each.output[0]:
                first_missing.setdefault(each.key, each)
        revived = [
            f"{each} found the hold, which {first_missing[each.key]} had found expired"
            for each in committed
            if each.output[0] and each.key in first_missing and first_missing[each.key].returned_at < each.invoked_at
        ]

        free_seats = Checked(len({each.key for each in free}), "free seat")
        expired_holds = Checked(len(first_missing), "expired hold")
        return [
            CheckResult(
                check="no seat is both sold and free", verdict=verdict_of(tuple(sold_and_free), checked=free_seats)
            ),
            CheckResult(
                check="an expired hold stays expired", verdict=verdict_of(tuple(revived), checked=expired_holds)
            ),
        ]


class LeaderlessSeats(LeaderlessTransactions, Seats):
    """Every second sale is stored under the leader."""

    pause_s = 0.05

    def keyspace_of_sale(self, seat: int) -> str:
        return self.keyspace if seat % 2 else self.leader_keyspace
