"""Splitting a batch after an error loses no write, and changes neither its id nor the order of a key's writes."""

from concurrent.futures import Future

from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.routes.request_modes import WriteMode
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.request_batch import DONE
from kvstore.client.rpc.write_requests import OperationIdAllocator, SingleWrites
from kvstore.core.errors import Corruption, NoLeader, PermissionDenied, RequestTooLarge
from kvstore.v1 import ring_pb2

ROUTE = Route(ring_pb2.RingKeyspace(name="any", mode="leader", first_partition=1, raft_groups=[9] * 4), 1)
KEYS = st.lists(st.sampled_from([b"a", b"b", b"c", b"d", b"e"]), min_size=2, max_size=12)


def batch_of(keys):
    """A batch that may have been executed. The first half of its writes are those of one bulk operation."""
    batch = SingleWrites(ROUTE, 1, 9.0, WriteMode(0), OperationIdAllocator())
    batch.keys = keys
    batch.values = [b"%d" % number for number in range(len(keys))]
    batch.futures = [Future() for _ in keys]
    batch.deadlines = [9.0 + number for number in range(len(keys))]
    batch.callers = [batch.futures[: len(keys) // 2]]
    batch.maybe_applied = True
    batch.close()
    return batch


def writes_of(batches, key):
    return [
        (batch.operation(at), batch.values[at], batch.futures[at], batch.deadlines[at], batch.maybe_applied)
        for batch in batches
        for at in range(len(batch.keys))
        if batch.keys[at] == key
    ]


@given(KEYS, st.sampled_from([RequestTooLarge("large"), PermissionDenied("no", key=b"a"), Corruption("a row")]))
def test_the_parts_have_the_writes_of_the_whole(keys, error):
    whole = batch_of(keys)
    parts = whole.split_for(error)
    whole.state = DONE
    assert all(writes_of(parts, key) == writes_of([whole], key) for key in keys)
    assert whole.operation_ids.answered_below() == 1
    assert isinstance(error, Corruption) or all(len(part.keys) < len(keys) for part in parts)


def test_the_parts_of_a_renewal_are_renewals():
    whole = batch_of([b"a", b"b"])
    whole.is_renewal = True
    assert [part.is_renewal for part in whole.split_for(RequestTooLarge("large"))] == [True, True]


def test_an_error_of_the_whole_batch_splits_nothing():
    batch = batch_of([b"a", b"b"])
    assert not batch.split_for(NoLeader("none")) and not batch.split_for(PermissionDenied("no"))
