"""Transactions in a partition: applies their log entries, keeps the open ones, and decides which writes have to wait.

*Log entries* are applied in the same way on every replica:

    PrepareRequest     validate a share; write it in a single partition or at the anchor, elsewhere lock its keys
    Decision           write or discard the prepared share, and unlock its keys
    DecisionQuery      answer with the anchor's decision; a transaction without one is aborted permanently
    DecisionForgotten  delete decisions that every participant has

The result of a transaction is recorded like that of any write (`client_table.py`): (status, stamp, own stamp). So a
share that is logged twice, because its client or coordinator lost the answer, gets the first answer and is not
validated again.

After a restart, entries are applied again (*redone*, `flush.py`): results are recorded already, and the writes may be
in the rows. A write is repeated if the row is older.

*Open transactions* (`OpenTransactions`) are in memory and in rows. A transaction is *prepared* here from the validation
of its share until its decision is in the partition's log. It is *decided* here, if this partition is the anchor, until
every participant has the decision. Most are open for milliseconds and never get a row: rows are written with the last
slice of a flush, as of the index that this slice records as applied.

    x data client sequence      checksum, then MessagePack of `Prepared`, or of `Decided`

*Admission* of writes to the leader's log (`Admission`): some have to wait until a transaction releases their keys.
Transactions lock keys in two ways (`txn/locks.py`): in the leader's memory while they run, and in the log once they are
prepared. Plain writes, and transactions with only this partition, wait for either; nothing can wait for them in the
meantime. A share of a larger transaction must not wait, for then two could wait for each other: it is refused if
another transaction has locked what it writes. (What is prepared refuses it, too, when the log validates it.)
"""

from itertools import repeat
from typing import TYPE_CHECKING, Final

import msgspec

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.commands import Command, Kind, Status
from kvstore.core.errors import TransactionConflict
from kvstore.core.hybrid_clock import COUNTER_BITS
from kvstore.core.ids import Millis
from kvstore.core.transaction_messages import (
    PLAIN_BATCHES,
    Decision,
    DecisionForgotten,
    DecisionQuery,
    LogBatch,
    PrepareRequest,
    keys_written,
)
from kvstore.node.storage.answers import Answer, Answers
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import TRANSACTION, table_range, transaction_key
from kvstore.txn.locks import LockTable, Prepared, PreparedLocks, TransactionId
from kvstore.txn.validation import ValidationFailure, find_conflict, writes_of

if TYPE_CHECKING:
    from kvstore.node.leader.state.partition_state import PartitionState

NO_PREPARED_LOCKS: Final = PreparedLocks()
KEY_IS_LOCKED: Final = "another transaction has locked a key that this one writes; nothing was written: run it again"

_WRITTEN, _ABORTED, _PUT = Status.WRITTEN.value, Status.ABORTED.value, Kind.PUT.value


def apply_prepare(state: "PartitionState", share: PrepareRequest, stamp: int) -> Answer | None:
    """Validate and write or prepare a share. None: it has to wait for a prepared transaction.

    Only transactions of a single partition wait.
    """
    holds = state.open.locks
    prepared = holds.prepared.get(TransactionId(share.client, share.sequence))
    if prepared is not None:  # even if an interrupted flush has recorded a later answer
        return (_WRITTEN, prepared.stamp)
    known = state.client_table.known_answer(share.client, share.sequence, stamp)
    if known is not None:
        return known
    if share.is_single_partition and holds and holds.conflicts_with(share):
        return None
    answer = _validate(state, share, stamp)
    state.client_table.window(share.client).record_answer(share.sequence, answer)
    return answer


def _validate(state: "PartitionState", share: PrepareRequest, stamp: int) -> Answer:
    failure = find_conflict(share, state.open.locks, state)
    writes = writes_of(share, state, stamp, range(len(share.commands))) if failure is None else failure
    if isinstance(writes, ValidationFailure):
        return (writes.status, writes.place, stamp)
    _accept(state, share, writes, stamp)
    return (_WRITTEN, stamp)


def _accept(state: "PartitionState", share: PrepareRequest, writes: list[Command], stamp: int) -> None:
    transaction = TransactionId(share.client, share.sequence)
    if share.anchor:
        changed = {command.key for command in writes}
        reads = [key for key in share.keys if key not in changed]  # a delete of a missing key depends on that, too
        ranges = [(each.start, each.end) for each in share.ranges]
        state.open.locks.add(Prepared(*transaction, share.anchor, stamp, reads, ranges, writes))
        return
    _write(state, writes, stamp, stamp)
    if share.participants:
        state.open.decided[transaction] = Decided(*transaction, stamp, share.participants)


def _write(state: "PartitionState", writes: list[Command], stamp: int, committed: int) -> None:
    for command in writes:
        state.put(command, stamp + command.sequence, committed)


def redo_prepare(state: "PartitionState", share: PrepareRequest, stamp: int) -> Answer | None:
    """Repeat what `apply_prepare` did when it was first applied, as far as the rows do not have it."""
    answer = state.client_table.recorded(share.client, share.sequence, stamp)
    if answer == (_WRITTEN, stamp) or _has_later_decision(state, share, answer, stamp):
        _accept(state, share, _missing_writes(state, share, stamp), stamp)
    return answer


def _missing_writes(state: "PartitionState", share: PrepareRequest, stamp: int) -> list[Command]:
    """Return the writes of an accepted share that the rows do not have yet."""
    keys = [command.key for command in share.commands]
    missing = [place for place, key in enumerate(keys) if state.row_stamp(key) < stamp + place]
    made = [writes_of(share, state, stamp, [place]) for place in missing]
    # A ValidationFailure is an update of a key that was deleted since, and left no row: that deletion is redone, too.
    return [write for writes in made if not isinstance(writes, ValidationFailure) for write in writes]


def _has_later_decision(state: "PartitionState", share: PrepareRequest, answer: Answer | None, stamp: int) -> bool:
    """Return whether this was prepared, and the recorded answer is of a later decision, which may not be redone."""
    is_later = answer is not None and answer[0] == _ABORTED and answer[-1] > stamp
    return (
        is_later and bool(share.anchor) and TransactionId(share.client, share.sequence) not in state.open.locks.prepared
    )


def apply_decision(state: "PartitionState", decision: Decision, stamp: int) -> Answer:
    """Apply a decision. Whatever the answer is, the transaction is finished for this participant."""
    transaction = TransactionId(decision.client, decision.sequence)
    prepared = state.open.locks.remove(transaction)
    if not decision.committed:
        answer = (_ABORTED, 0, stamp)
        if not state.is_redoing and (
            prepared is not None or state.client_table.known_answer(*transaction, stamp) is None
        ):
            # This refuses a share that was sent before the decision and is logged after it.
            state.client_table.window(transaction.client).record_answer(transaction.sequence, answer)
        return answer
    if prepared is not None:
        writes = decision.commands
        if state.is_redoing:
            writes = [command for command in writes if state.row_stamp(command.key) < stamp + command.sequence]
        _write(state, writes, stamp, decision.committed)
    return (_WRITTEN, decision.committed, stamp)


def apply_decision_query(state: "PartitionState", query: DecisionQuery, stamp: int) -> Answer:
    """Return the decision. If there is none yet, the transaction is aborted."""
    transaction = TransactionId(query.client, query.sequence)
    decided = state.open.decided.get(transaction)
    if decided is not None:
        return (_WRITTEN, decided.committed, stamp)
    if state.is_redoing:
        return (_ABORTED, 0, stamp)  # no participant waits for it
    answer = state.client_table.known_answer(*transaction, stamp)
    if answer is None:
        answer = (_ABORTED, 0, stamp)
        state.client_table.window(transaction.client).record_answer(transaction.sequence, answer)
    return answer


def apply_decision_forgotten(state: "PartitionState", forgotten: DecisionForgotten, stamp: int) -> Answer:
    """Delete decisions. An entry without any is a query: ABORTED has the stamp of the oldest one that is left."""
    if not forgotten.transactions and state.open.decided:
        return (_ABORTED, min(each.committed for each in state.open.decided.values()), stamp)
    for transaction in forgotten.transactions:
        state.open.decided.pop(TransactionId(*transaction), None)
    return (_WRITTEN, stamp)


# ── transactions over several partitions of one group ─────────────────────────────────────────────────────────────────


class JointShare(msgspec.Struct, frozen=True, gc=False):
    """The share of one partition. Its writes get stamps from `stamp` on."""

    state: "PartitionState"
    share: PrepareRequest
    stamp: int
    is_ahead: bool
    """Whether the rows contain this entry already, because the partition was flushed before a crash."""


def has_valid_puts(state: "PartitionState", share: PrepareRequest) -> bool:
    """Return whether a share is the usual one: new, with plain puts, and with checks of single keys that hold.

    The state must be neither ahead nor redoing, and have no prepared transactions.
    """
    if share.snapshot or share.ranges or share.sequence <= state.client_table.window(share.client).sequence_max:
        return False
    for command in share.commands:
        if command.kind != _PUT or command.ttl_ms:
            return False
    for check in share.checks:  # noqa: SIM110  # a generator costs more than the check
        if state.lasting_stamp(check.key) != check.stamp:
            return False
    return True


def commit_puts(state: "PartitionState", share: PrepareRequest, stamp: int, committed: int) -> Answer:
    """Do what `apply_together` does for one share, if all shares of the transaction are usual ones."""
    answer = (_WRITTEN, committed, stamp)
    for command in share.commands:
        state.put(command, stamp, committed)
        stamp += 1
    state.client_table.window(share.client).record_answer(share.sequence, answer)
    return answer


def apply_together(shares: list[JointShare]) -> list[Answer | None]:
    """Validate all shares of a transaction, and write all of them or none. Return an answer for each.

    None: the transaction has to wait for a prepared one. All writes take effect at the stamp of the first share. Every
    partition records the outcome. So when an entry is applied again and one of them was flushed before the crash, its
    record decides for those that were not.
    """
    is_usual, redone = True, None
    for each in shares:
        state = each.state
        if not each.is_ahead:
            state.log_time = each.stamp >> COUNTER_BITS  # type: ignore[assignment]  # a call of Millis costs more
        if each.is_ahead or state.is_redoing:
            redone = redone or each
        is_usual = is_usual and redone is None and state.takes_at_once(each.share)
    if redone is not None:
        return _redo_together(shares, redone)
    earlier = None if is_usual else _without_validation(shares)
    if earlier is not None:
        return earlier
    writes = list(map(_validated_writes, shares))
    committed = 0 if ValidationFailure in map(type, writes) else shares[0].stamp
    return list(map(_finish_share, shares, writes, repeat(committed)))


def _without_validation(shares: list[JointShare]) -> list[Answer | None] | None:
    """Return the answers if the transaction was decided before, or has to wait; None if it is validated now."""
    transaction = _id_of(shares[0].share)
    locks = [(each.state.open.locks, each.share) for each in shares]
    if any(transaction in held.prepared for held, _ in locks):
        return [None] * len(shares)
    known = [each.state.client_table.known_answer(*transaction, each.stamp) for each in shares]
    earlier = next((answer for answer in known if answer is not None), None)
    if earlier is not None:
        return [earlier if answer is None else answer for answer in known]
    if any(held and held.conflicts_with(share) for held, share in locks):
        return [None] * len(shares)
    return None


def _validated_writes(each: JointShare) -> list[Command] | ValidationFailure:
    failure = find_conflict(each.share, each.state.open.locks, each.state)
    if failure is not None:
        return failure
    return writes_of(each.share, each.state, each.stamp, range(len(each.share.commands)))


def _finish_share(each: JointShare, writes: list[Command] | ValidationFailure, committed: int) -> Answer:
    """Write a share if the transaction is committed, and record the outcome."""
    if isinstance(writes, ValidationFailure):
        answer: Answer = (writes.status, writes.place, each.stamp)
    elif committed:
        for command in writes:
            each.state.put(command, each.stamp + command.sequence, committed)
        answer = (_WRITTEN, committed, each.stamp)
    else:
        answer = (_ABORTED, 0, each.stamp)
    each.state.client_table.window(each.share.client).record_answer(each.share.sequence, answer)
    return answer


def _redo_together(shares: list[JointShare], decided: JointShare) -> list[Answer | None]:
    """Repeat what the entry did when it was first applied, as recorded by a partition whose rows have it."""
    answer = decided.state.client_table.recorded(decided.share.client, decided.share.sequence, decided.stamp)
    if answer is None or answer[-1] != decided.stamp:
        return [None] * len(shares)  # it had to wait, or was decided before
    committed = shares[0].stamp if answer[0] == _WRITTEN else 0
    for each in shares:
        if each.is_ahead:
            continue
        if not each.state.is_redoing:
            _finish_share(each, _validated_writes(each), committed)
        elif committed:
            _write(each.state, _missing_writes(each.state, each.share, each.stamp), each.stamp, committed)
    return [None] * len(shares)


# ── open transactions ─────────────────────────────────────────────────────────────────────────────────────────────────


class Decided(msgspec.Struct, array_like=True, frozen=True, gc=False, tag="d"):
    """A transaction that took effect at `committed`, and the groups that need the decision."""

    client: int
    sequence: int
    committed: int
    participants: list[int]

    @property
    def id(self) -> TransactionId:
        return TransactionId(self.client, self.sequence)


_ROWS: Final[msgspec.msgpack.Decoder[Prepared | Decided]] = msgspec.msgpack.Decoder(Prepared | Decided)


class OpenTransactions:
    """The open transactions of one state."""

    def __init__(self, engine: Engine, data: int) -> None:
        """Load the rows. Raises Corruption."""
        self._data = data
        self.locks = PreparedLocks()
        self.decided: dict[TransactionId, Decided] = {}
        self._on_disk: set[TransactionId] = set()
        self._frozen: dict[TransactionId, Prepared | Decided] = {}
        for _, record in engine.scan(*table_range(TRANSACTION, data)):
            row = _ROWS.decode(verified_body(record, "open transaction"))
            self._on_disk.add(row.id)
            if isinstance(row, Prepared):
                self.locks.add(row)
            else:
                self.decided[row.id] = row

    def __bool__(self) -> bool:
        return bool(self.locks or self.decided)

    def __repr__(self) -> str:
        return f"<OpenTransactions {[*self.locks.prepared.values(), *self.decided.values()]}>"

    def freeze(self) -> None:
        """Select the present transactions for the flush."""
        self._frozen = {**self.locks.prepared, **self.decided}

    def put_frozen(self, batch: DiskBatch) -> None:
        """Write the rows of the selected transactions, and delete all others."""
        for gone in self._on_disk - self._frozen.keys():
            batch.delete(transaction_key(self._data, *gone))
        for transaction, row in self._frozen.items():
            if transaction not in self._on_disk:
                batch.put(transaction_key(self._data, *transaction), with_checksum(msgspec.msgpack.encode(row)))
        self._on_disk, self._frozen = set(self._frozen), {}


# ── admission ─────────────────────────────────────────────────────────────────────────────────────────────────────────


class Admission:
    """The leader's part of this, for one partition."""

    def __init__(self) -> None:
        self.locks = LockTable()
        self.is_transactional = False
        """Whether there was a transaction. Then a write may be applied later than it is committed."""
        self.committed = self.refused = 0
        """Transactions that the partition's log decided, and those that it refused."""

    def admit(self, share: PrepareRequest) -> None:
        """Admit the share of a transaction to the log. Raises TransactionConflict if it lost a lock, or would have
        to wait.
        """
        self.is_transactional = True
        if not self.locks.affects_commits:
            return  # the usual case: no transaction has taken a lock
        me = _id_of(share)
        if self.locks.is_wounded(me) or (not share.is_single_partition and self.is_locked_by_others(share)):
            raise TransactionConflict(KEY_IS_LOCKED)
        self.locks.commit(me)

    def is_locked_by_others(self, share: PrepareRequest) -> bool:
        """Return whether a running transaction has locked a key that this share writes."""
        return bool(self.locks.owners) and self.locks.blocks_write(keys_written(share), _id_of(share))

    def must_wait(self, batch: LogBatch, holds: PreparedLocks) -> bool:
        """Return whether a batch has to wait until a transaction releases its keys."""
        if not holds.prepared and not self.locks.owners:
            return False  # the usual case
        if isinstance(batch, PLAIN_BATCHES):
            return holds.blocks_any_write(batch.keys) or self.locks.blocks_write(batch.keys)
        if not isinstance(batch, PrepareRequest) or not batch.is_single_partition:
            return False  # other nodes wait for it
        return holds.conflicts_with(batch) or self.is_locked_by_others(batch)

    def on_validated(self, share: PrepareRequest, answers: Answers, now: Millis, *, is_counted: bool = True) -> None:
        """Release the locks of a validated share: its transaction is finished here, or prepared in the log."""
        if self.locks.owners and self.locks.has(_id_of(share)):
            self.locks.end(_id_of(share), now)
        if not is_counted:
            return
        happened = next(iter(answers))[0] == Status.WRITTEN
        self.committed += happened and not share.anchor
        self.refused += not happened

    def drop_locks(self) -> None:
        """Drop all locks, because the next leader does not have them."""
        self.locks = LockTable()


def _id_of(share: PrepareRequest) -> TransactionId:
    return TransactionId(share.client, share.sequence)
