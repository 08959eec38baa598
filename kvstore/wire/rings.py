"""The ring as sent to clients: `Ring` of ring.proto, with the current leaders as hints.

The ring is the table of keyspaces, partitions and nodes. The full form has the nodes and the leader of each partition.
The compact form has them once for each Raft group, so the bytes of its keyspaces can be reused, and a session needs
only those that have changed (`RingFeed`).
"""

from collections.abc import Callable, Collection, Iterable
from weakref import WeakKeyDictionary

from kvstore.core.ids import ClusterId, KeyspaceId, NodeId, PartitionId, ReplicaSetId, TimelineId, level1_group
from kvstore.core.staged_names import final_name, intents_name, is_hidden, is_staged
from kvstore.partitioning.keyspace_table import KeyspacePage
from kvstore.partitioning.keyspaces import Ancestor, Keyspace, Partition, Settings, public_settings
from kvstore.partitioning.nodes import MembershipState, NodeInfo
from kvstore.partitioning.ring import Ring
from kvstore.planning.ring_plan import single_partitions
from kvstore.v1 import ring_pb2 as pb

LeaderOf = Callable[[ReplicaSetId], NodeId | None]
"""Returns the leader of a partition or of a Raft group, as far as the sender knows."""
_COMPACT_PAGES: WeakKeyDictionary[KeyspacePage, bytes] = WeakKeyDictionary()
"""The compact form of each page of the keyspace table, cached for all sessions."""


class RingFeed:
    """Encodes the rings for one session."""

    def __init__(self) -> None:
        self._sent: Ring | None = None

    def encode(self, ring: Ring, leader_of: LeaderOf, only: Collection[str] | None = None) -> pb.Ring:
        """Return the next ring of the session. The client must get every one, in order.

        A whole ring has `only` the keyspaces with these names. A delta has all that have changed.
        """
        base = self._sent
        self._sent = ring
        return encode_compact(ring, leader_of, only) if base is None else _encode_delta(base, ring, leader_of)


def _named(ring: Ring, names: Collection[str]) -> list[Keyspace]:
    """Return the keyspaces that have these names and their hidden ones (`core/staged_names.py`), sorted by id."""
    staged = [each for each in ring.keyspaces.marked if is_staged(each.name) and final_name(each.name) in names]
    named = filter(None, map(ring.keyspaces.get, {*names, *map(intents_name, names)}))
    return sorted([*named, *staged], key=lambda keyspace: keyspace.id)


def _add(encoded: pb.Ring, keyspace: pb.RingKeyspace) -> pb.RingKeyspace:
    """Add a copy of a keyspace to its field of the ring, and return the copy."""
    field = encoded.staged if is_hidden(keyspace.name) else encoded.keyspaces
    field.append(keyspace)
    return field[-1]


def _with_compact(encoded: pb.Ring, keyspaces: Iterable[Keyspace]) -> pb.Ring:
    for keyspace in keyspaces:
        _add(encoded, _compact_keyspace(keyspace))
    return encoded


def encode_ring(ring: Ring, leader_of: LeaderOf, only: Collection[str] | None = None) -> pb.Ring:
    """Encode the ring in the full form, with all keyspaces or `only` those with these names."""
    encoded = _encode_nodes(ring)
    shared = {
        group.id: pb.RingPartition(replicas=group.replicas, leader=leader_of(group.id)).SerializeToString()
        for group in ring.groups
    }
    for keyspace in ring.keyspaces if only is None else _named(ring, only):
        if keyspace.has_own_replicas:
            _add(encoded, encode_keyspace(keyspace, leader_of))
            continue
        add = _add(encoded, _encode_settings(keyspace)).partitions.add  # several times faster than `encode_keyspace`
        for partition in keyspace.partitions:
            added = add()
            added.MergeFromString(shared[partition.shared_group])
            added.group = partition.id
    return encoded


def encode_compact(ring: Ring, leader_of: LeaderOf, only: Collection[str] | None = None) -> pb.Ring:
    """Encode the ring in the compact form, with all keyspaces or `only` those with these names."""
    encoded = _encode_groups(ring, leader_of)
    if only is not None:
        return _with_compact(encoded, _named(ring, only))
    for page in ring.keyspaces.pages:
        if page not in _COMPACT_PAGES:
            _COMPACT_PAGES[page] = _with_compact(pb.Ring(), page.keyspaces).SerializeToString()
        encoded.MergeFromString(_COMPACT_PAGES[page])
    return encoded


def _encode_delta(base: Ring, ring: Ring, leader_of: LeaderOf) -> pb.Ring:
    encoded = _encode_groups(ring, leader_of)
    encoded.base_epoch = base.epoch
    for before, after in ring.keyspaces.changes_since(base.keyspaces):
        if after is not None:
            _add(encoded, _compact_keyspace(after))
        elif before is not None:
            encoded.dropped.append(before.id)
    # Another node may have sent the client a keyspace that was created and dropped between the two rings.
    created = map(KeyspaceId, range(base.next_keyspace, ring.next_keyspace))
    encoded.dropped.extend(each for each in created if ring.keyspace_by_id(each) is None)
    return encoded


def _encode_groups(ring: Ring, leader_of: LeaderOf) -> pb.Ring:
    """Encode the compact form without its keyspaces."""
    groups = [(group.id, group.replicas) for group in ring.groups]
    # In the oldest data format, each partition in leader mode is a Raft group of its own.
    groups += [(level1_group(each.id), each.replicas) for _, each in single_partitions(ring.keyspaces)]
    encoded = _encode_nodes(ring)
    encoded.next_keyspace = ring.next_keyspace
    for group, replicas in groups:
        encoded.raft_groups.add(group=group, replicas=replicas, leader=leader_of(group))
    return encoded


def _compact_keyspace(keyspace: Keyspace) -> pb.RingKeyspace:
    if keyspace.settings.mode != "leader":
        return encode_keyspace(keyspace, lambda _: None)
    encoded = _encode_settings(keyspace)
    encoded.first_partition = keyspace.first_partition
    encoded.raft_groups.extend([each.shared_group or each.id for each in keyspace.partitions])
    return encoded


def decode_node(node: pb.RingNode) -> NodeInfo:
    standing = MembershipState("joining" if node.is_joining else "leaving" if node.is_leaving else "up")
    addresses = node.client_address, node.http_address, node.peer_address
    return NodeInfo(NodeId(node.id), node.zone, *addresses, standing=standing)


def _encode_nodes(ring: Ring) -> pb.Ring:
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
                is_joining=node.standing is MembershipState.JOINING,
                is_leaving=node.standing is MembershipState.LEAVING,
            )
            for node in ring.nodes.values()
            if node.is_member
        ],
    )


def encode_keyspace(keyspace: Keyspace, leader_of: LeaderOf) -> pb.RingKeyspace:
    """Encode a keyspace in the full form."""
    encoded = _encode_settings(keyspace)
    for partition in keyspace.partitions:
        encoded.partitions.add(group=partition.id, replicas=partition.replicas, leader=leader_of(partition.id))
    return encoded


def _encode_settings(keyspace: Keyspace) -> pb.RingKeyspace:
    return pb.RingKeyspace(
        id=keyspace.id,
        **public_settings(keyspace.settings),
        is_offline_leader=keyspace.home is not None,
        ancestors=[
            pb.RingAncestor(id=each.id, first_partition=each.first_partition, partitions=each.partitions)
            for each in keyspace.ancestors
        ],
    )


def decode_ring(ring: pb.Ring) -> Ring:
    """Decode a ring in the full form; the leaders are dropped."""
    return Ring(
        epoch=ring.epoch,
        cluster=ClusterId(ring.cluster),
        timeline=TimelineId(ring.timeline),
        nodes=list(map(decode_node, ring.nodes)),
        keyspaces=[decode_keyspace(keyspace) for keyspace in ring.keyspaces],
    )


def decode_keyspace(keyspace: pb.RingKeyspace) -> Keyspace:
    return Keyspace(
        id=KeyspaceId(keyspace.id),
        settings=Settings(partitions=len(keyspace.partitions), **public_settings(keyspace)),
        partitions=tuple(
            Partition(PartitionId(part.group), tuple(NodeId(node) for node in part.replicas))
            for part in keyspace.partitions
        ),
        ancestors=tuple(map(decode_ancestor, keyspace.ancestors)),
    )


def decode_ancestor(ancestor: pb.RingAncestor) -> Ancestor:
    return Ancestor(KeyspaceId(ancestor.id), PartitionId(ancestor.first_partition), ancestor.partitions)
