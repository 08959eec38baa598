"""A fake cluster with transactions: old versions of each partition, branches validated in turn, and locks.

No request waits for a lock: an older transaction takes it over, and a younger one is refused at once.
"""

from dataclasses import dataclass, field

import msgspec

from kvstore.core.errors import TransactionConflict
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Command, Kind, Result, StoredValue, encode
from kvstore.replication.crdt.ordered_updates import value_after
from kvstore.transactions.messages import (
    Branches,
    CommitBatch,
    CommitRequest,
    LockGrant,
    LockRequest,
    PrepareRequest,
    Release,
    decode_any,
    decode_lock_batch,
    decode_lock_request,
    digest_of,
)
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.fake_cluster import Answer, FakeCluster, FakeNode, FakePartition, page_of


@dataclass
class FakeLockTable:
    """The holder of each key, and the start of that transaction."""

    holders: dict[bytes, dict[tuple[int, int], int]] = field(default_factory=dict)
    exclusive: set[bytes] = field(default_factory=set)
    wounded: set[tuple[int, int]] = field(default_factory=set)

    def take(self, key: bytes, request: LockRequest, started: int) -> None:
        """Raises TransactionConflict if an older one has it."""
        name, holders = (request.client, request.sequence), self.holders.setdefault(key, {})
        others = {other: since for other, since in holders.items() if other != name}
        if name in self.wounded or (others and (request.exclusive or key in self.exclusive)):
            if name in self.wounded or min(others.values()) < started:
                raise TransactionConflict(f"{key!r} is held by an older transaction", key=key)
            self.wounded |= set(others)
            self.release(*others)
        holders[name] = started
        if request.exclusive:
            self.exclusive.add(key)

    def release(self, *names: tuple[int, int]) -> None:
        for key, holders in self.holders.items():
            for name in names:
                holders.pop(name, None)
            if not holders:
                self.exclusive.discard(key)

    @property
    def held(self) -> set[bytes]:
        return {key for key, holders in self.holders.items() if holders}


class TransactionalCluster(FakeCluster):
    """All its partitions have one clock."""

    def __init__(self, partitions: int = 4) -> None:
        self.now = 1_000
        self.locks = FakeLockTable()
        self.ended: list[Branches | Release] = []
        """The commits and releases that transactions sent, in order."""
        super().__init__(partitions=partitions)

    def put(self, key: bytes, value: bytes, keyspace: str = "default") -> None:
        """Write as another client."""
        partition_id = self.partition_of(key, keyspace)
        self.now += 1
        partition_id.rows[key] = (self.now, value)
        partition_id.log.append((self.now, key, value))

    def delete(self, key: bytes) -> None:
        """Delete as another client."""
        partition_id = self.partition_of(key)
        self.now += 1
        del partition_id.rows[key]
        partition_id.log.append((self.now, key, None))

    def execute(self, node: FakeNode, partition: FakePartition, call: pb.Call) -> pb.Reply:
        if call.WhichOneof("body") == "write":
            return self._write(node, partition, call)
        reply = super().execute(node, partition, call)
        reply.receipt.stamp = self.now
        if call.read.lock and call.read.spans:
            requests = zip(call.read.keys, decode_lock_batch(call.read.lock), strict=True)
            reply.versions = encode([self._grant(partition, key, request) for key, request in requests])
        return reply

    def serve(self, node: FakeNode, call: pb.Call) -> Answer:
        if call.read.lock and not call.read.spans:
            request = decode_lock_request(call.read.lock)
            try:
                for key in call.read.keys:
                    self.locks.take(key, request, request.started or self.now)
            except TransactionConflict as error:
                return error
        return super().serve(node, call)

    def _grant(self, partition: FakePartition, key: bytes, request: LockRequest) -> LockGrant | None:
        """Take one lock of a batch; None makes the client ask for it alone."""
        started = request.started or self.now
        try:
            self.locks.take(key, request, started)
        except TransactionConflict:
            return None
        return LockGrant(started, StoredValue(*partition.rows[key]) if key in partition.rows else None)

    def _write(self, node: FakeNode, partition: FakePartition, call: pb.Call) -> pb.Reply:
        reply = pb.Reply(receipt=pb.Receipt(mode="leader", group=partition.number, node=node.name, stamp=self.now))
        match batch := decode_any(call.write.commands):
            case Release():
                self.ended.append(batch)
                self.locks.release((batch.client, batch.sequence))
            case PrepareRequest():
                reply.results = encode([self._commit({partition.number: batch})])
            case CommitRequest():
                branches = {number: decode_any(data) for number, data in batch.branches}
                reply.results = encode([self._commit(branches)])
            case CommitBatch():
                reply.results = encode([self._commit(branches) for branches in batch.transactions])
            case _:
                partition.timestamp = self.now
                reply = super().execute(node, partition, call)
                self.now = partition.timestamp
        return reply

    def _commit(self, branches: Branches) -> Result:
        placed = [(self.partitions[number], branch) for number, branch in branches.items()]
        primary, first = placed[0]
        name = (first.client, first.sequence)
        self.ended.append(branches)
        self.locks.release(name)
        if name not in primary.answers:
            primary.answers[name] = self._end(placed)
        return primary.answers[name]

    def _end(self, branches: list[tuple[FakePartition, PrepareRequest]]) -> Result:
        for place, branch in branches:
            found = judged(place, branch)
            if found is not None:
                return Result(Status.CONFLICT, found) if len(branches) == 1 else Result(Status.CONFLICT, 0)
        self.now += 1
        for place, branch in branches:
            for command in branch.commands:
                refusal = self._apply(place, command)
                if refusal is not None:
                    return refusal
        return Result(Status.WRITTEN, self.now)

    def _apply(self, partition: FakePartition, command: Command) -> Result | None:
        if command.kind == Kind.DELETE:
            if partition.rows.pop(command.key, None) is not None:
                partition.log.append((self.now, command.key, None))
            return None
        value: object = command.value
        if command.kind == Kind.UPDATE:
            value = value_after(partition.rows.get(command.key, (0, None))[1], command.value, self.now, 1 << 20)
            if not isinstance(value, bytes):
                return Result(value.status, 0, context=command.key)  # type: ignore[union-attr]
        assert isinstance(value, bytes)
        partition.rows[command.key] = (self.now, value)
        partition.log.append((self.now, command.key, value))
        return None


def judged(partition: FakePartition, branch: PrepareRequest) -> int | None:
    """Return the position of the first check that fails; None if all hold."""
    timestamps = {key: timestamp for key, (timestamp, _) in partition.rows.items()}
    for place, check in enumerate(branch.checks):
        if timestamps.get(check.key, 0) != check.timestamp:
            return place
    for place, what in enumerate(branch.ranges, len(branch.checks)):
        rows = msgspec.msgpack.decode(page_of(partition, pb.Page(start=what.start, end=what.end)).rows)
        if digest_of((key, timestamp) for key, timestamp, _ in rows) != what.digest:
            return place
    for place, command in enumerate(branch.commands, len(branch.checks) + len(branch.ranges)):
        if branch.snapshot and timestamps.get(command.key, 0) > branch.snapshot:
            return place
    return None
