"""Calls that wait in gRPC start together, and none waits for long."""

import asyncio
from itertools import count

import grpc
import pytest

from kvstore.server.grpc_api import gathering
from kvstore.server.grpc_api.gathering import DELAY_S_MAX, QUIET_TURNS, Gathering
from kvstore.testing import LocalCluster
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1.kv_pb2_grpc import KvStub


async def turns(number):
    for _ in range(number):
        await asyncio.sleep(0)


async def test_calls_start_together_when_no_more_arrive_even_if_one_was_cancelled(monkeypatch):
    monkeypatch.setattr(gathering, "monotonic", lambda: 0)
    calls = Gathering()
    starts = []
    for _ in range(5):
        starts.append(calls.join())
        await turns(QUIET_TURNS - 1)
    assert not any(start.done() for start in starts)

    starts.pop(0).cancel()
    await turns(1)
    assert [start.result() for start in starts] == [None] * 4
    assert not calls.has_backlog()


async def test_only_concurrent_writers_wait_longer(monkeypatch):
    monkeypatch.setattr(gathering, "monotonic", lambda: 0)
    writes = Gathering(factor=4)
    for callers, factor in [(1, 1), (2, 4), (1, 4), (1, 1)]:
        starts = [writes.join() for _ in range(callers)]
        await turns(factor * QUIET_TURNS - 1)
        assert not any(start.done() for start in starts)
        await turns(1)
        assert all(start.done() for start in starts)


async def test_an_endless_stream_of_calls_does_not_hold_back_the_first(monkeypatch):
    monkeypatch.setattr(gathering, "monotonic", count(0, DELAY_S_MAX / 50).__next__)
    calls = Gathering()
    first = calls.join()
    for _ in range(52):
        calls.join()
        await turns(1)
    assert first.done() and calls.has_backlog()


@pytest.mark.cluster
def test_each_of_many_concurrent_calls_gets_its_own_result():
    with LocalCluster(1) as cluster:
        address = cluster.processes.node(1).client
        with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
            kv = KvStub(channel)
            requests = [pb.PutRequest(key=b"%d" % (n // 4), value=b"%d" % n, if_absent=True) for n in range(100)]
            calls = [kv.Put.future(request, timeout=60) for request in requests]
            won = [request for request, call in zip(requests, calls, strict=True) if call.exception() is None]

        assert {call.code().name for call in calls} == {"OK", "FAILED_PRECONDITION"}
        assert len(won) == 25
        assert all(cluster.client().get(request.key) == request.value for request in won)
