"""Calls to the nodes of a local cluster go straight to them."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from kvstore.core.ids import GroupId
from kvstore.local.cluster_files import NodeRecord
from kvstore.local.node_rpc import set_faults, transfer_leader
from kvstore.v1 import admin_pb2, admin_pb2_grpc, testing_pb2, testing_pb2_grpc


class Admin(admin_pb2_grpc.AdminServicer):
    def TransferLeader(self, request: Any, context: Any) -> admin_pb2.TransferLeaderReply:
        return admin_pb2.TransferLeaderReply()


class Testing(testing_pb2_grpc.TestingServicer):
    def SetFaults(self, request: Any, context: Any) -> testing_pb2.FaultsSet:
        return testing_pb2.FaultsSet()


@pytest.fixture
def node() -> Iterator[NodeRecord]:
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool)
        admin_pb2_grpc.add_AdminServicer_to_server(Admin(), server)
        testing_pb2_grpc.add_TestingServicer_to_server(Testing(), server)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield NodeRecord("n1", "z1", f"127.0.0.1:{port}", "", "")
        server.stop(None).wait()


def test_a_proxy_is_not_used(node: NodeRecord, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        for name in ("http_proxy", "https_proxy", "grpc_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{proxy.getsockname()[1]}")
        for name in ("no_proxy", "no_grpc_proxy"):
            monkeypatch.delenv(name, raising=False)
        transfer_leader([node], GroupId(1), "n1")
        assert set(set_faults({"n1": testing_pb2.Faults()}, [node])) == {"n1"}
        proxy.setblocking(False)
        with pytest.raises(BlockingIOError):
            proxy.accept()
