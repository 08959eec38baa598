"""The codecs of those messages between leaderless replicas that need more than a copy of their fields."""

from kvstore.core.errors import MalformedFrame
from kvstore.core.ids import NodeId
from kvstore.replication.copied_operations import OperationRun
from kvstore.replication.leaderless.messages import (
    Collect,
    LeavesListed,
    OperationsFetched,
    Propose,
    Pull,
    Store,
    Superseded,
)
from kvstore.v1 import peer_pb2 as pb
from kvstore.wire.fields import Codec, derive_codec, put_records, read_records


def _put_store(to: pb.Store, message: Store) -> None:
    to.id = message.id
    to.owner = message.owner
    to.tag = message.gc_epoch
    put_records(to, message.records)
    if message.replaced is not None:
        _put_replaced(to.replaced, message.replaced)


def _store_of(it: pb.Store) -> Store:
    replaced = _replaced_of(it.replaced) if it.HasField("replaced") else None
    return Store(it.id, read_records(it), NodeId(it.owner), it.tag, replaced)


def _put_replaced(to: pb.Superseded, replaced: Superseded) -> None:
    to.has_siblings = replaced.has_siblings
    to.digests.extend(replaced.digests)
    to.runs.extend([number for run in replaced.runs for number in run])


def _replaced_of(it: pb.Superseded) -> Superseded:
    return Superseded(list(it.digests), _runs_of(list(it.runs)), it.has_siblings)


def _runs_of(numbers: list[int]) -> list[OperationRun]:
    if len(numbers) % 4:
        raise MalformedFrame(f"{len(numbers)} numbers do not encode runs of operations")
    return list(zip(*[iter(numbers)] * 4, strict=True))


def _put_operations_fetched(to: pb.OperationsFetched, message: OperationsFetched) -> None:
    to.id = message.id
    to.upto = message.upto
    to.stamp = message.timestamp
    to.actor = message.actor
    numbers = [number for run in message.runs for number in run]
    differences = (number - before for number, before in zip(numbers, [0, 0, 0, 0, *numbers], strict=False))
    to.runs.extend([(each + (1 << 63)) % (1 << 64) - (1 << 63) for each in differences])


def _operations_fetched_of(it: pb.OperationsFetched) -> OperationsFetched:
    numbers = [0, 0, 0, 0]
    for difference in it.runs:
        numbers.append((numbers[-4] + difference) % (1 << 64))
    return OperationsFetched(it.id, _runs_of(numbers[4:]), it.upto, it.stamp, it.actor)


def _check_digests(message: LeavesListed | Pull | Propose | Collect) -> None:
    if len(message.keys) != len(message.digests):
        raise MalformedFrame(f"{len(message.digests)} digests for {len(message.keys)} keys")


CODECS: dict[type, Codec] = {
    Store: Codec(_put_store, _store_of),
    OperationsFetched: Codec(_put_operations_fetched, _operations_fetched_of),
    **{kind: derive_codec(kind, _check_digests) for kind in (LeavesListed, Pull, Propose, Collect)},
}
