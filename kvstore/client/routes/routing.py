"""Routing: chooses the node for a request from the client's view of the ring and the leaders (pure).

`ClusterMap` has that view, with a `Route` for each keyspace in use. The ring assigns partitions to nodes and changes
rarely; its `epoch` is its version. The known leaders are hints that change with every election. They come with rings,
with receipts (the node that served a request) and with NotLeader errors (the node that may lead). The latest hint
counts; a wrong one costs one redirection.

A cluster may have thousands of keyspaces. Those that come in the compact form (ring.proto) stay encoded until their
first use, and a delta costs time only for the keyspaces in it.

A split gives a keyspace a new id and more partitions (`partitioning/split.py`), and so a new route. The former route
stays valid and names its `successor`, so calls that have begun with it need not know: the dispatcher divides their
batches.
"""

from collections.abc import Container, Iterable, Sequence
from random import Random
from typing import Final

import msgspec

from kvstore.client.routes.discovery import RunningCluster
from kvstore.client.routes.known_claims import KnownClaims
from kvstore.client.values.records import WRITE_ACKS, KeyspaceInfo, Partition
from kvstore.clocks.causality import Context, without_gaps
from kvstore.clocks.vector_clocks import NO_NAMES, ActorNames
from kvstore.core.errors import (
    NotConnected,
    PermissionDenied,
    UnknownKeyspace,
    VersionSkew,
    WrongCluster,
    WrongTimeline,
)
from kvstore.core.format_levels import CONTEXT_GAPS, SERVED_LEVEL
from kvstore.core.ids import NodeId, PartitionId, TimelineId
from kvstore.core.ranges import range_after
from kvstore.core.staged_names import is_hidden, is_staged
from kvstore.core.text_format import format_names, quoted
from kvstore.partitioning.commit_order import commit_order
from kvstore.partitioning.hashing import (
    HASH_BITS,
    key_hash,
    partition_of_hash,
    partitions_in,
    partitions_of,
    placement_hash,
)
from kvstore.partitioning.nodes import NodeInfo
from kvstore.partitioning.ring import KeyLocation
from kvstore.v1 import ring_pb2
from kvstore.wire.rings import decode_ancestor, decode_node

VALUE_BYTES_DEFAULT: Final = 256 << 10
"""Assumed size of values in bytes until some were read, so that the first reads of a client are small."""


def _partition_ids_of(keyspace: ring_pb2.RingKeyspace) -> tuple[PartitionId, ...]:
    """Return the ids of a keyspace's partitions, from the full or the compact form."""
    compact = range(keyspace.first_partition, keyspace.first_partition + len(keyspace.raft_groups))
    return tuple(map(PartitionId, compact or (partition.group for partition in keyspace.partitions)))


class RouteVersion:
    """A route with certain settings of its keyspace. What is derived from them is valid while it `is_current`."""

    __slots__ = ("is_current",)

    def __init__(self) -> None:
        self.is_current = True


class Route:
    """Maps the keys of one keyspace to partitions. Valid until the keyspace is dropped."""

    __slots__ = (
        "_has_estimate",
        "_may_span",
        "_predecessor",
        "_targets",
        "_together",
        "actor_names",
        "ancestors",
        "has_context_gaps",
        "info",
        "is_causal",
        "is_multileader",
        "is_offline_leader",
        "is_valid",
        "partition_ids",
        "shift",
        "successor",
        "timeline",
        "value_bytes",
        "version",
        "version_ids",
        "waiting_callers",
    )  # fmt: skip

    def __init__(self, keyspace: ring_pb2.RingKeyspace, timeline: int) -> None:
        self.info = KeyspaceInfo.of(keyspace)
        self.is_multileader = self.info.mode == "multileader"
        self.is_offline_leader = keyspace.is_offline_leader
        """Whether the node is an embedded database that synchronizes this keyspace with a cluster."""
        self.is_causal = self.info.is_leaderless
        """Whether it is leaderless or multi-leader: replies have siblings, and any replica accepts requests."""
        self.partition_ids = _partition_ids_of(keyspace)
        self.ancestors = tuple(map(decode_ancestor, keyspace.ancestors))
        """What the keyspace was before each of its splits, the oldest first."""
        self.version_ids = self.partition_ids
        """For each partition, what its versions name in leader mode: its oldest ancestor. So a split changes none."""
        if self.ancestors:
            self.version_ids = tuple(self.former_partition_ids(each)[0] for each in self.partition_ids)
        self.successor: Route | None = None
        """The route that has replaced this one after a split. The client may have missed splits in between."""
        self._predecessor: Route | None = None
        self._targets = list(self.partition_ids)
        """For each partition, the id that a call for several partitions names. Changed in place: batchers keep it."""
        self._together = self.partition_ids
        """For each partition, the first one of the keyspace that is in the same Raft group."""
        self._may_span = False
        self.shift = HASH_BITS + 1 - len(self.partition_ids).bit_length()
        """A key's `placement_hash`, shifted right by this, is its partition number."""
        self.timeline = TimelineId(timeline)
        self.actor_names = NO_NAMES
        """The nodes of the cluster, for the clocks of versions."""
        self.has_context_gaps = False
        """Whether all nodes understand the gaps of contexts (`clocks/causality.py`)."""
        self.is_valid = True
        self.version = RouteVersion()
        self.value_bytes = min(VALUE_BYTES_DEFAULT, self.info.value_bytes_max)
        """Estimated size of values in bytes, from recent reads. It limits the number of keys in a request."""
        self._has_estimate = False
        self.waiting_callers = 0
        """Number of its callers that wait at the in-flight limit. Later ones must not pass them."""

    def invalidate(self) -> None:
        """Handle that the keyspace was dropped, or that the client has ended."""
        self.is_valid = self.version.is_current = False
        if self._predecessor is not None:
            self._predecessor.invalidate()

    def succeed(self, former: "Route") -> None:
        """Take the place of the keyspace's route from before a split."""
        self.value_bytes = former.value_bytes
        self._predecessor = former
        former.successor = self
        former.version.is_current = False

    @property
    def latest(self) -> "Route":
        """The present route of the keyspace: this one, unless it was split."""
        return self if self.successor is None else self.successor.latest

    def has_had_id(self, number: int) -> bool:
        """Return whether this is the id of its keyspace, or was before a split."""
        return number == self.info.id or any(number == ancestor.id for ancestor in self.ancestors)

    def for_nodes(self, context: Context) -> Context:
        """Return the context of a read in a form that all nodes accept in a write."""
        return context if self.has_context_gaps else without_gaps(context)

    def former_partition_ids(self, partition_id: PartitionId) -> list[PartitionId]:
        """Return the partitions that had the keys of this one before each split, the oldest first."""
        return [
            each.partition_id_of(partition_id - self.partition_ids[0], len(self.partition_ids))
            for each in self.ancestors
        ]

    def descendants_of(self, partition_id: PartitionId) -> tuple[PartitionId, ...]:
        """Return the partitions that have the keys of a former one; none if the keyspace never had it."""
        for ancestor in self.ancestors:
            if partition_id in ancestor.partition_ids:
                count = len(self.partition_ids) // ancestor.partitions
                first = (partition_id - ancestor.first_partition) * count
                return self.partition_ids[first : first + count]
        return ()

    def update_settings(self, keyspace: ring_pb2.RingKeyspace) -> None:
        info = KeyspaceInfo.of(keyspace)
        if info != self.info and self.is_valid:
            self.version.is_current = False
            self.info = info
            self.version = RouteVersion()

    def update_value_size(self, value_bytes: int) -> None:
        """Update the estimated value size: at once if it grows, slowly if it shrinks.

        A response that is too large costs more than one that is too small.
        """
        before = self.value_bytes if self._has_estimate else 0
        self.value_bytes = max(value_bytes, (7 * before + value_bytes) // 8)
        self._has_estimate = True

    def effective_acks(self, acks: int) -> int:
        """Return the `pb.Acks` that applies to a write: its own, or else that of the keyspace."""
        return acks or WRITE_ACKS.get(self.info.acks, acks)

    def partition_of(self, key: bytes) -> int:
        return placement_hash(key, self.info.hash_tags) >> self.shift

    def partitions_of(self, keys: Iterable[bytes]) -> list[int]:
        return partitions_of(keys, len(self.partition_ids), self.info.hash_tags)

    def find_shared_groups(self, keyspace: ring_pb2.RingKeyspace) -> None:
        """Let calls span the partitions of each Raft group. In the full form, these have the same replicas."""
        groups = keyspace.raft_groups or [tuple(each.replicas) for each in keyspace.partitions]
        first: dict[object, PartitionId] = {}
        self._together = tuple(map(first.setdefault, groups, self.partition_ids))
        self.let_calls_span(True)

    def let_calls_span(self, is_allowed: bool) -> None:
        """Let new calls span the partitions of a Raft group, or give each partition its own."""
        self._targets[:] = self._together if is_allowed else self.partition_ids
        self._may_span = is_allowed

    @property
    def may_span(self) -> bool:
        """Whether new calls may span the partitions of a Raft group."""
        return self._may_span

    def common_target(self, partition_ids: Iterable[PartitionId]) -> PartitionId | None:
        """Return the partition that a call for all of these names; None if no call may span them."""
        first = self.partition_ids[0]  # the partitions of a keyspace have consecutive ids
        found = None
        for partition_id in partition_ids if self._may_span else ():
            number = partition_id - first
            if not 0 <= number < len(self.partition_ids) or found not in (None, self._targets[number]):
                return None
            found = self._targets[number]
        return found

    def targets_for(self, may_span: bool) -> Sequence[PartitionId]:
        """Return for each partition the one that its calls name. The result follows `let_calls_span`."""
        return self._targets if may_span else self.partition_ids

    def partition_id_of(self, key: bytes) -> PartitionId:
        return self.partition_ids[placement_hash(key, self.info.hash_tags) >> self.shift]

    def version_id_of(self, key: bytes) -> PartitionId:
        """Return the partition that the versions of a key name in leader mode."""
        return self.version_ids[placement_hash(key, self.info.hash_tags) >> self.shift]

    def partition_ids_in(self, start: bytes, end: bytes) -> list[PartitionId]:
        """Return the partitions that may have keys of a range: all, unless the range is within one hash tag."""
        return [
            self.partition_ids[number]
            for number in partitions_in(start, end, len(self.partition_ids), self.info.hash_tags)
        ]

    def partition_ids_under(self, prefix: bytes) -> list[PartitionId]:
        """Return the partitions that may have keys with a prefix."""
        return self.partition_ids_in(prefix, range_after(prefix))

    def __repr__(self) -> str:
        return f"<Route {self.info}{'' if self.is_valid else ' (dropped)'}>"


class KnownReplicas(msgspec.Struct):
    """The replicas of a partition and its leader, as far as known."""

    replicas: tuple[str, ...]
    leader: str = ""
    preference_order: tuple[str, ...] = ()
    """The replicas in this client's order of preference; empty in leader mode."""
    raft_group: int = 0
    """The Raft group whose leader is that of the partition."""
    spill_node: str = ""
    """The replica that this client uses while the preferred one is busy; empty until it is needed."""


def spread_order(client: int, replicas: Iterable[str]) -> list[str]:
    """Return the replicas of a leaderless or multi-leader partition in an order that differs between clients.

    The order is a stable function of the client id and the nodes (rendezvous hashing: Thaler, Ravishankar 1998). So a
    client uses as few nodes as possible, while many clients are spread over all nodes.
    """
    return sorted(replicas, key=lambda node: key_hash(b"%x %s" % (client, node.encode())))


class ClusterMapChange(msgspec.Struct):
    """Differences between two rings that affect pending requests."""

    new_leaders: list[PartitionId] = msgspec.field(default_factory=list)
    """Partitions with a new leader, or whose leader was unknown until now."""
    dropped: list[Route] = msgspec.field(default_factory=list)


class ClusterMap:
    """The client's view of the cluster: nodes, keyspaces and partitions of the newest ring received."""

    def __init__(self, client: int = 0) -> None:
        """`client` is the client id; it determines the `spread_order`."""
        self._client = client
        self.is_spread = False
        """Whether the client prefers its own coordinators to the common ones; see `spread`."""
        self.epoch = -1
        self.level = 0
        """The cluster's format level, the version of the formats that all its nodes read (`core/format_levels.py`)."""
        self.cluster = ""
        self.timeline = TimelineId(0)
        """The id of the cluster's history, which a disaster recovery changes; 0 before the first ring."""
        self.expects_new_timeline = False
        """Set during a recovery by this client: its connection has to stay open for the answer."""
        self.nodes: dict[str, NodeInfo] = {}
        self._actor_names = NO_NAMES
        self.only_node = ""
        """If not empty, the node that gets all reads and writes."""
        self.zone = ""
        """The client's zone; empty if none was configured."""
        self.ranks: dict[str, int] = {}
        """The nodes by measured distance, 0 for the nearest (`rpc/proximity.py`). Empty unless one is distant."""
        self.slow_nodes: frozenset[str] = frozenset()
        """The nodes that come last wherever there is a choice of replicas."""
        self._too_distant: dict[str, frozenset[str]] = {}
        self.local: RunningCluster | None = None
        """The local cluster, if the client found the endpoints in its registration."""
        self.claims = KnownClaims()
        self._next_keyspace = 0
        self.restriction: ring_pb2.RingRestriction | None = None
        """Set if the ring has only the keyspaces in which the user has rights."""
        self._mirrors_ring = False
        """Whether the keyspaces are exactly those of the ring of `epoch`: none is hidden, added or removed."""
        self._ids: dict[str, int] = {}
        self._names: dict[int, str] = {}
        """The ids of all keyspaces by their names, and the reverse."""
        self._unused: dict[str, bytes] = {}
        """The encoded keyspaces that have no route yet, by name."""
        self.used_routes: dict[str, Route] = {}
        """The routes of the keyspaces that were used, by name."""
        self._partitions: dict[PartitionId, KnownReplicas] = {}
        """The partitions of the keyspaces that have a route."""
        self._raft_groups: dict[int, KnownReplicas] = {}
        self._last_leaders: dict[int, str] = {}
        """The leader that a ring last named for each Raft group. A node without a replica of it names none."""
        self._hinted: set[PartitionId] = set()
        """Partitions whose leaders may differ from those of their Raft groups."""

    @property
    def is_known(self) -> bool:
        """Whether a ring was received."""
        return self.epoch >= 0

    def check(self, cluster: str, timeline: int) -> None:
        """Raise WrongCluster or WrongTimeline if this is not the cluster that the client belongs to.

        The timeline is 0 while a node that has just started has no ring. Its first ring is checked again.
        """
        if self.local is not None and not self.is_known:
            self.local.check(cluster, timeline)
        if self.cluster and cluster != self.cluster:
            raise WrongCluster(f"this is cluster {cluster!r}, the client belongs to {self.cluster!r}")
        if self.timeline and timeline and timeline != self.timeline and not self.expects_new_timeline:
            raise WrongTimeline(
                f"cluster {cluster!r} was restored or recovered: it is on timeline {timeline:08x}, the client on "
                f"{self.timeline:08x}; create a new client"
            )

    def update(self, ring: ring_pb2.Ring, *, is_latest: bool = False) -> ClusterMapChange:
        """Update the map from a ring or a delta. `is_latest`: it has every change that this client has made.

        Raises WrongCluster or WrongTimeline if it is another cluster's, NotConnected if an earlier delta is missing.
        """
        self.check(ring.cluster, ring.timeline)
        change = ClusterMapChange()
        if ring.epoch < self.epoch:
            return change
        if ring.base_epoch > max(0, self.epoch):
            raise NotConnected("a change of the ring has overtaken an earlier one")

        led_anew = self._update_raft_groups(ring)
        if ring.epoch > self.epoch or (is_latest and not self._has_keyspaces_of(ring)):
            self._update_keyspaces(ring, change)

        # The compact form names the leader of each Raft group, and the other form that of each partition.
        if not ring.raft_groups:
            for keyspace in (*ring.keyspaces, *ring.staged):
                change.new_leaders += self._take_leaders(keyspace)

        # Partitions take the leader of their Raft group. One with a hint keeps it while the ring names no leader.
        undecided = set()
        numbers = self._partitions if led_anew else self._hinted & self._partitions.keys()
        for partition_id in numbers:
            known = self._partitions[partition_id]
            raft_group = self._raft_groups.get(known.raft_group)
            if raft_group is None:
                continue

            is_hinted = partition_id in self._hinted
            if not raft_group.leader:
                if is_hinted:
                    undecided.add(partition_id)
            elif raft_group.leader != known.leader and (is_hinted or known.raft_group in led_anew):
                known.leader = raft_group.leader
                change.new_leaders.append(partition_id)
        self._hinted = undecided
        return change

    def _has_keyspaces_of(self, ring: ring_pb2.Ring) -> bool:
        """Return whether a ring of the current epoch can have no news about keyspaces."""
        return self._mirrors_ring and ring.timeline == self.timeline and not ring.HasField("restricted_to")

    def _update_raft_groups(self, ring: ring_pb2.Ring) -> set[int]:
        """Return the Raft groups that have a new leader."""
        if not ring.raft_groups and ring.epoch == self.epoch:
            return set()  # the full form has none, and unused keyspaces still refer to them
        before = self._last_leaders
        self._raft_groups = {each.group: KnownReplicas(tuple(each.replicas), each.leader) for each in ring.raft_groups}
        self._last_leaders = {each.group: each.leader or before.get(each.group, "") for each in ring.raft_groups}
        return {number for number, leader in self._last_leaders.items() if leader != before.get(number, "")}

    def _update_keyspaces(self, ring: ring_pb2.Ring, change: ClusterMapChange) -> None:
        self.epoch = ring.epoch
        self.cluster = ring.cluster
        self.timeline = TimelineId(ring.timeline)
        self.level = ring.level
        self._next_keyspace = ring.next_keyspace
        self.restriction = ring.restricted_to if ring.HasField("restricted_to") else None

        self.nodes = {node.id: decode_node(node) for node in ring.nodes}
        if tuple(self.nodes) != self._actor_names.nodes:
            self._actor_names = ActorNames(tuple(self.nodes))
        for route in self.used_routes.values():
            self._describe_cluster(route)

        mirrors_ring = self.restriction is None and (self._mirrors_ring or not ring.base_epoch)
        for keyspace in ring.keyspaces:
            if keyspace.ancestors:
                self._follow_split(keyspace)

        # A delta lists the dropped keyspaces. A whole ring drops all that it lacks.
        keyspaces = [*ring.keyspaces, *ring.staged]
        dropped = list(ring.dropped if ring.base_epoch else self._names.keys() - {each.id for each in keyspaces})
        dropped += [each.id for each in keyspaces if self._names.get(each.id, each.name) != each.name]  # renamed

        gone = [self.remove_keyspace(self._names[each]) for each in dropped if each in self._names]
        gone += map(self._put_keyspace, keyspaces)
        change.dropped += filter(None, gone)
        self._mirrors_ring = mirrors_ring

    def _describe_cluster(self, route: Route) -> None:
        route.actor_names = self._actor_names
        route.has_context_gaps = CONTEXT_GAPS.is_at(self.level)

    def _follow_split(self, keyspace: ring_pb2.RingKeyspace) -> None:
        """Replace the route of one of the keyspace's ancestors, if there is one."""
        former = self.used_routes.get(keyspace.name)
        if former is None or all(each.id != former.info.id for each in keyspace.ancestors):
            return
        self._ids[keyspace.name] = keyspace.id
        self._names[keyspace.id] = self._names.pop(former.info.id)
        self.used_routes[keyspace.name] = Route(keyspace, self.timeline)
        self._use(keyspace).succeed(former)
        for partition_id in former.partition_ids:
            del self._partitions[partition_id]

    def _put_keyspace(self, keyspace: ring_pb2.RingKeyspace) -> Route | None:
        """Add a keyspace, or a new version of one. Return the route of another one that had its name."""
        name = keyspace.name
        replaced = None if self._ids.get(name, keyspace.id) == keyspace.id else self.remove_keyspace(name)
        self._ids[name] = keyspace.id
        self._names[keyspace.id] = name
        # Calls take a used route without asking `route`, which refuses a cluster below the served level.
        may_wait_for_use = keyspace.raft_groups or self.level < SERVED_LEVEL
        if may_wait_for_use and name not in self.used_routes:
            self._unused[name] = keyspace.SerializeToString()
        else:
            self._use(keyspace)
        return replaced

    def _use(self, keyspace: ring_pb2.RingKeyspace) -> Route:
        """Create the route of a keyspace if it has none, and its partitions. Known ones keep their leaders."""
        self._unused.pop(keyspace.name, None)
        route = self.used_routes.get(keyspace.name) or Route(keyspace, self.timeline)
        self.used_routes[keyspace.name] = route
        route.timeline = self.timeline
        route.update_settings(keyspace)
        self._describe_cluster(route)

        for index, partition_id in enumerate(route.partition_ids):
            if keyspace.raft_groups:
                shared = self._raft_groups[keyspace.raft_groups[index]]
                known = KnownReplicas(shared.replicas, shared.leader, raft_group=keyspace.raft_groups[index])
            else:
                known = KnownReplicas(tuple(keyspace.partitions[index].replicas), raft_group=partition_id)
            if route.is_causal:
                known.preference_order = self._preference_order(partition_id, known.replicas)
            known.leader = self._partitions.get(partition_id, known).leader
            self._partitions[partition_id] = known

        self._hinted.update(route.partition_ids)
        if not route.is_causal:
            route.find_shared_groups(keyspace)
        return route

    def _take_leaders(self, keyspace: ring_pb2.RingKeyspace) -> list[PartitionId]:
        """Record the leaders of a keyspace in the full form. Return the partitions that have a new one."""
        leaders = {PartitionId(each.group): each.leader for each in keyspace.partitions if each.leader}
        return [partition_id for partition_id, leader in leaders.items() if self.set_leader(partition_id, leader)]

    def set_zone(self, zone: str) -> None:
        """Prefer the replicas of another zone from now on."""
        self.zone = zone
        self._sort_replicas()

    def set_ranks(self, ranks: dict[str, int]) -> None:
        """Prefer the replicas with the lowest rank from now on, after those of the client's zone."""
        self.ranks = ranks
        self._sort_replicas()

    def set_slow(self, node: str, *, is_slow: bool) -> None:
        """Prefer all other replicas to a node from now on, or stop doing so. May run on any thread."""
        if is_slow != (node in self.slow_nodes):
            self.slow_nodes ^= {node}
            self._sort_replicas()

    def set_too_distant(self, node: str, others: frozenset[str]) -> None:
        """Name the replicas for which it does not pay to leave a slow node."""
        if others != self._too_distant.get(node, frozenset()):
            self._too_distant[node] = others
            self._sort_replicas()

    def spread(self) -> None:
        """Prefer other replicas than other clients from now on. Tests of faults do that to provoke conflicts."""
        self.is_spread = True
        self._sort_replicas()

    def is_in_own_zone(self, node: str) -> bool:
        return node in self.nodes and self.nodes[node].zone == self.zone

    def _sort_replicas(self) -> None:
        for partition_id, known in self._partitions.copy().items():  # the event loop may add some meanwhile
            if known.preference_order:
                known.preference_order = self._preference_order(partition_id, known.replicas)
                known.spill_node = ""

    def _preference_order(self, partition: PartitionId, replicas: tuple[str, ...]) -> tuple[str, ...]:
        """Among equally near replicas all clients prefer the same one, as with Dynamo's preference list.

        Their calls then share steps, frames and fsyncs, and each client sees the writes of the others at once.
        """
        order = spread_order(self._client, replicas) if self.is_spread else commit_order(partition, replicas)
        return self._nearest_first(order)

    def _nearest_first(self, nodes: Iterable[str]) -> tuple[str, ...]:
        """Sort the nodes of the client's zone first, the others by rank, and slow ones last. The sort is stable."""
        ranks = self.ranks
        nodes = sorted(nodes, key=lambda node: ranks.get(node, len(ranks)))
        avoided = [slow for slow in self.slow_nodes if set(nodes).difference([slow], self._too_distant.get(slow, ()))]
        return tuple(sorted(nodes, key=lambda node: (node in avoided, not self.is_in_own_zone(node))))

    def add_keyspace(self, keyspace: ring_pb2.RingKeyspace) -> None:
        """Add a keyspace that was just created, so that it can be used before the next ring arrives.

        A ring that has arrived may show that it was dropped again, and no delta would repeat that. One that was split
        is not new, and rings from before its split may still arrive.
        """
        if keyspace.id >= self._next_keyspace and not keyspace.ancestors:
            self._mirrors_ring = False
            if (replaced := self._put_keyspace(keyspace)) is not None:
                replaced.invalidate()
            self._take_leaders(keyspace)

    def id_of(self, name: str) -> int | None:
        """Return the id of the keyspace that has this name now."""
        return self._ids.get(name)

    def remove_keyspace(self, name: str) -> Route | None:
        """Remove a keyspace that was dropped. Return its route, if it has one."""
        self._mirrors_ring = False
        self._names.pop(self._ids.pop(name, 0), None)
        self._unused.pop(name, None)
        route = self.used_routes.pop(name, None)
        for partition_id in route.partition_ids if route is not None else ():
            del self._partitions[partition_id]
        return route

    def route(self, name: str) -> Route:
        """Return the route of a keyspace. Raises UnknownKeyspace, which lists existing ones."""
        if self.level < SERVED_LEVEL and self._ids:
            raise VersionSkew(
                f"the cluster is below format level {SERVED_LEVEL}; nothing was sent. Upgrade its nodes to version 1.0 "
                "or later, and run `kvstore cluster level release`"
            )
        found = self.used_routes.get(name)
        if found is None and name not in self._unused:
            raise UnknownKeyspace(f"there is no keyspace {name!r}; known: {format_names(self.names)}", name=name)
        return found or self._use(ring_pb2.RingKeyspace.FromString(self._unused[name]))

    def denial(self, name: str) -> PermissionDenied | None:
        """Return the error for a keyspace that the ring lacks because the user has no right in it."""
        only = self.restriction
        if only is None or name in only.keyspaces or name in self._ids:
            return None
        return PermissionDenied(f"user {quoted(only.user)} needs a right in keyspace {quoted(name)}; nothing was done")

    @property
    def names(self) -> list[str]:
        return sorted(name for name in self._ids if not is_hidden(name))

    @property
    def staged_names(self) -> list[str]:
        """The keyspaces that restores are filling. They have routes, but `names` and `keyspaces` leave them out."""
        return sorted(filter(is_staged, self._ids))

    def keyspaces(self) -> list[KeyspaceInfo]:
        """Return the settings of all keyspaces, sorted by name."""
        unused = (KeyspaceInfo.of(ring_pb2.RingKeyspace.FromString(each)) for each in self._unused.values())
        infos = [*unused, *(route.info for route in self.used_routes.values())]
        return sorted((info for info in infos if not is_hidden(info.name)), key=lambda info: info.name)

    def set_leader(self, partition_id: PartitionId, node: str) -> bool:
        """Record the leader of a partition. Returns whether it has changed."""
        known = self._partitions.get(partition_id)
        if known is None or known.leader == node or known.preference_order:
            return False
        known.leader = node
        self._hinted.add(partition_id)
        return True

    def clear_leader(self, partition_id: PartitionId, node: str) -> None:
        """Record that a node does not lead a partition and does not know the leader."""
        known = self._partitions.get(partition_id)
        if known is not None and known.leader == node:
            known.leader = ""
            self._hinted.add(partition_id)

    def leader_of(self, partition_id: PartitionId) -> str:
        """Return the leader of a partition; empty if unknown."""
        known = self._partitions.get(partition_id)
        return "" if known is None else known.leader

    def shared_group_of(self, partition: PartitionId) -> int | None:
        """Return the Raft group that carries a partition; None if that is a group of its own, or unknown."""
        known = self._partitions.get(partition)
        return None if known is None or known.raft_group == partition else known.raft_group

    def preferred_node(self, partition_id: PartitionId) -> str:
        """Return the node to try first: the leader, if known, or the preferred replica of a leaderless partition."""
        known = self._partitions.get(partition_id)
        if known is None:
            return ""
        return known.preference_order[0] if known.preference_order else known.leader

    def spill_node(self, partition_id: PartitionId) -> str:
        """Return this client's own choice among the nearest replicas. For some clients that is the preferred one."""
        known = self._partitions.get(partition_id)
        if known is None:
            return ""
        if not known.spill_node:
            known.spill_node = self._nearest_first(spread_order(self._client, known.replicas))[0]
        return known.spill_node

    def replicas_of(self, partition_id: PartitionId) -> tuple[str, ...]:
        """Return the replicas of a partition, in the order of the ring."""
        known = self._partitions.get(partition_id)
        return () if known is None else known.replicas

    def nodes_to_try(
        self, partition_id: PartitionId, *, any_replica: bool, avoid: Container[str], rng: Random
    ) -> list[str]:
        """Return all nodes in the order in which to try them. Any node forwards requests that it cannot serve itself.

        Requests to a leader go to the leader, then to the replicas in the order of the ring (the first one is the
        preferred leader), then to the other nodes. Requests that any replica can serve go to a random one, to spread
        the load; requests to leaderless partitions go to the preferred one (`_preference_order`). Both prefer the
        client's zone, then near nodes. Nodes in `avoid` come last, because they just failed.
        """
        known = self._partitions.get(partition_id, KnownReplicas(()))
        replicas = [node for node in known.preference_order or known.replicas if node in self.nodes]
        if any_replica:
            rng.shuffle(replicas)
            replicas = list(self._nearest_first(replicas))
        elif known.leader in self.nodes:
            replicas.insert(0, known.leader)
        return sorted(dict.fromkeys([*replicas, *self.nodes]), key=lambda node: node in avoid)

    def partitions(self, name: str) -> list[Partition]:
        """Return the partitions of a keyspace. Raises UnknownKeyspace."""
        partition_ids = self.route(name).partition_ids
        return [
            Partition(
                keyspace=name,
                number=number,
                group=partition_id,
                replicas=self._partitions[partition_id].replicas,
                leader=self._partitions[partition_id].leader or None,
            )
            for number, partition_id in enumerate(partition_ids)
        ]

    def where(self, name: str, key: bytes) -> KeyLocation:
        """Return the hash, partition number and id, and nodes of a key. Raises UnknownKeyspace."""
        route = self.route(name)
        hashed = placement_hash(key, route.info.hash_tags)
        number = partition_of_hash(hashed, len(route.partition_ids))
        known = self._partitions[route.partition_ids[number]]
        return KeyLocation(
            keyspace=name,
            key=key,
            hashed=hashed,
            partition=PartitionId(number),
            group=route.partition_ids[number],
            replicas=tuple(self.nodes.get(node, NodeInfo(NodeId(node))) for node in known.replicas),
            leader=NodeId(known.leader) if known.leader else None,
        )

    def __repr__(self) -> str:
        return f"<ClusterMap cluster={self.cluster} epoch={self.epoch} nodes={len(self.nodes)} {self.names}>"
