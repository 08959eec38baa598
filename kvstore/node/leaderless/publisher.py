"""Publishes committed intents to the replicas of their leaderless keyspace, and then deletes them (`core/intents.py`).

The leader of a partition of intents does so on two occasions:

* A linearizable read of an intent is answered only when it is published. Clients send one after their commit.
* A *sweep* looks for the intents whose clients have not done so.

Each step may be repeated, also by two nodes at once. After a failure the client or the next sweep begins again.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from kvstore.core import causality
from kvstore.core.commands import Command, CommandBatch, Condition, Kind, StoredRow, StoredValue, encode
from kvstore.core.errors import Corruption, NotReady
from kvstore.core.ids import GroupId, Millis
from kvstore.core.intents import decode_intent, is_delete
from kvstore.core.transaction_messages import Publication
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leader.txn.transaction_coordinator import OnAnswers, TransactionCoordinators
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.messages import Answer, Failure, Found, ReadLevel, ReadRequest, WriteRequest, Written
from kvstore.node.step_output import StepOutput
from kvstore.placement.keyspaces import Keyspace

SWEEP_INTERVAL_MS: Final = 500
"""Between two pages of one partition. Clients have this long to ask for the publication themselves."""
SWEEP_ROWS: Final = 2_000
SWEEP_BYTES: Final = 4 << 20
BATCH_BYTES: Final = 256 << 10

_ROWS: Final = msgspec.msgpack.Decoder(list[StoredValue | None])


@dataclass(slots=True)
class _Sweep:
    """The passes over one partition. The stamps are those of its state."""

    due_at: int = 0
    cursor: bytes = b""
    is_publishing: bool = False
    last_page_stamp: int = 0
    empty_stamp: int | None = None
    """The stamp at which the latest pass began, unless it has found an intent."""


class Publisher:
    """Works for the partitions of intents that this node leads. `client` is the id of its deletes."""

    def __init__(self, replicas: Replicas, requests: TransactionCoordinators, client: int) -> None:
        self._replicas = replicas
        self._requests = requests
        self._client = client
        self._sequence = 1
        self._sweeps: dict[LeaderPartition, _Sweep] = {}

    def read(self, out: StepOutput, handle: int, request: ReadRequest, intents: Keyspace) -> None:
        """Publish the intents of these keys, and answer that there are none."""

        def on_read(out: StepOutput, found: Answer) -> None:
            if not isinstance(found, Found):
                out.reply(handle, found)
                return
            pairs = dict(zip(request.keys, _ROWS.decode(found.versions), strict=True))
            rows = [StoredRow(key, row.stamp, row.value) for key, row in pairs.items() if row is not None]
            self._publish(out, intents, rows, partial(on_end, found))

        def on_end(found: Found, out: StepOutput, answers: Sequence[Answer]) -> None:
            if (failure := _first_failure(answers)) is not None:
                out.reply(handle, Failure.of(NotReady(f"a commit is not published yet: {failure.message}")))
                return
            # The client's next snapshot must include the deletes, or its commit would conflict with them.
            stamp = max(each.receipt.stamp for each in (found, *answers) if isinstance(each, Found | Written))
            out.reply(handle, Found(encode([None] * len(request.keys)), replace(found.receipt, stamp=stamp)))

        self._requests.ask(out, replace(request, level=ReadLevel.DEFAULT), on_read)

    def on_heartbeat(self, out: StepOutput) -> None:
        """Read one page, of the partition that has waited longest."""
        self._sweeps = {each: self._sweeps.get(each) or _Sweep() for each in self._led_partitions()}
        for partition, sweep in sorted(self._sweeps.items(), key=lambda each: each[1].due_at):
            if sweep.due_at <= out.now.monotonic and not sweep.is_publishing and self._sweep(out, partition, sweep):
                sweep.due_at = Millis(out.now.monotonic + SWEEP_INTERVAL_MS)
                return

    def _led_partitions(self) -> list[LeaderPartition]:
        keyspaces = self._replicas.metadata.keyspaces
        hidden = filter(None, map(keyspaces.intents_of, keyspaces.with_own_replicas))
        partitions = (self._replicas.partition(each.group) for intents in hidden for each in intents.partitions)
        return [each for each in partitions if isinstance(each, LeaderPartition) and each.raft.is_leader]

    def _sweep(self, out: StepOutput, partition: LeaderPartition, sweep: _Sweep) -> bool:
        """Publish the overdue intents of the next page. Return False if there was nothing to read."""
        state = partition.state
        if state is None or not state.rows.is_consistent or (not sweep.cursor and sweep.empty_stamp == state.stamp):
            return False
        try:
            page, resume = state.rows.page(sweep.cursor, b"", SWEEP_ROWS, SWEEP_BYTES, False, may_be_empty=True)
        except Corruption as error:
            self._replicas.touch(partition.carrier.group)
            partition.carrier.on_damaged_read(out, error)
            return True
        if page:
            sweep.empty_stamp = None
        elif not sweep.cursor:
            sweep.empty_stamp = state.stamp
        overdue = [row for each in page if (row := StoredRow(*each[:3])).stamp <= sweep.last_page_stamp]
        sweep.cursor = resume
        sweep.last_page_stamp = state.stamp
        sweep.is_publishing = True

        def on_end(out: StepOutput, answers: Sequence[Answer]) -> None:
            sweep.is_publishing = False

        self._publish(out, partition.keyspace, overdue, on_end)
        return True

    def _publish(self, out: StepOutput, intents: Keyspace, rows: list[StoredRow], on_end: OnAnswers) -> None:
        """Publish intents, and delete those that a majority has. `on_end` gets the failures and the deletes."""
        keyspaces = self._replicas.metadata.keyspaces
        present = keyspaces.by_id(intents.id)  # after a drop, another keyspace may have the name of the owner
        batches = [] if present is None else _to_publish(keyspaces.owner_of(present), rows)

        def on_published(out: StepOutput, answers: Sequence[Answer]) -> None:
            ends = zip(batches, answers, strict=True)
            stored = [row for (_, batch), answer in ends if _is_stored(answer) for row in batch]
            failures = [each for each in answers if isinstance(each, Failure)]
            self._requests.ask_all(
                out, self._deletes(intents, stored), lambda out, more: on_end(out, [*failures, *more])
            )

        self._requests.ask_all(
            out, [WriteRequest(group, _publication_of(batch)) for group, batch in batches], on_published
        )

    def _deletes(self, intents: Keyspace, rows: list[StoredRow]) -> list[WriteRequest]:
        """Leave out the keys that a transaction has locked: it replaces their intents, or a sweep finds them."""
        requests = []
        for group, batch in _in_batches(intents, rows):
            partition = self._replicas.partition(group)
            if not isinstance(partition, LeaderPartition):
                continue
            locks = zip(batch, partition.are_locked(row.key for row in batch), strict=True)
            free = enumerate((row for row, is_locked in locks if not is_locked), self._sequence)
            if commands := [_delete_of(sequence, row) for sequence, row in free]:
                deletes = CommandBatch(self._client, self._sequence, False, commands)
                requests.append(WriteRequest(group, encode(deletes)))
                self._sequence += len(commands)
        return requests


def _to_publish(owner: Keyspace, rows: list[StoredRow]) -> list[tuple[GroupId, list[StoredRow]]]:
    """Deletes get batches of their own, which a full disk accepts."""
    deletes = [row for row in rows if is_delete(row.value)]
    puts = [row for row in rows if not is_delete(row.value)]
    return _in_batches(owner, deletes) + _in_batches(owner, puts)


def _in_batches(keyspace: Keyspace, rows: list[StoredRow]) -> list[tuple[GroupId, list[StoredRow]]]:
    """Divide rows by their partitions in a keyspace, and by size."""
    batches: defaultdict[tuple[int, int], list[StoredRow]] = defaultdict(list)
    sizes: defaultdict[int, int] = defaultdict(int)
    for row, number in zip(rows, keyspace.partitions_of(row.key for row in rows), strict=True):
        sizes[number] += len(row.key) + len(row.value)
        batches[number, sizes[number] // BATCH_BYTES].append(row)
    return [(keyspace.partitions[number].group, batch) for (number, _), batch in batches.items()]


def _publication_of(rows: list[StoredRow]) -> bytes:
    return encode(
        Publication([(row.key, causality.encode(decode_intent(row.value).record(row.stamp))) for row in rows])
    )


def _delete_of(sequence: int, row: StoredRow) -> Command:
    """The condition spares the intent of a later transaction."""
    return Command(sequence, Kind.DELETE.value, row.key, b"", Condition.STAMP.value, row.stamp)


def _is_stored(answer: Answer) -> bool:
    return isinstance(answer, Written)


def _first_failure(answers: Sequence[Answer]) -> Failure | None:
    return next((each for each in answers if isinstance(each, Failure)), None)
