"""A failed call frees its request without a garbage collection."""

from pathlib import Path

import grpc
import pytest

from kvstore.v1 import kv_pb2 as pb
from tests.support.garbage import VALUE, no_values_in_cycles
from tests.support.server.real_nodes import running_cluster


async def test_a_failed_put_frees_its_value(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 1) as cluster:
        kv = cluster.kv()
        await kv.Put(pb.PutRequest(key=b"k"))
        with no_values_in_cycles():
            for _ in range(3):
                with pytest.raises(grpc.aio.AioRpcError):
                    await kv.Put(pb.PutRequest(key=b"k", value=VALUE, if_absent=True))
