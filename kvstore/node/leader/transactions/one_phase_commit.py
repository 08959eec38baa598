"""Admits and answers one-phase commits. A transaction whose partitions are in one group needs only one entry.

The request router creates a `OnePhaseCommit` at the leader, and adds it to the group's queue. `Proposals` takes it from
there, and reports the answers of the log.

A request has one transaction (`CommitRequest`), which waits for locked keys, or many (`CommitBatch`). Those of a batch
never wait, because each would delay the results of all. One that has to wait, or that cannot be admitted, gets no
result, and its client sends it again alone. The log has the same branches in both cases.
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import chain
from typing import Self

from kvstore.core.errors import KvError, TransactionConflict
from kvstore.core.ids import Index, PartitionId
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Result, encode
from kvstore.node.leader.group.apply_budget import Turn, beyond_budget, range_rows
from kvstore.node.leader.serving.admission import KEY_IS_LOCKED
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leader.serving.queued_writes import QueuedWrite, refuse
from kvstore.node.leader.state.write_batches import check_rows
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import Acks, Written
from kvstore.node.storage.answers import DECIDED, STATUS, TIMESTAMP, BatchAnswers, CommandAnswer
from kvstore.transactions.locks import TransactionId
from kvstore.transactions.messages import Branches

Partitions = Mapping[PartitionId, LeaderPartition]
_WRITTEN = Status.WRITTEN.value
_ABORTED = Status.ABORTED.value
_MAJORITY = Acks.MAJORITY


class OnePhaseCommit:
    """The transactions of one request, until it is answered. The client sent it to the partition `addressed`."""

    def __init__(
        self,
        request_id: int,
        addressed: LeaderPartition,
        partitions: Partitions,
        admitted: list[Branches],
        caller_wall: int,
        *,
        may_wait: bool,
    ) -> None:
        """`admitted` has the transactions in the order of the request; those without branches get no result."""
        self.request_id = request_id
        self._addressed = addressed
        self._by_number = partitions
        self._transactions = admitted
        self._caller_wall = caller_wall
        self._may_wait = may_wait
        self.partitions = [partitions[partition_id] for partition_id in dict.fromkeys(chain.from_iterable(admitted))]
        all_branches = [branch for branches in admitted for branch in branches.values()]
        self._encoded = list(map(encode, all_branches))
        self.size_bytes = sum(map(len, self._encoded))
        self.timestamps = sum(map(len, all_branches))
        rows = range_rows(all_branches)
        self.turn = Turn(all_branches[0].client, lambda: rows) if rows else None
        self._answers: list[CommandAnswer | None] = []

    @classmethod
    def of_one(
        cls, out: StepOutput, request_id: int, branches: Branches, partitions: Partitions, caller_wall: int
    ) -> Self:
        """Admit a checked transaction. If it is refused, it loses its locks. Raises the errors of `_admit`."""
        try:
            _admit(out, branches, partitions)
        except KvError:
            _release(out, branches, partitions)
            raise
        return cls(request_id, partitions[next(iter(branches))], partitions, [branches], caller_wall, may_wait=True)

    @classmethod
    def of_many(
        cls,
        out: StepOutput,
        request_id: int,
        addressed: LeaderPartition,
        transactions: list[Branches],
        partitions: Partitions,
        caller_wall: int,
    ) -> Self:
        """Admit those of the checked transactions that have only these partitions and need not wait."""
        for each in partitions.values():
            # From now on these partitions answer no write with `acks=leader` before it is applied.
            each.admission.is_transactional = True
        if range_rows(chain.from_iterable(map(dict.values, transactions))):
            late = beyond_budget([range_rows(branches.values()) for branches in transactions])
            transactions = [{} if at in late else branches for at, branches in enumerate(transactions)]
        admitted = [branches if _try_to_admit(out, branches, partitions) else {} for branches in transactions]
        return cls(request_id, addressed, partitions, admitted, caller_wall, may_wait=False)

    def writes(self) -> list[QueuedWrite]:
        """Return a write for each branch. The first of each transaction has the request id.

        They refer to this object. If it kept them, their values would stay in memory until a garbage collection.
        """
        partitions = self._by_number
        request_id = self.request_id
        encoded = iter(self._encoded)
        return [
            QueuedWrite(
                partitions[partition_id],
                0 if position else request_id,
                next(encoded),
                branch,
                len(branch),
                _MAJORITY,
                self,
                caller_wall=self._caller_wall,
            )
            for branches in self._transactions
            for position, (partition_id, branch) in enumerate(branches.items())
        ]

    def must_wait(self) -> bool:
        """Return whether it has to wait until another transaction releases a key."""
        return self._may_wait and _must_wait(self._transactions[0], self._by_number)

    def is_locked_by_others(self) -> bool:
        """Return whether a running transaction has locked a key that it writes, since it was admitted alone."""
        branches = self._transactions[0] if self._may_wait else {}
        return any(
            self._by_number[partition_id].admission.is_locked_by_others(branch)
            for partition_id, branch in branches.items()
        )

    def refuse_as_locked(self, out: StepOutput) -> None:
        """Refuse its one transaction as `_admit` would now."""
        self._addressed.abort(out, self.request_id, self._transactions[0][self._addressed.id])
        _release(out, self._transactions[0], self._by_number)

    def on_applied(self, out: StepOutput, index: Index, results: BatchAnswers | None) -> bool:
        """Handle the answer to the next branch. Return False after the last one if the commit must be repeated."""
        self._answers.append(results[0] if isinstance(results, list) else None)
        if len(self._answers) < len(self._encoded):
            return True
        if self._may_wait and None in self._answers:
            self._answers = []
            return False
        self.reply(out, index)
        return True

    def reply(self, out: StepOutput, index: Index) -> None:
        """Answer the request with the results of the entry at this index; 0: no transaction was admitted."""
        results = []
        end = 0
        for branches in self._transactions:
            start = end
            end = end + len(branches)
            results.append(self._finish(out, branches, self._answers[start:end]))
        receipt = (self.partitions[0] if self.partitions else self._addressed).receipt(index)
        out.reply(self.request_id, Written(encode(results), receipt))

    def _finish(self, out: StepOutput, branches: Branches, answers: list[CommandAnswer | None]) -> Result | None:
        """Release the locks of a transaction that was decided, and return its result."""
        result = None
        is_first = True
        for (partition_id, branch), answer in zip(branches.items(), answers, strict=True):
            if answer is None:
                return None

            admission = self._by_number[partition_id].admission
            if is_first or admission.locks.owners:
                admission.on_validated(branch, [answer], out.now.monotonic, is_counted=is_first)

            # Any refusal replaces a success. The partition that refused the transaction names the key, so its answer
            # also replaces that of the others, which have only that it was aborted.
            status = answer[STATUS]
            if status == _WRITTEN:
                result = result or Result(status, answer[TIMESTAMP])
            elif result is None or result.status == _WRITTEN or (result.status == _ABORTED and status != _ABORTED):
                # In a refusal, the field `TIMESTAMP` has the number of the check or command that failed.
                key = b"" if status == _ABORTED else branch.key_at(answer[TIMESTAMP])
                result = Result(status, answer[TIMESTAMP], answer[DECIDED], key)
            is_first = False
        return result


def _admit(out: StepOutput, branches: Branches, partitions: Partitions) -> None:
    """Check a transaction before it waits for its entry.

    As with two-phase commit, it is refused if a running transaction has locked a key that it writes: the lock's holder
    may need a lock of this transaction in another partition, so waiting could deadlock.

    Raises ClockTooFarAhead, OperationExpired or TransactionConflict.
    """
    for partition_id, branch in branches.items():
        # This check comes first. A conflict would report an old retry as aborted, although it may have committed.
        partitions[partition_id].admit_transaction(out, branch)
        if partitions[partition_id].admission.is_locked_by_others(branch):
            raise TransactionConflict(KEY_IS_LOCKED)


def _release(out: StepOutput, branches: Branches, partitions: Partitions) -> None:
    for partition_id, branch in branches.items():
        partitions[partition_id].release(out, TransactionId(branch.client, branch.sequence))


def _try_to_admit(out: StepOutput, branches: Branches, partitions: Partitions) -> bool:
    """Admit a transaction of a batch, unless it would wait or get an error. Return whether it was admitted."""
    if not branches.keys() <= partitions.keys() or _must_wait(branches, partitions):
        return False

    try:
        for partition_id, branch in branches.items():
            state = partitions[partition_id].state
            if state is None:
                return False
            if partitions[partition_id].raft_group.is_single_replica:
                check_rows(state, branch)
        _admit(out, branches, partitions)
    except KvError:
        return False
    return True


def _must_wait(branches: Branches, partitions: Partitions) -> bool:
    return any(partitions[partition_id].must_wait(branch) for partition_id, branch in branches.items())


class OnePhaseCommitQueue:
    """The commits that wait at the leader of a group."""

    def __init__(self) -> None:
        self.ready: list[OnePhaseCommit] = []
        """Those for the next log entry."""
        self.blocked: list[OnePhaseCommit] = []
        """Those that wait until other transactions release their keys, or for the `ApplyBudget`."""

    def add(self, commit: OnePhaseCommit) -> None:
        """Queue a commit for the next log entry, or until others release its keys."""
        (self.blocked if commit.must_wait() else self.ready).append(commit)

    def turns(self) -> dict[int, Turn]:
        """Return the ready commits that have ranges, by their request ids."""
        return {commit.request_id: commit.turn for commit in self.ready if commit.turn is not None}

    def take_entries(self, out: StepOutput, bytes_max: int, late: set[int]) -> Iterator[list[QueuedWrite]]:
        """Yield the writes of each log entry. Refuse commits with a partition that accepts no writes.

        Those with a request id in `late` wait.
        """
        collected = self.ready
        self.ready = []

        writes: list[QueuedWrite] = []
        size = 0
        for commit in collected:
            if not all(each.raft_group.changes.accepts_writes(each.id, each.state) for each in commit.partitions):
                refuse(out, commit.writes()[:1])
                continue
            if commit.request_id in late:
                self.blocked.append(commit)
                continue

            if writes and size + commit.size_bytes > bytes_max:
                yield writes
                writes = []
                size = 0
            writes += commit.writes()
            size += commit.size_bytes
        if writes:
            yield writes

    def resume_blocked(self) -> None:
        """Resume commits whose keys may have been released."""
        held = self.blocked
        self.blocked = []
        for commit in held:
            self.add(commit)

    def on_heartbeat(self, out: StepOutput, is_open: Callable[[int], bool]) -> bool:
        """Drop blocked commits whose clients have given up.

        Refuse those that now wait for a running transaction: they reserve no keys, so they could wait without end.

        Return whether any was refused.
        """
        held = [commit for commit in self.blocked if is_open(commit.request_id)]
        refused = dict.fromkeys(commit for commit in held if commit.is_locked_by_others())
        self.blocked = [commit for commit in held if commit not in refused]
        for commit in refused:
            commit.refuse_as_locked(out)
        return bool(refused)

    def on_leadership_lost(self, out: StepOutput) -> None:
        refuse(out, [commit.writes()[0] for commit in (*self.ready, *self.blocked)])
        self.ready = []
        self.blocked = []

    def fail_commits_of(self, out: StepOutput, partition: LeaderPartition, error: KvError) -> None:
        """Answer the commits that concern a dropped partition."""
        failed = [each for each in self.ready + self.blocked if partition in each.partitions]
        partition.fail(out, [commit.request_id for commit in failed], error)
        self.ready = [commit for commit in self.ready if commit not in failed]
        self.blocked = [commit for commit in self.blocked if commit not in failed]
