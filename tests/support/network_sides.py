"""Clients on one side of a network partition of real nodes."""

from kvstore.client.api.client import create_transport
from kvstore.client.rpc.transport import Transport
from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster

TIMEOUT_S = 60.0
UNREACHABLE = "127.0.0.1:1"


def beside(cluster: ProcessCluster, node: str) -> Client:
    """A client that reaches this node alone, although the ring names others."""
    address = cluster.node(node).client

    def link(requested: str) -> Transport:
        return create_transport(requested if requested == address else UNREACHABLE)

    return Client(f"kv://{address}", timeout=TIMEOUT_S, link=link, keyspace="baskets", write=1, read=1)
