"""A request that a node cannot handle gets a typed error, a log line and a metric, and its session goes on."""

from unittest.mock import Mock

import pytest

from kvstore.server.monitoring import failed_requests
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.real_nodes import RawSession, put, running_cluster


@pytest.mark.parametrize(
    "function", ["server.sessions.session.decode_request", "node.requests.write_router.check_write"]
)
async def test_failures_are_all_counted_and_logged_once(function, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(failed_requests, "_quiet_until", {})
    monkeypatch.setattr(failed_requests, "monotonic", lambda: 0)
    async with running_cluster(tmp_path, 1) as cluster:
        session = RawSession(cluster.kv())
        calls = [put(number, cluster.group_of(b"k"), b"k", b"v", number) for number in (1, 2, 3)]
        with monkeypatch.context() as patch:
            patch.setattr(f"kvstore.{function}", Mock(side_effect=KeyError(0)))
            await session.send(pb.SessionHello(client=7), calls[:2])
            assert [reply.failure.code for reply in await session.answers(1, 2)] == ["RequestFailed"] * 2
        await session.send(calls=calls[2:])
        assert (await session.answers(3))[0].results
        await session.end()
        assert b'kvstore_errors_total{code="RequestFailed",operation="write"} 2.0' in cluster.one.metrics.text()
    assert caplog.text.count("failed with RequestFailed: the node could not handle this request (KeyError in") == 1
