"""A transaction over several partitions that one group carries: a single log entry validates and writes all of it."""

from msgspec.msgpack import encode

from kvstore.core.commands import Result, Status
from kvstore.core.ids import Index
from kvstore.core.transaction_messages import PrepareRequest
from kvstore.node.leader.client_table import Answer, Answers
from kvstore.node.leader.partition import LeaderPartition, QueuedWrite
from kvstore.node.requests import Acks, Written
from kvstore.node.step_output import StepOutput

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
