"""A ring round-trips with everything but the leaders, which are only hints of its sender."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.ids import ClusterId, KeyspaceId, NodeId, PartitionId, TimelineId
from kvstore.partitioning.keyspaces import Keyspace, Partition, Settings
from kvstore.partitioning.nodes import NodeInfo
from kvstore.partitioning.ring import Ring
from kvstore.v1 import ring_pb2 as pb
from kvstore.wire.rings import RingFeed, decode_keyspace, decode_ring, encode_keyspace, encode_ring

NODES = [NodeInfo(NodeId(f"n{i}"), f"z{i}", f"h{i}:1", f"h{i}:2", f"h{i}:3") for i in range(1, 5)]
SETTINGS = st.builds(
    Settings, st.from_regex("[a-z]{1,5}", fullmatch=True), replicas=st.integers(1, 3),
    partitions=st.sampled_from([1, 2, 8]), value_bytes_max=st.integers(1, 1 << 20),
    history_versions=st.integers(0, 20), history_seconds=st.integers(0, 1000),
    acks=st.sampled_from(["leader", "majority", "all"]),
)  # fmt: skip


@st.composite
def rings(draw: st.DrawFn) -> Ring:
    keyspaces, partition_id = [], 1
    for number, settings in enumerate(draw(st.lists(SETTINGS, max_size=3, unique_by=lambda one: one.name)), 1):
        partitions = []
        for _ in range(settings.partitions):
            replicas = draw(st.permutations([node.id for node in NODES]))[: settings.replicas]
            partitions.append(Partition(PartitionId(partition_id), tuple(replicas)))
            partition_id += 1
        keyspaces.append(Keyspace(KeyspaceId(number), settings, tuple(partitions)))
    epoch, timeline = draw(st.integers(1, 1 << 40)), draw(st.integers(1, (1 << 32) - 1))
    return Ring(epoch=epoch, cluster=ClusterId("demo"), timeline=TimelineId(timeline), nodes=NODES, keyspaces=keyspaces)


@given(rings())
def test_a_ring_round_trips(ring: Ring) -> None:
    wire = pb.Ring.FromString(encode_ring(ring, lambda group: NodeId("n1")).SerializeToString())
    back = decode_ring(wire)
    assert (back.epoch, back.cluster, back.timeline) == (ring.epoch, ring.cluster, ring.timeline)
    assert back.nodes == ring.nodes
    assert list(back.keyspaces) == list(ring.keyspaces)


@given(rings(), st.sampled_from([None, NodeId("n2")]))
def test_the_leader_hints_of_the_sender_are_included(ring: Ring, leader: NodeId | None) -> None:
    for keyspace in ring.keyspaces:
        wire = encode_keyspace(keyspace, lambda group: leader)
        assert {partition.leader for partition in wire.partitions} == {leader or ""}
        assert decode_keyspace(wire) == keyspace


@given(rings())
def test_a_feed_encodes_only_the_named_keyspaces(ring: Ring) -> None:
    names = {keyspace.name for keyspace in list(ring.keyspaces)[::2]} | {"no-such"}
    whole, part = (RingFeed().encode(ring, lambda group: NodeId("n1"), only) for only in (None, names))
    assert list(part.keyspaces) == [keyspace for keyspace in whole.keyspaces if keyspace.name in names]
    assert (part.nodes, part.raft_groups) == (whole.nodes, whole.raft_groups)
