"""The reads and commits of causal transactions. Those of concurrent transactions in one partition share a call.

All clients try the leaders of a multileader partition in the same order (`partitioning/commit_order.py`). Calls prefer
the first leader, because transactions at different leaders cannot detect their conflicts.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from kvstore.client.routes.request_modes import WriteMode
from kvstore.client.routes.routing import Route
from kvstore.client.routes.session_state import SessionTracker
from kvstore.client.rpc.request_batch import READ_BYTES_MAX, RequestBatch, copy_error
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.transactions.requests import SharedCall
from kvstore.client.values.records import Receipt
from kvstore.core.errors import (
    Corruption,
    KvError,
    MalformedFrame,
    NoLeader,
    NotConnected,
    NotReady,
    OutcomeUnknown,
    StorageFull,
)
from kvstore.core.ids import OperationId, PartitionId
from kvstore.data_model.commands import Command, Kind, decode_results, encode
from kvstore.transactions.causal_commits import CausalCommit, CausalCommits
from kvstore.v1 import kv_pb2 as pb

_RECORDS = msgspec.msgpack.Decoder(list[bytes | None])
FIRST_LEADER_WAIT_S: Final = 2.0
"""Seconds for which a call insists on a first leader that is silent or not ready. The nodes usually notice its
failure earlier.
"""


class CallPath(NamedTuple):
    """The way that a call has taken. The next call of its transaction takes it, too: a commit gets only one attempt."""

    node: str = ""
    to_first_leader: bool = True


class Read(NamedTuple):
    """Its result is the records of `keys` and the digests of `earlier`, all of one instant."""

    keys: list[bytes]
    earlier: list[bytes]


class Commit(NamedTuple):
    """Its result is that of each command, and the receipt."""

    commands: list[Command]
    checks: list[tuple[bytes, bytes]]


class CausalCall[T](SharedCall[T]):
    """Operations with the same partition and options. After a split of the keyspace they fail with WrongPartition.

    Each future gets its result and the `CallPath`.
    """

    __slots__ = ("_follows_read", "mode", "path")

    spans = False
    proves_leader = False
    prefers_first_leader = True

    def __init__(
        self,
        runtime: ClientRuntime,
        route: Route,
        partition_id: PartitionId,
        deadline: float,
        mode: WriteMode,
        path: CallPath,
    ) -> None:
        super().__init__(runtime, route, partition_id, deadline)
        self.mode = mode
        self.path = path
        self.node = path.node
        self._follows_read = bool(path.node)

    @property
    def precedes_commits(self) -> bool:
        return not self.is_write

    @property
    def continues_work(self) -> bool:
        return self._follows_read

    def takes(self, mode: WriteMode, path: CallPath, size: int) -> bool:
        return self.mode == mode and self.path == path and self.size + size <= self.bytes_max

    def split_for(self, error: KvError) -> Sequence[RequestBatch]:
        may_concern_one = not error.retryable or isinstance(error, Corruption | StorageFull)
        return self.split_by_partition() if may_concern_one and len(self.futures) > 1 else ()

    def _call_for(self, operation: T, deadline: float) -> RequestBatch:
        part = type(self)(self._runtime, self.route, self.partition_id, deadline, self.mode, self.path).with_only(
            operation
        )
        part.size = self.size // self.count
        return part

    def _address(self, body: pb.Read | pb.Write) -> None:
        self.seal()
        self.path = CallPath(self.node, self.path.to_first_leader and self._insists_on_first_leader())
        body.to_first_leader = self.path.to_first_leader
        if self.mode.session is not None:
            self.mode.session.add_requirements(self, body)

    def _insists_on_first_leader(self) -> bool:
        """Return False if the program has chosen a node, or if that leader has refused the call or takes too long."""
        if self._runtime.cluster_map.only_node:
            return False
        if not self.avoid or not self.first_sent:
            return True
        wait_s = min(FIRST_LEADER_WAIT_S, (self.deadline - self.first_sent) / 2)
        # A leader that has just started refuses calls for a moment, and then serves those of other clients.
        may_serve_soon = isinstance(self.last_error, NotConnected | NoLeader | NotReady | OutcomeUnknown)
        return may_serve_soon and self._runtime.clock() < self.first_sent + wait_s

    def _finish(self, results: Sequence[Any], receipt: pb.Receipt) -> None:
        if self.mode.session is not None:
            self.mode.session.on_receipt(self, receipt)
        path = CallPath(self.node, self.path.to_first_leader)
        self._set_results([(result, path) for result in results])


class ReadsCall(CausalCall[Read]):
    __slots__ = ()

    bytes_max = READ_BYTES_MAX

    def fill(self, call: pb.Call) -> None:
        earlier = [key for each in self._operations for key in each.earlier]
        call.read.keys.extend([key for each in self._operations for key in each.keys] + earlier)
        call.read.digests = len(earlier)
        self._address(call.read)

    def settle(self, reply: pb.Reply) -> None:
        try:
            found = _RECORDS.decode(reply.versions)
        except msgspec.DecodeError as error:
            raise MalformedFrame(f"invalid response to a read: {error}") from error
        sizes = [len(each.keys) for each in self._operations]
        parts = _divide(found, sizes + [len(each.earlier) for each in self._operations])
        self.route.update_value_size(len(reply.versions) // sum(sizes))
        self._finish(list(zip(parts[: len(sizes)], parts[len(sizes) :], strict=True)), reply.receipt)


class CommitsCall(CausalCall[Commit]):
    """Commits. They are not resent if they may have run: another leader would commit again, or see a false conflict."""

    __slots__ = ()

    is_write = True
    is_unretriable = True
    bytes_max = 256 << 10  # fewer operations than a node accepts in one batch

    def fill(self, call: pb.Call) -> None:
        ids = self._runtime.operation_ids
        commands = [command for each in self._operations for command in each.commands]
        transactions = [CausalCommit(len(each.commands), each.checks) for each in self._operations]
        call.write.commands = encode(CausalCommits(ids.client, 0, True, commands, transactions))
        call.write.acks = self.mode.acks  # type: ignore[assignment]  # the number of an enum
        call.write.write_quorum = self.mode.quorum
        self._address(call.write)
        if not call.write.after:
            self._require_own_writes([each.key for each in commands if each.kind == Kind.DELETE], call.write)

    def _require_own_writes(self, deleted: list[bytes], body: pb.Write) -> None:
        """Let the leader wait for this client's writes of these keys, if it may lack them (`seen_positions.py`)."""
        positions = self._runtime.seen_positions
        unconfirmed = [write for key in deleted if (write := positions.unconfirmed_write(self.route, key))]
        if unconfirmed:
            session = SessionTracker()
            for position, _ in unconfirmed:
                session.state.record_position(self.partition_id, position)
            session.add_requirements(self, body)

    def settle(self, reply: pb.Reply) -> None:
        parts = _divide(decode_results(reply.results), [len(each.commands) for each in self._operations])
        receipt = Receipt.of(reply.receipt)
        self._finish([(part, receipt) for part in parts], reply.receipt)

    def written_keys(self) -> Sequence[bytes]:
        return [command.key for each in self._operations for command in each.commands]

    def error_at(self, position: int, error: KvError) -> KvError:
        first = self._operations[position].commands[0]
        operation = OperationId(self._runtime.operation_ids.client, first.sequence)
        return copy_error(error, key=error.key or first.key, operation=str(operation))


def _divide[T](answers: list[T], sizes: list[int]) -> list[list[T]]:
    if len(answers) != sum(sizes):
        raise MalformedFrame(f"{len(answers)} answers for {sum(sizes)} keys")
    remaining = iter(answers)
    return [list(islice(remaining, size)) for size in sizes]
