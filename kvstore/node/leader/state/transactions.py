"""Applies the log entries of transactions to the state of one partition.

A transaction has a branch in each of its partitions, and the log of its primary partition decides it
(`kvstore/transactions/messages.py`). On every replica, `apply_batches.py` calls the function for each kind of entry:

    PrepareRequest     validate a branch; write it in a single partition or at the primary, elsewhere lock its keys
    Decision           write or discard the prepared branch, and unlock its keys
    DecisionQuery      answer with the primary's decision; a transaction without one is aborted permanently
    DecisionForgotten  delete decisions that every participant has

`branch.primary` is set only if a different partition decides. The primary partition's own branch has `participants`
instead, and that of a single partition has neither. Each function gets the first `timestamp` of its batch. A validated
write has its position in the branch as its `sequence`, and is stored at `timestamp + sequence`.

Answers are recorded in the client table, like those of all writes. So a branch that is logged twice, because its answer
was lost, gets the first answer and is not validated again. An answer ends with the timestamp at which it was decided:

    (WRITTEN, timestamp)         the branch was written or prepared
    (WRITTEN, committed, timestamp)  the transaction took effect at the timestamp `committed`, in all its partitions
    (ABORTED, 0, timestamp)      it was aborted
    (REUSED, 0, timestamp)       its id belongs to an operation with another fingerprint; this is not recorded
    (status, position, timestamp)   validation has failed at the check or command with that number

After a crash during a flush, entries are applied again (`rows/flush.py`): their answers are recorded already, and the
writes may be in the rows. A write is repeated if the row is older.
"""

from kvstore.core.write_status import Status
from kvstore.data_model.commands import SPARES_LOCK, Command, fingerprints_differ
from kvstore.node.leader.state.open_transactions import Decided
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.storage.answers import DECIDED, STATUS, CommandAnswer
from kvstore.transactions.locks import Prepared, TransactionId
from kvstore.transactions.messages import Decision, DecisionForgotten, DecisionQuery, PrepareRequest
from kvstore.transactions.validation import ValidationFailure, find_conflict, has_expired, writes_of

_WRITTEN = Status.WRITTEN.value
_ABORTED = Status.ABORTED.value
_REUSED = Status.REUSED.value


def apply_prepare(state: PartitionState, branch: PrepareRequest, timestamp: int) -> CommandAnswer | None:
    """Validate a branch. Then a participant locks its keys, and a primary or a single partition writes them.

    Return None if it has to wait for a prepared transaction. Only transactions of a single partition wait.
    """
    locks = state.open.locks
    prepared = locks.prepared.get(TransactionId(branch.client, branch.sequence))
    if prepared is not None:  # even if an interrupted flush has recorded a later answer
        if fingerprints_differ(prepared.fingerprint, branch.fingerprint):
            return (_REUSED, 0, timestamp)
        # A split has replaced its primary, and a retry names a child. That must not commit what this partition may
        # abort at any moment, because the former primary is gone.
        if branch.primary and branch.primary != prepared.primary:
            return (_ABORTED, 0, timestamp)
        return (_WRITTEN, prepared.timestamp)
    known = earlier_answer(state, branch, timestamp)
    if known is not None:
        return known
    if branch.is_single_partition and locks and locks.conflicts_with(branch):
        return None
    answer = _validate_and_accept(state, branch, timestamp)
    record_branch(state, branch, answer)
    return answer


def earlier_answer(
    state: PartitionState, request: PrepareRequest | DecisionQuery, timestamp: int
) -> CommandAnswer | None:
    """Return the answer for a transaction whose id is known; None for a new one."""
    known = state.client_table.known_answer(request.client, request.sequence, timestamp)
    if known is not None and state.client_table.is_reused(
        request.client, request.sequence, request.fingerprint, timestamp
    ):
        return (_REUSED, 0, timestamp)
    return known


def record_branch(state: PartitionState, branch: PrepareRequest, answer: CommandAnswer) -> None:
    """Record the answer to a branch that was validated."""
    state.client_table.window(branch.client).record_answer(branch.sequence, answer)
    if branch.fingerprint:
        state.client_table.record_fingerprint(branch.client, branch.sequence, branch.fingerprint, answer[DECIDED])


def validated_writes(
    state: PartitionState, branch: PrepareRequest, timestamp: int
) -> list[Command] | ValidationFailure:
    """Return what a branch writes, or why it is refused."""
    # The transaction may have read a value of a leaderless keyspace, which has expired since.
    if has_expired(branch, timestamp):
        return ValidationFailure(Status.CONFLICT.value, branch.operations)  # a position that names no key
    failure = find_conflict(branch, state.open.locks, state.rows)
    if failure is not None:
        return failure

    for position, command in enumerate(branch.commands, len(branch.checks) + len(branch.ranges)):
        if command.condition & SPARES_LOCK and state.rows.holds_lock(command.key):
            return ValidationFailure(Status.HOLDS_LOCK.value, position)
    return writes_of(branch, state.rows, timestamp, range(len(branch.commands)))


def _validate_and_accept(state: PartitionState, branch: PrepareRequest, timestamp: int) -> CommandAnswer:
    writes = validated_writes(state, branch, timestamp)
    if isinstance(writes, ValidationFailure):
        return (writes.status, writes.position, timestamp)
    _accept(state, branch, writes, timestamp)
    return (_WRITTEN, timestamp)


def _accept(state: PartitionState, branch: PrepareRequest, writes: list[Command], timestamp: int) -> None:
    """Lock the keys of a valid branch if another partition decides. Otherwise commit it."""
    transaction = TransactionId(branch.client, branch.sequence)
    if branch.primary:
        changed = {command.key for command in writes}
        reads = [key for key in branch.keys if key not in changed]  # a delete of a missing key depends on that, too
        ranges = [(each.start, each.end) for each in branch.ranges]
        held = Prepared(
            *transaction, branch.primary, timestamp, reads, ranges, writes, branch.fingerprint, branch.valid_until
        )
        state.open.locks.add(held)
        return
    write_commands(state, writes, timestamp, timestamp)
    if branch.participants:  # this is the primary, which keeps the decision until they all have it
        state.open.decided[transaction] = Decided(*transaction, timestamp, branch.participants, branch.fingerprint)


def write_commands(state: PartitionState, writes: list[Command], timestamp: int, committed: int) -> None:
    for command in writes:
        state.rows.put(command, timestamp + command.sequence, committed)


def redo_prepare(state: PartitionState, branch: PrepareRequest, timestamp: int) -> CommandAnswer | None:
    """Repeat what `apply_prepare` did when it was first applied, as far as the rows do not have it."""
    answer = state.client_table.recorded(branch.client, branch.sequence, timestamp)
    if answer == (_WRITTEN, timestamp) or _was_aborted_later(state, branch, answer, timestamp):
        _accept(state, branch, missing_writes(state, branch, timestamp), timestamp)
    return answer


def missing_writes(state: PartitionState, branch: PrepareRequest, timestamp: int) -> list[Command]:
    """Return the writes of an accepted branch that the rows do not have yet."""
    missing: dict[bytes, list[int]] = {}
    for position, command in enumerate(branch.commands):
        if state.rows.row_timestamp(command.key) < timestamp + position:
            missing.setdefault(command.key, []).append(position)

    made = [writes_of(branch, state.rows, timestamp, positions) for positions in missing.values()]
    # A ValidationFailure is an update of a key that was deleted since, and left no row: that deletion is redone, too.
    redone = [write for writes in made if not isinstance(writes, ValidationFailure) for write in writes]
    return sorted(redone, key=lambda write: write.sequence)


def _was_aborted_later(
    state: PartitionState, branch: PrepareRequest, answer: CommandAnswer | None, timestamp: int
) -> bool:
    """Return whether the branch has to be prepared again, although a later abort has replaced its recorded answer."""
    if not branch.primary or answer is None:
        return False
    is_aborted_later = answer[STATUS] == _ABORTED and answer[DECIDED] > timestamp
    return is_aborted_later and TransactionId(branch.client, branch.sequence) not in state.open.locks.prepared


def apply_decision(state: PartitionState, decision: Decision, timestamp: int) -> CommandAnswer:
    """Apply a decision. Whatever the answer is, the transaction is finished for this participant."""
    transaction = TransactionId(decision.client, decision.sequence)
    prepared = state.open.locks.prepared.get(transaction)
    if prepared is not None and fingerprints_differ(prepared.fingerprint, decision.fingerprint):
        return (_REUSED, 0, timestamp)  # the prepared transaction is another one, and may have committed

    state.open.locks.remove(transaction)
    if not decision.committed:
        answer = (_ABORTED, 0, timestamp)
        if not state.is_redoing and (
            prepared is not None or state.client_table.known_answer(*transaction, timestamp) is None
        ):
            # This refuses a branch that was sent before the decision and is logged after it.
            state.client_table.window(transaction.client).record_answer(transaction.sequence, answer)
        return answer

    if prepared is not None:
        writes = decision.commands
        if state.is_redoing:
            # An interrupted flush has written the keys whose rows have this timestamp, or a later one.
            writes = [
                command for command in writes if state.rows.row_timestamp(command.key) < timestamp + command.sequence
            ]
        write_commands(state, writes, timestamp, decision.committed)
    return (_WRITTEN, decision.committed, timestamp)


def apply_decision_query(state: PartitionState, query: DecisionQuery, timestamp: int) -> CommandAnswer:
    """Return the decision. If there is none yet, the transaction is aborted."""
    transaction = TransactionId(query.client, query.sequence)
    decided = state.open.decided.get(transaction)
    if decided is not None:
        if fingerprints_differ(decided.fingerprint, query.fingerprint):
            return (_REUSED, 0, timestamp)
        return (_WRITTEN, decided.committed, timestamp)
    if state.is_redoing:
        return (_ABORTED, 0, timestamp)  # no participant waits for it
    answer = earlier_answer(state, query, timestamp)
    if answer is None:
        answer = (_ABORTED, 0, timestamp)
        state.client_table.window(transaction.client).record_answer(transaction.sequence, answer)
    return answer


def apply_decision_forgotten(state: PartitionState, forgotten: DecisionForgotten, timestamp: int) -> CommandAnswer:
    """Delete decisions.

    An entry that names none asks whether any are left. If so, it gets ABORTED with the commit timestamp of the oldest.
    """
    if not forgotten.transactions and state.open.decided:
        return (_ABORTED, min(each.committed for each in state.open.decided.values()), timestamp)
    for transaction in forgotten.transactions:
        state.open.decided.pop(TransactionId(*transaction), None)
    return (_WRITTEN, timestamp)
