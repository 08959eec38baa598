"""Applies the shares of one log entry to the partitions of a group that carries many."""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, islice
from operator import attrgetter
from typing import TYPE_CHECKING

from kvstore.core.commands import PutBatch, StampRun, WriteBatch
from kvstore.core.ids import GroupId, Index
from kvstore.core.log_entries import Run, Share
from kvstore.core.transaction_messages import PLAIN_BATCHES, LogBatch, PrepareRequest, decode_logged
from kvstore.node.leader.client_table import Answer, Answers
from kvstore.node.leader.state_machine import PartitionState
from kvstore.node.leader.transactions import JointShare, apply_together, commit_puts, has_valid_puts
from kvstore.node.leader.write_batches import as_puts

if TYPE_CHECKING:
    from kvstore.node.leader.shared_state import SharedState

_JOINT_OF = attrgetter("joint")


class SharedEntry:
    """The entry at `index`, while it is applied. Its methods raise Corruption."""

    __slots__ = ("_answers", "_index", "_shared", "touched")

    def __init__(self, shared: "SharedState", index: Index) -> None:
        self._shared, self._index = shared, index
        self._answers: list[Answers | None] = []
        self.touched: dict[GroupId, PartitionState] = {}
        """The partitions that got more than new puts. The caller has to advance them."""

    def apply_shares(self, shares: list[Share], batches: Sequence[LogBatch] | None) -> list[Answers | None]:
        """Return the answers by batch. `batches` are the decoded ones, if known."""
        known = iter(batches or [decode_logged(data) for share in shares for data in share.batches])
        for is_joint, same in groupby(shares, key=lambda share: share.joint > 0):
            if is_joint:
                self._apply_joints(list(same), known)
            else:
                for share in same:
                    self._apply_share(share, list(islice(known, len(share.batches))))
        return self._answers

    def _apply_share(self, share: Share, batches: list[LogBatch]) -> None:
        self._count(share)
        if not share.runs and not (len(batches) == 1 and isinstance(batches[0], PutBatch)):
            self._answers += self._apply_batches(share.partition, share.first_stamp, batches)
            return
        batch = batches[0]
        assert isinstance(batch, PLAIN_BATCHES), "transactions do not span partitions"
        runs = share.runs or [(share.partition, len(batch))]
        if type(batch) is PutBatch and self._shared.can_buffer(batch, runs):
            self._shared.buffer(self._index, share.first_stamp, batch, runs)
            self._answers.append(StampRun(share.first_stamp, len(batch)))
        else:
            self._answers.append(self._apply_runs(share.first_stamp, batch, runs))

    def _apply_runs(self, stamp: int, batch: WriteBatch, runs: Iterable[Run]) -> Answers | None:
        """Apply a batch to the partitions of its runs. Return None unless all of them have an answer."""
        shared, index, end = self._shared, self._index, 0
        others: list[tuple[int, int, Answers | None]] = []
        for partition, count in runs:
            start, end, state = end, end + count, shared.to_append(partition)
            size_bytes = 0
            if state is not None and state.applied.index < index + state.offset:
                if isinstance(batch, PutBatch):
                    size_bytes = state.apply_new_puts(index, stamp + start, batch, start, end)
                elif puts := as_puts(state, batch.client, batch.commands[start:end]):
                    size_bytes = state.apply_new_puts(index, stamp + start, puts, 0, count)
            if state is not None and size_bytes:
                shared.add_dirty(partition, state, count, size_bytes)
            else:
                (found,) = self._apply_batches(partition, stamp + start, [batch.part(start, end)])
                others.append((start, end, found))
        run = StampRun(stamp, end)
        if not others:
            return run
        answers: list[Answer] = list(run)  # type: ignore[arg-type]  # it has no contexts
        for start, end, found in others:
            if found is None:
                return None
            answers[start:end] = found  # type: ignore[assignment]
        return answers

    def _apply_batches(self, partition: GroupId, stamp: int, batches: list[LogBatch]) -> list[Answers | None]:
        state = self._shared.to_change(partition)
        if state is None or state.has_applied(self._index):
            return [None] * len(batches)
        before = state.dirty_size
        answers = state.apply_batches(self._index, stamp, batches)
        self._on_changed(partition, state, before)
        return answers

    def _apply_joints(self, shares: list[Share], known: Iterator[LogBatch]) -> None:
        """Apply transactions, each with all its shares or none."""
        index = self._index
        states = {each: self._shared.to_change(each) for each in {share.partition: None for share in shares}}
        behind = {each: state for each, state in states.items() if state is not None and not state.has_applied(index)}
        sizes = [state.dirty_size for state in behind.values()]
        for state in behind.values():
            state.begin_entry(index, shares[0].first_stamp)
        usual = {each: state for each, state in behind.items() if not state.is_redoing and not state.open.locks}
        for _, same in groupby(shares, key=_JOINT_OF):
            own, is_usual = [], True
            for share in same:
                self._count(share)
                batch, partition = next(known), share.partition
                assert isinstance(batch, PrepareRequest), "a transaction has one request for each partition"
                own.append((partition, batch, share.first_stamp))
                is_usual = is_usual and partition in usual and has_valid_puts(usual[partition], batch)
            if is_usual:
                for partition, batch, stamp in own:
                    self._answers.append([commit_puts(usual[partition], batch, stamp, own[0][2])])
            else:
                self._answers += _apply_joint(own, states, behind)
        for (partition, state), before in zip(behind.items(), sizes, strict=True):
            state.end_entry()
            self._on_changed(partition, state, before)

    def _on_changed(self, partition: GroupId, state: PartitionState, before: tuple[int, int]) -> None:
        """Count what a partition has applied since its `dirty_size` was `before`."""
        rows, size_bytes = state.dirty_size
        self._shared.add_dirty(partition, state, rows - before[0], size_bytes - before[1])
        self.touched[partition] = state

    def _count(self, share: Share) -> None:
        """Count a share for its keyspace."""
        row = self._shared.rows.get(share.partition)
        if row is not None:
            logged = self._shared.logged[row.settings.keyspace]
            logged[0] += len(share.runs) or 1
            for data in share.batches:
                logged[1] += len(data)


def _apply_joint(
    shares: list[tuple[GroupId, PrepareRequest, int]],
    states: Mapping[GroupId, PartitionState | None],
    behind: Container[GroupId],
) -> list[Answers | None]:
    """Apply the shares of any transaction, each with its stamp. Partitions that are not `behind` have the entry."""
    parts = []
    for partition, share, stamp in shares:
        state = states[partition]
        if state is None:  # the group was never sent the partition, because it was dropped before
            return [None] * len(shares)
        parts.append(JointShare(state, share, stamp, partition not in behind))
    return [None if answer is None else [answer] for answer in apply_together(parts)]
