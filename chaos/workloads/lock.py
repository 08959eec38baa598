"""A lock and a resource that it protects: one holder at a time, and late holders write nothing.

    acquire   output the fence
    write     input the fence, output whether the resource accepted it
    renew, release

Holders sometimes sleep until the lock has expired, and write all the same: fences exist for holders that do not notice
the expiry.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from chaos.checkers.locks import Grant, LockChecker, Resource
from chaos.checkers.verdict import Answer as Judgement
from chaos.checkers.verdict import Verdict
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import LockLost
from kvstore.core.ids import Millis
from kvstore.layers.coordination.lock import AsyncLock

LOCK: Final = "lock"
TTLS_MS: Final = (50, 200, 1_000)


class Locks(Workload):
    """All clients compete for one lock."""

    name = "lock"
    about = "a lock has one holder, and its fences keep late holders out"
    modes = (LEADER,)
    clients = 3
    provoked_errors = (LockLost,)

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self.checker = LockChecker()
        self._resource = Resource()

    @property
    def settings(self) -> Mapping[str, Any]:
        return {**super().settings, "partitions": 1}

    async def turn(self, me: RecordingClient) -> None:
        ttl_ms = me.rng.choice(TTLS_MS)
        lock = me.db.lock(LOCK, ttl=ttl_ms / 1000)
        latest = self.checker.latest

        async def acquire() -> CallResult:
            return CallResult(await lock.acquire())

        if await me.call("acquire", LOCK, None, acquire()) is None:
            return
        grant = Grant(me.name, lock.fence, _end_of(lock, ttl_ms))
        self.checker.granted(grant, latest)
        for _ in range(me.rng.randint(1, 3)):
            sleeps = me.rng.random() < 0.4
            await asyncio.sleep(ttl_ms / 1000 * (me.rng.uniform(1, 4) if sleeps else me.rng.uniform(0, 0.3)))
            self._write(me, grant)
            if me.rng.random() < 0.5:
                if await me.call("renew", LOCK, None, _answer(lock.renew())) is None:
                    break
                self.checker.renewed(grant, _end_of(lock, ttl_ms))
        grant.release_requested = True
        await me.call("release", LOCK, None, _answer(lock.release()))

    def _write(self, me: RecordingClient, grant: Grant) -> None:
        """Write to the resource, which refuses a late holder."""
        is_accepted = self._resource.write(grant.fence)
        me.record_event("write", LOCK, is_accepted)
        if is_accepted:
            self.checker.wrote(grant.holder, grant.fence)

    async def finish(self, me: RecordingClient) -> None:
        """Read nothing: the lock has no data."""

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        if not any(each.kind == "acquire" and each.outcome is Outcome.OK for each in history):
            yield CheckResult(check="the lock is used", verdict=Verdict(Judgement.UNKNOWN, ("it was never acquired",)))
        yield from self.checker.results()


async def _answer(request: Any) -> CallResult:
    await request
    return CallResult()


def _end_of(lock: AsyncLock, ttl_ms: int) -> Millis:
    """Return when the lock expires by the time of the log: that of its latest version."""
    version = lock._latest.version
    assert version is not None, "the lock was just acquired or renewed"
    return Millis(wall_of(Timestamp(version.stamp)) + ttl_ms)
