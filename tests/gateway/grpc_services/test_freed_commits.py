"""The results of commits, which a node keeps for repeated calls, do not keep their values."""

import gc
from pathlib import Path
from types import FrameType

import grpc
import pytest

from kvstore.v1 import coordination_pb2 as pb
from kvstore.v1 import coordination_pb2_grpc, kv_pb2
from tests.support.server.real_nodes import running_cluster


async def test_the_result_of_a_failed_commit_has_no_frames(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 1) as cluster:
        stub = coordination_pb2_grpc.TransactionsStub(cluster.channel())
        name = (await stub.Begin(pb.BeginRequest(strategy="optimistic"))).transaction
        await stub.Get(pb.TransactionGetRequest(transaction=name, key=b"k"))
        await cluster.kv().Put(kv_pb2.PutRequest(key=b"k"))
        with pytest.raises(grpc.aio.AioRpcError):
            await stub.Commit(pb.CommitRequest(transaction=name, puts=[kv_pb2.TransactPut(key=b"k", value=b"v")]))
        name = (await stub.Begin(pb.BeginRequest())).transaction  # a client keeps its last write until the next one
        await stub.Commit(pb.CommitRequest(transaction=name, puts=[kv_pb2.TransactPut(key=b"other")]))
        gc.collect()
        frames = [each for each in gc.get_objects() if type(each) is FrameType]
        assert not [each for each in frames if each.f_code.co_qualname in ("Attempt._write_one", "Transactions.commit")]
