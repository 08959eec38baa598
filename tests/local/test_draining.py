"""A node that is stopping, as plain gRPC clients see it."""

import threading
import time
from typing import Any

import grpc

from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import kv_pb2_grpc

TIMEOUT_S = 60.0
WRITERS = 12
ROWS, VALUE = 40, b"v" * 100_000


def test_calls_around_a_clean_stop_end_well_or_as_unavailable() -> None:
    """A client may retry after both; CANCELLED and ABORTED would not allow that."""
    ends: list[tuple[str, grpc.StatusCode]] = []
    stopped = threading.Event()

    def ending(what: str, call: Any) -> None:
        try:
            call()
            ends.append((what, grpc.StatusCode.OK))
        except grpc.RpcError as error:
            ends.append((what, error.code()))  # type: ignore[attr-defined]

    with ProcessCluster.create(Topology.plain(1)) as cluster, grpc.insecure_channel(cluster.node(1).client) as channel:
        kv = kv_pb2_grpc.KvStub(channel)
        kv.PutMany(pb.PutManyRequest(pairs=[pb.Pair(key=b"%03d" % i, value=VALUE) for i in range(ROWS)]))
        watch, scan = kv.Watch(pb.WatchRequest(key=b"quiet")), kv.Scan(pb.ScanRequest())
        next(watch)
        rows = len(next(scan).records)

        def write() -> None:
            while not stopped.is_set():
                ending("put", lambda: kv.Put(pb.PutRequest(key=b"key", value=b"v"), timeout=TIMEOUT_S))

        def read_slowly() -> None:
            nonlocal rows
            for reply in scan:
                rows += len(reply.records)
                time.sleep(0.3)

        calls = {"watch": lambda: [None for _ in watch], "scan": read_slowly}
        threads = [threading.Thread(target=ending, args=each) for each in calls.items()]
        threads += [threading.Thread(target=write) for _ in range(WRITERS)]
        for thread in threads:
            thread.start()
        time.sleep(0.2)
        assert cluster.stop(1)
        stopped.set()
        for thread in threads:
            thread.join(TIMEOUT_S)
    assert {status for what, status in ends if what == "put"} == {grpc.StatusCode.OK, grpc.StatusCode.UNAVAILABLE}
    assert ("watch", grpc.StatusCode.UNAVAILABLE) in ends, "it has no end of its own"
    assert ("scan", grpc.StatusCode.OK) in ends and rows == ROWS, "what runs may finish"
