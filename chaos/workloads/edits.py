"""Edits of a few hot keys: each takes effect exactly once, returns its own result, and keeps the expiry.

    increment  output the sum; some run in a transaction
    swap       input a unique value, output the previous one
    add        input a unique member of a set, output the number of new members
    read       output the value and its expiry; the first reads come before the faults

An edit whose outcome was looked up after the run has no output, or `REFUSED`: a transaction had a conflict.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Sequence
from itertools import count, pairwise
from typing import Final

from chaos.checkers.verdict import successful, verdict_of
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig, check_readable, final_reads, read_back
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.data_model import typed_values

COUNTERS: Final = ("n0", "n1")
TOKEN = "token"
MEMBERS = "members"
TTL: Final = "30d"
REFUSED: Final = "refused"


class Edits(Workload):
    """All clients edit the same keys."""

    name = "edit"
    about = "increments, swaps and additions apply exactly once and keep the expiry"
    modes = (LEADER,)
    mix = (("increment", 10), ("swap", 4), ("add", 2), ("transaction", 1))

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._numbers = count(1)

    async def begin(self, me: RecordingClient) -> None:
        await me.db.put_many(dict.fromkeys(COUNTERS, b"0"), ttl=TTL)
        await me.db.put(TOKEN, b"0")
        await me.db.members(MEMBERS).add(b"0")
        await me.db.expire(MEMBERS, TTL)
        for key in (*COUNTERS, MEMBERS):
            await _read(me, key)

    async def turn(self, me: RecordingClient) -> None:
        kind = self.draw_kind(me)
        key = me.rng.choice(COUNTERS)
        unique = b"%d" % next(self._numbers)
        if kind == "swap":
            await me.call(kind, TOKEN, unique, _result(me.db.swap(TOKEN, unique)))
        elif kind == "add":
            await me.call(kind, MEMBERS, unique, _result(me.db.members(MEMBERS).add(unique)))
        elif kind == "increment":
            await me.call(kind, key, 1, _result(me.db.increment(key)))
        else:
            await me.call(
                "increment", key, 1, _result(me.db.run_transaction(_increment_with_other, key, retries=2, timeout=2))
            )

    async def finish(self, me: RecordingClient) -> None:
        await read_back(me, (*COUNTERS, MEMBERS), _read)

    def looked_up_output(self, operation: Operation, written: bool) -> Hashable:
        return None if written else REFUSED

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        history = [each for each in history if each.output != REFUSED]
        yield from check_readable(history)
        final = final_reads(history)

        def result(check: str, findings: Iterable[str], kind: str) -> CheckResult:
            return CheckResult(check=check, verdict=verdict_of(tuple(findings), checked=successful(history, kind)))

        sums = [each for key in COUNTERS if key in final for each in _wrong_sums(history, final[key])]
        yield result("each increment counts once", sums, "increment")
        yield result("each swap returns its predecessor", _wrong_swaps(history), "swap")
        if MEMBERS in final:
            yield result("members are added once", _wrong_members(history, final[MEMBERS]), "add")

        expiries = {(each.key, _state_of(each)[1]) for each in _answered(history, "read")}
        changed = (f"{key} had {n} times of expiry" for key, n in Counter(key for key, _ in expiries).items() if n > 1)
        yield result("edits keep the expiry", changed, "read")


async def _increment_with_other(tx: AsyncTransaction[bytes], key: str) -> int:
    """Write another key first. If another group has it, the counter is locked until the decision."""
    await tx.put(f"beside {key}", b"")
    return await tx.increment(key)


async def _result(response: Awaitable[Hashable]) -> CallResult:
    return CallResult(await response)


async def _read(me: RecordingClient, key: str) -> CallResult | None:
    async def read() -> CallResult:
        row = await me.db.read_stored(key)
        return CallResult((b"", 0) if row is None else (row.value, row.expires))

    return await me.call("read", key, None, read())


def _state_of(read: Operation) -> tuple[bytes, int]:
    assert isinstance(read.output, tuple), "it was answered"
    return read.output


def _answered(history: Iterable[Operation], kind: str) -> list[Operation]:
    return [each for each in history if each.kind == kind and each.outcome is Outcome.OK and each.output is not None]


def _wrong_sums(history: Sequence[Operation], final: Operation) -> Iterator[str]:
    own = [each for each in history if each.key == final.key and each.kind == "increment"]
    outcomes = Counter(each.outcome for each in own)
    total = int(_state_of(final)[0] or 0)
    if not 0 <= total - outcomes[Outcome.OK] <= outcomes[Outcome.UNKNOWN]:
        yield f"{final.key} is {total} after {outcomes[Outcome.OK]} increments and {outcomes[Outcome.UNKNOWN]} unknown"
    for first, second in pairwise(sorted(_answered(own, "increment"), key=lambda each: int(str(each.output)))):
        assert second.returned_at is not None, "it was answered"
        if first.output == second.output or second.returned_at < first.invoked_at:
            yield f"{first}, but {second}"


def _wrong_swaps(history: Sequence[Operation]) -> Iterator[str]:
    left = {b"0", *(each.input for each in history if each.kind == "swap" and each.outcome is not Outcome.FAILED)}
    for each in _answered(history, "swap"):
        if each.output not in left or each.output == each.input:
            yield f"{each}: that value is its own, was never written, or was returned before"
        left.discard(each.output)


def _wrong_members(history: Sequence[Operation], final: Operation) -> tuple[str, ...]:
    members = set(typed_values.members_of(_state_of(final)[0] or None))
    known = [each for each in history if each.kind == "add" and each.outcome is not Outcome.UNKNOWN]
    wrong = (each for each in known if (each.input in members) != (each.outcome is Outcome.OK))
    counts = (each for each in _answered(known, "add") if each.output != 1)
    return (*(f"{each}: the final set differs" for each in wrong), *(f"{each}: it was new" for each in counts))
