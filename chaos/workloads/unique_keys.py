"""Keys that are written once, by one client, and read at the end.

    hints     a sloppy quorum takes writes for unreachable replicas: what fallback nodes kept must not be lost
    deletes   deleted values stay deleted, whichever replica missed the delete

Operations are those of `chaos.models.register`. The output of a put says whether it was tried again. A leaderless or
multi-leader put may then exist twice, and a client that deletes one of the two need not have seen the other.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final

from chaos.checkers import durability
from chaos.checkers.excuses import Excused, returned_write
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import (
    LEADER,
    LEADERLESS,
    Workload,
    WorkloadConfig,
    check_readable,
    final_reads,
    read_back,
)
from kvstore.client.values.records import Written

REREAD_SHARE: Final = 0.3
"""Share of the turns that read a deleted key."""


class UniqueKeys(Workload):
    """Puts a new key in each turn."""

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._keys: list[str] = []

    async def put(self, me: RecordingClient) -> tuple[str, Written] | None:
        """Put a key that was not used before. Return None if the put failed."""
        key = f"{me.name}:{len(self._keys)}"
        self._keys.append(key)
        found: list[Written] = []

        async def write() -> CallResult:
            began = me.calls.now()
            found.append(await me.db.write(key, key.encode()))
            return CallResult(me.may_exist_twice(key, began, found[0].receipt), found[0].receipt)

        return None if await me.call("put", key, key, write()) is None else (key, found[0])

    async def get(self, me: RecordingClient, key: str) -> CallResult | None:
        """Read a key. If it has siblings, any of them will do: all have the same value."""

        async def read() -> CallResult:
            record = await me.db.read(key)
            return CallResult(record.siblings[0].value.decode() if record.siblings else None, record.receipt)

        return await me.call("get", key, None, read())

    async def finish(self, me: RecordingClient) -> None:
        await read_back(me, self._keys, self.get)

    def looked_up_output(self, operation: Operation, written: bool) -> Hashable:
        return self.config.mode != LEADER if operation.kind == "put" else None

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        final = {key: read.output for key, read in final_reads(history).items()}
        read = [each for each in history if each.key in final]
        yield CheckResult(check="nothing acknowledged is lost", verdict=durability.check(read, final))


class SloppyPuts(UniqueKeys):
    """Puts with sloppy quorums."""

    name = "hints"
    about = "sloppy quorums take writes for unreachable replicas: none is lost"
    modes = (LEADERLESS,)

    @property
    def settings(self) -> Mapping[str, Any]:
        return {**super().settings, "sloppy": self.config.replicas > 1}

    async def turn(self, me: RecordingClient) -> None:
        await self.put(me)


class Deletes(UniqueKeys):
    """Puts and deletes keys, and sometimes reads a deleted one."""

    name = "deletes"
    about = "deleted values never reappear"

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._deleted: list[str] = []

    async def turn(self, me: RecordingClient) -> None:
        if self._deleted and me.rng.random() < REREAD_SHARE:
            await self.get(me, me.rng.choice(self._deleted))
            return
        done = await self.put(me)
        if done is None or me.rng.random() < 0.3:
            return
        key, written = done

        async def delete() -> CallResult:
            """Delete the key. In leaderless and multi-leader mode, the version that was put is deleted, whether or
            not the replica has it.
            """
            context = None if self.config.mode == LEADER else written.version
            return CallResult(None, (await me.db.erase(key, context=context)).receipt)

        if await me.call("delete", key, None, delete()) is not None:
            self._deleted.append(key)

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        is_fresh = self.config.read_quorum + self.config.write_quorum > self.config.copies
        verdict = check_deleted(history, is_fresh, self.config.mode == LEADER)
        yield CheckResult(check="nothing deleted returns", verdict=verdict)
        yield CheckResult(check="nothing acknowledged is lost", verdict=check_kept(history))


def check_deleted(history: Sequence[Operation], is_fresh: bool, is_led: bool) -> Verdict:
    """Check that no read found a value deleted before. If reads may be stale (`is_fresh` is false), only the final
    reads count.
    """
    findings: list[str] = []
    excused: list[Excused] = []
    twice = {each.key: each for each in history if each.kind == "put" and each.output is not False and not is_led}
    deleted = {each.key: each for each in history if each.kind == "delete" and each.outcome is Outcome.OK}
    last = final_reads(history).values()
    compared = 0
    for read in (each for each in history if each.kind == "get" and each.outcome is Outcome.OK) if is_fresh else last:
        delete = deleted.get(read.key)
        if delete is None:
            continue
        assert delete.returned_at is not None, "the delete was acknowledged"
        if delete.returned_at >= read.invoked_at:
            continue

        compared += 1
        if read.output is None:
            continue
        if read.key in twice:
            excused.append(returned_write(twice[read.key]))
        else:
            findings.append(f"deleted value returned: {read}, after {delete}")
    return verdict_of(tuple(findings), excused, checked=Checked(compared, "read"))


def check_kept(history: Sequence[Operation]) -> Verdict:
    """Check that the final reads find each acknowledged put that no client tried to delete."""
    touched = {each.key for each in history if each.kind == "delete" and each.outcome is not Outcome.FAILED}
    final = {key: read.output for key, read in final_reads(history).items() if key not in touched}
    puts = [each for each in history if each.kind == "put" and each.outcome is Outcome.OK and each.key in final]
    lost = tuple(f"lost: {put}" for put in puts if final[put.key] is None)
    return verdict_of(lost, lost_writes=len(lost), checked=Checked(len(puts), "put"))
