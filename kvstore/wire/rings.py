"""The ring as sent to clients: `Ring` of ring.proto, with the current leaders as hints."""

from collections.abc import Callable

from kvstore.core.ids import ClusterId, GroupId, KeyspaceId, NodeId, TimelineId
from kvstore.placement.keyspaces import STRATEGIES, Keyspace, Partition, Settings
from kvstore.placement.nodes import NodeInfo
from kvstore.placement.ring import Ring
from kvstore.v1 import ring_pb2 as pb


def encode_ring(ring: Ring, leader_of: Callable[[GroupId], NodeId | None]) -> pb.Ring:
    """Encode the ring, with the leaders that the sender knows."""
    return pb.Ring(
        epoch=ring.epoch,
        cluster=ring.cluster,
        timeline=ring.timeline,
        level=ring.level,
        nodes=[
            pb.RingNode(
                id=node.id,
                zone=node.zone,
                client_address=node.client_address,
                http_address=node.http_address,
                peer_address=node.peer_address,
            )
            for node in ring.nodes.values()
        ],
        keyspaces=[encode_keyspace(keyspace, leader_of) for keyspace in ring.keyspaces],
    )


def encode_keyspace(keyspace: Keyspace, leader_of: Callable[[GroupId], NodeId | None]) -> pb.RingKeyspace:
    settings = keyspace.settings
    return pb.RingKeyspace(
        id=keyspace.id,
        name=settings.name,
        mode=settings.mode,
        replicas=settings.replicas,
        value_bytes_max=settings.value_bytes_max,
        history_versions=settings.history_versions,
        history_seconds=settings.history_seconds,
        acks=settings.acks,
        read_quorum=settings.read_quorum,
        write_quorum=settings.write_quorum,
        sloppy=settings.sloppy,
        conflicts=settings.conflicts,
        topology=settings.topology,
        hub=settings.hub,
        transactions=settings.transactions,
        partitions=[
            pb.RingPartition(group=part.group, replicas=part.replicas, leader=leader_of(part.group) or "")
            for part in keyspace.partitions
        ],
    )


def decode_ring(ring: pb.Ring) -> Ring:
    """Decode a ring; the leaders are dropped."""
    return Ring(
        epoch=ring.epoch,
        cluster=ClusterId(ring.cluster),
        timeline=TimelineId(ring.timeline),
        nodes=[
            NodeInfo(NodeId(node.id), node.zone, node.client_address, node.http_address, node.peer_address)
            for node in ring.nodes
        ],
        keyspaces=[decode_keyspace(keyspace) for keyspace in ring.keyspaces],
    )


def decode_keyspace(keyspace: pb.RingKeyspace) -> Keyspace:
    return Keyspace(
        id=KeyspaceId(keyspace.id),
        settings=Settings(
            name=keyspace.name,
            mode=keyspace.mode,
            replicas=keyspace.replicas,
            partitions=len(keyspace.partitions),
            value_bytes_max=keyspace.value_bytes_max,
            history_versions=keyspace.history_versions,
            history_seconds=keyspace.history_seconds,
            acks=keyspace.acks,
            read_quorum=keyspace.read_quorum,
            write_quorum=keyspace.write_quorum,
            sloppy=keyspace.sloppy,
            conflicts=keyspace.conflicts,
            topology=keyspace.topology,
            hub=keyspace.hub,
            transactions=keyspace.transactions or STRATEGIES[0],
        ),
        partitions=tuple(
            Partition(GroupId(part.group), tuple(NodeId(node) for node in part.replicas))
            for part in keyspace.partitions
        ),
    )
