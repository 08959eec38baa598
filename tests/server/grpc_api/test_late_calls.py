"""During a flood, calls that have too little time left are refused before they do anything."""

from math import inf
from unittest.mock import Mock

import grpc
import pytest

from kvstore.server.grpc_api import late_calls
from kvstore.server.grpc_api.errors import METADATA_KEY
from kvstore.server.grpc_api.gathering import Gathering
from kvstore.server.grpc_api.late_calls import LateCalls
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import running_cluster


async def is_served(calls, left_s):
    return await calls.serve("request", Mock(time_remaining=lambda: left_s)) == "reply"


async def after_calls_of(monkeypatch, took_s, has_backlog, hopeless=150):
    now = 0

    async def serve(*_):
        nonlocal now
        now += took_s
        return "reply"

    monkeypatch.setattr(late_calls, "monotonic", lambda: now)
    calls = LateCalls(serve, lambda: has_backlog, Mock())
    for _ in range(100):
        assert await is_served(calls, None)
    for _ in range(hopeless):
        await is_served(calls, 0.001)
    return calls


@pytest.mark.parametrize(
    ("took_s", "left_s", "has_backlog", "served"),
    [(0.02, 0.03, True, False), (0.02, 0.03, False, True), (0.02, 0.22, True, True), (60, 0.3, True, True)],
)
async def test_only_late_calls_of_a_backlog_are_refused(monkeypatch, took_s, left_s, has_backlog, served):
    calls = await after_calls_of(monkeypatch, took_s, has_backlog)
    assert await is_served(calls, left_s) == served


async def test_short_deadlines_that_mostly_suffice_are_no_flood(monkeypatch):
    calls = await after_calls_of(monkeypatch, 0.02, has_backlog=True, hopeless=32)
    assert all([await is_served(calls, left_s) for left_s in [0.05, 0.06, 0.05, 0.01] * 50])


async def test_short_deadlines_are_not_refused_for_ever(monkeypatch):
    calls = await after_calls_of(monkeypatch, 0.02, has_backlog=True)
    results = [await is_served(calls, 0.05) for _ in range(2_000)]
    assert not results[0] and any(results)


async def test_a_refusal_is_typed_and_writes_nothing(monkeypatch, tmp_path):
    monkeypatch.setattr(late_calls, "NEEDED_FACTOR", 1e12)
    monkeypatch.setattr(late_calls, "NEEDED_S_MAX", inf)
    monkeypatch.setattr(late_calls, "HOPELESS_SHARE_MAX", -1)
    monkeypatch.setattr(Gathering, "has_backlog", lambda _: True)
    async with running_cluster(tmp_path, 1) as cluster:
        kv = cluster.kv()
        await kv.Put(pb.PutRequest(key=b"k", value=b"first"))
        with pytest.raises(grpc.RpcError) as refused:
            await kv.Put(pb.PutRequest(key=b"k", value=b"late"), timeout=60)

        assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert pb.Failure.FromString(refused.value.trailing_metadata()[METADATA_KEY]).code == "Overloaded"
        assert (await kv.Get(pb.GetRequest(key=b"k"))).record.value == b"first"
