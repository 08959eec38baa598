"""Rules of queues, elections and mirrors, which the checks of their workloads detect."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, combine, replace_with, wrap_with
from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.foundation import renewal
from kvstore.client.transactions.requests import TransactionEnd
from kvstore.layers.coordination.election import AsyncElection
from kvstore.layers.mirrors.mirror_state import MirrorState
from kvstore.layers.queues import dead_letters, queue
from kvstore.layers.queues.dead_notes import DeadNotes, _encode_note
from kvstore.layers.queues.held_job import HeldJob
from kvstore.layers.queues.job_store import TIMESTAMPS_PER_S, JobStore, TakenJob
from kvstore.layers.queues.layout import DEAD, JobEntry

Method = Callable[..., Any]


async def _remove_unread(self: HeldJob, tx: Any) -> bool:
    await tx.delete(self._keys[-1])
    return True


async def _delete_newer_unchecked(self: AsyncTransactionSpace[Any], key: Any, version: Any) -> bool:
    await self.delete(key)
    route = await self._view.route(self._view.deadline(None))
    del self._attempt.read_write_set.checks[route, self._view.stored_key(key)]
    return True


def _waiting_for_locks(fill: Method) -> Method:
    def broken(self: TransactionEnd, call: Any) -> None:
        fill(self, call)
        call.write.never_waits = False

    return broken


async def _take_without_transaction(self: JobStore, entry: JobEntry) -> TakenJob | None:
    data = await self.keys.get(entry.key)
    if data is None:
        return None
    now = await self.now()
    taken = JobEntry(now + self.visibility, entry.id, entry.attempts + 1, is_running=True)
    await self.keys.put(taken.key, data)
    await self.keys.delete(entry.key)
    return TakenJob(taken, data, now, entry.due)


async def _requeue_without_transaction(store: JobStore, ids: list[str]) -> int:
    letters = await store.keys.get_many([DEAD + job_id for job_id in ids])
    for key, data in letters.items():
        await store.keys.put(JobEntry(await store.now(), key.removeprefix(DEAD)).key, data)
        await store.keys.delete(key)
    return len(letters)


async def _insist_on_note(self: DeadNotes, attempts: int, error: str, move_job: Method) -> None:
    await move_job(_encode_note(attempts, error, (await self._keys.info()).value_bytes_max))


def _expiring_with_visibility(take: Method) -> Method:
    async def broken(self: JobStore, entry: JobEntry) -> Any:
        if taken := await take(self, entry):
            await self.keys.expire(taken.entry.key, 0.9 * self.visibility / TIMESTAMPS_PER_S)
        return taken

    return broken


def _joining_the_leader(campaign: Method) -> Method:
    async def broken(self: AsyncElection[Any], value: Any, **options: Any) -> Any:
        leader = await self.leader()
        return await campaign(self, value, **options) if leader is None else leader.token

    return broken


RULES = (
    Rule(
        "finishing-reads-the-job",
        "A transaction that finishes a job fails if another worker has taken it.",
        replace_with(HeldJob, "_remove", _remove_unread),
    ),
    Rule(
        "finishing-checks-the-renewed-job",
        "A transaction that is older than the renewal of its job also fails if another worker takes the job.",
        replace_with(AsyncTransactionSpace, "delete_newer", _delete_newer_unchecked),
    ),
    Rule(
        "jobs-are-taken-atomically",
        "A worker reads and renames the key of a job in one transaction.",
        replace_with(JobStore, "take", _take_without_transaction),
    ),
    Rule(
        "taking-a-job-never-waits",
        "A worker does not wait for a job that a transaction has locked, but takes the next one.",
        wrap_with(TransactionEnd, "fill", _waiting_for_locks),
    ),
    Rule(
        "taken-jobs-stay-stored",
        "The key of a job outlasts the worker that has taken it.",
        wrap_with(JobStore, "take", _expiring_with_visibility),
    ),
    Rule(
        "letters-return-once",
        "A dead letter is read, deleted and added as a job in one transaction.",
        combine(
            replace_with(dead_letters, "requeue", _requeue_without_transaction),
            replace_with(queue, "requeue", _requeue_without_transaction),
        ),
    ),
    Rule(
        "dead-letters-pass-a-quota",
        "A job becomes a dead letter even if its keyspace has no room for the error.",
        replace_with(DeadNotes, "write", _insist_on_note),
    ),
    Rule(
        "candidates-win-their-own-token",
        "A candidate does not mistake the key of another leader for its own.",
        wrap_with(AsyncElection, "campaign", _joining_the_leader),
    ),
    Rule(
        "leaders-stop-before-expiry",
        "A leader that cannot renew stops leading before its key expires.",
        replace_with(renewal, "TRUSTED_SHARE", 2.0),
    ),
    Rule(
        "mirrors-drop-expired-keys",
        "A mirror removes a key that has expired, although its watch has no event for that.",
        replace_with(MirrorState, "pop_due", lambda self, wall, limit: []),
    ),
    Rule(
        "mirrors-refuse-overdue-keys",
        "A mirror that is cut off does not serve a value after its expiry time, unless the program has chosen that.",
        replace_with(MirrorState, "is_due", lambda self, key, wall: False),
    ),
)
