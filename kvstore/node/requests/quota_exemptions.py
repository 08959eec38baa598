"""Lets writes that do not grow the live data pass a quota, so that a full queue drains and a lease can be renewed.

The rows that a write replaces may be on other nodes: those of a two-phase commit, or of a leaderless transaction. So
they are read only after the quota has refused the write, by internal requests. If the write adds no more than it
removes (`upkeep/growth.py`), the node sends it again with the keyspace among its `quota_exemptions`. So it does with
the state of a consumer group that has not caused the shortage (`upkeep/group_shares.py`).
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from kvstore.clocks.causality import EMPTY_VERSIONS
from kvstore.clocks.encoding import decode
from kvstore.core.errors import KvError, NotReady, StorageFull, reason_of
from kvstore.core.ids import PartitionId
from kvstore.core.request_failures import before_any_change
from kvstore.core.staged_names import owner_name
from kvstore.data_model.commands import StoredValue
from kvstore.node.leader.transactions.transaction_coordinator import OnVerdict, TransactionCoordinators
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import Answer, Failure, Found, ReadLevel, ReadRequest, WriteRequest
from kvstore.node.upkeep.growth import AtomicWrites, Growth, Row, atomic_parts
from kvstore.node.upkeep.quota_meter import QuotaMeter
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.transactions.coordinator import Coordinator
from kvstore.transactions.messages import (
    PLAIN_BATCHES,
    CommitBatch,
    CommitRequest,
    PrepareRequest,
    decode_any,
)

_VALUES: Final = msgspec.msgpack.Decoder(list[StoredValue | None])
_RECORDS: Final = msgspec.msgpack.Decoder(list[bytes | None])


class QuotaExemptions:
    """Keeps no state: a request that is lost with this node is repeated by its client."""

    def __init__(self, replicas: Replicas, requests: TransactionCoordinators, meter: QuotaMeter) -> None:
        self._meter = meter
        self._replicas = replicas
        self._requests = requests

    def on_refused(self, out: StepOutput, request_id: int, request: WriteRequest, refusal: StorageFull) -> None:
        """Answer a write that a quota has refused, or send it again. Raises KvError."""
        with before_any_change:
            parts = self._parts_of(request, refusal.quota_of)

        def relay(out: StepOutput, answer: Answer) -> None:
            out.reply(request_id, answer)

        def on_verdict(out: StepOutput, error: KvError | None) -> None:
            if error is None:
                exempt = replace(request, quota_exemptions=(*request.quota_exemptions, refusal.quota_of))
                self._requests.ask(out, exempt, relay)
            else:
                relay(out, Failure.of(error))

        self._weigh(out, parts, refusal, on_verdict)

    def weigh_commit(
        self,
        out: StepOutput,
        branches: Mapping[PartitionId, PrepareRequest],
        refusal: StorageFull,
        on_verdict: OnVerdict,
    ) -> None:
        """Decide about a two-phase commit whose writes to one partition a quota has refused."""
        self._weigh(out, [self._writes_in(refusal.quota_of, branches)], refusal, on_verdict)

    def _parts_of(self, request: WriteRequest, name: str) -> list[AtomicWrites]:
        """Return the writes of a request to the keyspace with this name; none if the request has only some of them."""
        batch = decode_any(request.commands)
        if isinstance(batch, PLAIN_BATCHES):
            return atomic_parts(batch)
        if isinstance(batch, CommitBatch):
            return [self._writes_in(name, dict(branches.items())) for branches in batch.transactions]
        if isinstance(batch, CommitRequest):
            return [self._writes_in(name, Coordinator.of(request.group, batch).branches)]
        if isinstance(batch, PrepareRequest) and batch.is_single_partition:
            return [self._writes_in(name, {request.group: batch})]
        return []

    def _writes_in(self, name: str, branches: Mapping[PartitionId, PrepareRequest]) -> AtomicWrites:
        own = [branch for partition_id, branch in branches.items() if self._name_of(partition_id) == name]
        commands = [command for branch in own for command in branch.commands]
        checks = [check for branch in own for check in branch.checks]

        # An older snapshot may have larger rows, so it counts only if every branch is validated against it.
        snapshots = {branch.snapshot for branch in own}
        snapshot = snapshots.pop() if len(snapshots) == 1 else 0
        return AtomicWrites(commands, checks, snapshot, is_transaction=True)

    def _name_of(self, partition: PartitionId) -> str:
        place = self._replicas.metadata.keyspaces.place_of(partition)
        return "" if place is None else owner_name(place.keyspace.name)

    def _weigh(self, out: StepOutput, parts: list[AtomicWrites], refusal: StorageFull, on_verdict: OnVerdict) -> None:
        """Read the rows that the writes replace. Then call `on_verdict` with None if they may pass, or an error."""
        keyspace = self._replicas.metadata.keyspaces.get(refusal.quota_of)
        if keyspace is None or not any(part.commands for part in parts):
            on_verdict(out, refusal)
            return
        reads = _reads_of(keyspace, parts)

        def on_read(out: StepOutput, answers: Sequence[Answer]) -> None:
            verdict: KvError | None = None
            try:
                with before_any_change:
                    growth = Growth(keyspace.settings, _rows_of(keyspace, reads, answers, refusal), out.now.wall)
                    _check_growth(growth, parts, partial(self._meter.has_room_in_share, keyspace), refusal)
            except KvError as error:
                verdict = error
            on_verdict(out, verdict)

        self._requests.ask_all(out, reads, on_read)


def _reads_of(keyspace: Keyspace, parts: list[AtomicWrites]) -> list[ReadRequest]:
    keys = list(dict.fromkeys(command.key for part in parts for command in part.commands))
    by_partition: defaultdict[PartitionId, list[bytes]] = defaultdict(list)
    for key, number in zip(keys, keyspace.partitions_of(keys), strict=True):
        by_partition[keyspace.partitions[number].id].append(key)

    as_of = 0
    if keyspace.settings.mode != "leader":
        level = ReadLevel.DEFAULT
    elif len(parts) == 1 and parts[0].snapshot:  # it commits only if its keys are as they were then
        level = ReadLevel.SNAPSHOT
        as_of = parts[0].snapshot
    else:  # a linearizable read would wait for the decision of the very transaction that is weighed
        level = ReadLevel.LEADER
    return [ReadRequest(partition_id, some, level, as_of=as_of) for partition_id, some in by_partition.items()]


def _rows_of(
    keyspace: Keyspace, reads: list[ReadRequest], answers: Sequence[Answer], refusal: StorageFull
) -> dict[bytes, Row]:
    """Return the rows that were read. If a read has failed, raise NotReady if a retry may help, or else `refusal`."""
    rows: dict[bytes, Row] = {}
    for read, answer in zip(reads, answers, strict=True):
        if isinstance(answer, Failure) and answer.retryable:
            raise NotReady(f"the keyspace is at its quota, and its keys cannot be read: {reason_of(answer.error())}")
        if not isinstance(answer, Found):
            raise refusal

        found: Sequence[Row]
        if keyspace.settings.mode == "leader":
            found = _VALUES.decode(answer.versions)
        else:
            found = [decode(record) if record else EMPTY_VERSIONS for record in _RECORDS.decode(answer.versions)]
        rows.update(zip(read.keys, found, strict=True))
    return rows


def _check_growth(
    growth: Growth, parts: list[AtomicWrites], has_room: Callable[[bytes], bool], refusal: StorageFull
) -> None:
    """Raise StorageFull if any part grows the data, and has a key without room beyond the quota.

    If others do not, its fact `is_partial` makes the client divide the batch.
    """
    growing = [growth.grows(part) and not all(has_room(each.key) for each in part.commands) for part in parts]
    if all(growing):
        raise refusal
    if any(growing):
        raise StorageFull(str(refusal), **refusal.facts, is_partial=1)
