"""A transaction over several partitions that one group carries: a single log entry validates and writes all of it."""

from collections.abc import Callable, Iterator

from msgspec.msgpack import encode

from kvstore.core.commands import Result, Status
from kvstore.core.errors import KvError, TransactionConflict
from kvstore.core.ids import Index
from kvstore.core.transaction_messages import PrepareRequest
from kvstore.node.leader.client_table import Answer, Answers
from kvstore.node.leader.partition import LeaderPartition, QueuedWrite, refuse
from kvstore.node.leader.transactions import KEY_IS_LOCKED
from kvstore.node.requests import Acks, Written
from kvstore.node.step_output import StepOutput
from kvstore.txn.locks import TransactionId

_WRITTEN, _ABORTED = Status.WRITTEN.value, Status.ABORTED.value


class JointCommit:
    """The commit, until its request is answered. The first partition is the one that the client sent it to."""

    def __init__(self, handle: int, shares: list[tuple[LeaderPartition, PrepareRequest, bytes]]) -> None:
        self.handle = handle
        self.writes = [
            QueuedWrite(partition, 0 if place else handle, data, share, len(share), Acks.MAJORITY, self)
            for place, (partition, share, data) in enumerate(shares)
        ]
        """One for each partition. The first has the handle."""
        self._answers: list[Answer | None] = []

    @property
    def size_bytes(self) -> int:
        return sum(len(write.data) for write in self.writes)

    def must_wait(self) -> bool:
        """Whether it has to wait until another transaction releases a key."""
        return any(write.partition.must_wait(write.batch) for write in self.writes)

    def on_applied(self, out: StepOutput, index: Index, results: Answers | None) -> bool:
        """Handle the answer of the next partition. Return False after the last one if the commit must be repeated."""
        self._answers.append(results[0] if isinstance(results, list) else None)
        if len(self._answers) < len(self.writes):
            return True
        answers, self._answers = self._answers, []
        shares = [write.batch for write in self.writes]
        for place, (write, answer) in enumerate(zip(self.writes, answers, strict=True)):
            if answer is None:
                return False
            assert isinstance(write.batch, PrepareRequest), "a commit has shares"
            write.partition.on_validated(out, write.batch, [answer], is_counted=not place)
        refused = [place for place, answer in enumerate(answers) if answer is not None and answer[0] != _WRITTEN]
        # the partition that refused it names the key; the others only have that it was aborted
        chosen = min(refused, key=lambda place: (answers[place] or (0,))[0] == _ABORTED, default=0)
        answer, share = answers[chosen], shares[chosen]
        assert answer is not None and isinstance(share, PrepareRequest), "all partitions have answered"
        context = share.key_at(answer[1]) if answer[0] not in (_WRITTEN, _ABORTED) else b""
        result = Result(answer[0], answer[1], 0 if answer[0] == _WRITTEN else answer[-1], context)
        out.reply(self.handle, Written(encode([result]), self.writes[0].partition.receipt(index)))
        return True


class JointCommitQueue:
    """The commits that wait at the leader of a group."""

    def __init__(self) -> None:
        self.ready: list[JointCommit] = []
        """Those for the next log entry."""
        self.blocked: list[JointCommit] = []
        """Those that wait until other transactions release their keys."""

    def add(self, out: StepOutput, handle: int, shares: list[tuple[LeaderPartition, PrepareRequest, bytes]]) -> None:
        """Queue a transaction for the next log entry. Its shares are checked and encoded.

        As with two-phase commit, it is refused if a running transaction has locked a key that it writes: that one may
        need a lock of this one in another partition. A refused transaction loses its locks.

        Raises ClockTooFarAhead, OperationExpired or TransactionConflict.
        """
        try:
            for partition, share, _ in shares:
                if partition.admission.is_locked_by_others(share):
                    raise TransactionConflict(KEY_IS_LOCKED)
                partition.admit_transaction(out, share)
        except KvError:
            for partition, share, _ in shares:
                partition.release(out, TransactionId(share.client, share.sequence))
            raise
        joint = JointCommit(handle, shares)
        (self.blocked if joint.must_wait() else self.ready).append(joint)

    def take_entries(self, out: StepOutput, bytes_max: int) -> Iterator[list[QueuedWrite]]:
        """Yield the writes of each log entry. Refuse commits with a partition that accepts no writes."""
        collected, self.ready = self.ready, []
        writes: list[QueuedWrite] = []
        size = 0
        for joint in collected:
            partitions = (write.partition for write in joint.writes)
            if not all(each.carrier.changes.accepts_writes(each.group, each.state) for each in partitions):
                refuse(out, joint.writes[:1])
                continue
            if writes and size + joint.size_bytes > bytes_max:
                yield writes
                writes, size = [], 0
            writes += joint.writes
            size += joint.size_bytes
        if writes:
            yield writes

    def resume_blocked(self) -> None:
        """Resume commits whose keys may have been released."""
        held, self.blocked = self.blocked, []
        for joint in held:
            (self.blocked if joint.must_wait() else self.ready).append(joint)

    def drop_closed(self, is_open: Callable[[int], bool]) -> None:
        """Drop blocked commits whose clients have given up."""
        self.blocked = [joint for joint in self.blocked if is_open(joint.handle)]

    def on_leadership_lost(self, out: StepOutput) -> None:
        refuse(out, [joint.writes[0] for joint in (*self.ready, *self.blocked)])
        self.ready, self.blocked = [], []

    def fail_commits_of(self, out: StepOutput, partition: LeaderPartition, error: KvError) -> None:
        """Answer the commits that concern a dropped partition."""
        failed = [each for each in self.ready + self.blocked if any(w.partition is partition for w in each.writes)]
        partition.fail(out, [joint.handle for joint in failed], error)
        self.ready = [joint for joint in self.ready if joint not in failed]
        self.blocked = [joint for joint in self.blocked if joint not in failed]
