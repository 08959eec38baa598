"""Arguments and values that exceed the fields of requests."""

import sys

import pytest

from kvstore.client.rpc.read_requests import SingleReads
from kvstore.core.errors import InvalidRequest, NumberOutOfRange
from kvstore.crdt.deltas import with_single_dot
from kvstore.crdt.updates import Type
from kvstore.testing import SimCluster


@pytest.fixture
def db():
    with SimCluster(1, settings={"limits": {"queue_bytes_max": 1 << 20}}) as cluster:
        yield cluster.client()


def test_huge_timeouts_and_limits_mean_no_limit(db):
    db.put("k", b"v", timeout=sys.float_info.max)
    assert db.get("k", timeout=10**400) == b"v"
    assert list(db.scan(limit=sys.maxsize)) == [(b"k", b"v")]
    assert not db.conflicts.list(limit=sys.maxsize)


def test_numbers_that_fit_into_no_field_are_refused(db):
    for call in (
        lambda: db.outcome("1ffffffffffffffff-1"),
        lambda: db.transfer_leader(-1),
        lambda: db.maximum("m").assign(10**400),
    ):
        with pytest.raises(InvalidRequest):
            call()


def test_a_call_that_cannot_be_encoded_fails_alone(db, monkeypatch):
    monkeypatch.setattr(SingleReads, "fill", lambda _, call: setattr(call, "deadline_ms", -1))
    with pytest.raises(InvalidRequest, match="cannot be encoded"):
        db.get("k")
    db.put("k", b"v")


def test_a_request_above_the_limit_of_the_queue_is_admitted_alone(db):
    db.put("k", bytes(1 << 20))
    assert len(db.get("k")) == 1 << 20


def test_an_imported_counter_must_fit_into_one_write():
    with pytest.raises(NumberOutOfRange):
        with_single_dot({Type.COUNTER: {(actor, 1): (1 << 63) - 1 for actor in (1, 2, 3)}}, (4, 1))
