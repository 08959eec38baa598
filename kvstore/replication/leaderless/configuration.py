"""The replicas of a leaderless partition, and the quorums in each step of their change.

A replica change leads from the replicas `before` to those `after`. A replica confirms a step when it has that step on
disk and all its open requests use the quorums of the step. The next step begins when all replicas have confirmed. So
coordinators are at most one step apart, and the quorums of neighbouring steps intersect:

    step        reads query   writes, and results of reads, go to   what else happens
    preparing   before        before                                tombstone collection stops
    joint       before        before and after
    copying     before        before and after                      new replicas copy the records (`catch_up.py`)
    switching   after         before and after                      clients use the new replicas
    retiring    after         after                                 old replicas still answer other coordinators
    cancelling  before        before                                may follow one of the first three

The replicas that get the writes, but that reads do not query, are the *pending replicas*.

When copying begins, every later write reaches a quorum of `after` by itself, and every earlier one is on the old
replicas, which the new ones read. Cassandra's "pending ranges" also send writes to both sets; the steps for reads are
those of its transactional cluster metadata (CEP-21). Storing the result of a read on both sets keeps reads monotonic,
as in Lynch and Shvartsman, "RAMBO: A Reconfigurable Atomic Memory Service for Dynamic Networks", DISC 2002.
"""

from collections.abc import Collection
from enum import IntEnum
from typing import NamedTuple

from kvstore.core.ids import NodeId
from kvstore.replication.quorum import majority


class ReplicaChangeStep(IntEnum):
    """The steps of a replica change, as indexes into `partitioning.replica_change.STEPS`."""

    NONE = -1
    PREPARING = 0
    JOINT = 1
    COPYING = 2
    SWITCHING = 3
    RETIRING = 4
    CANCELLING = 5


class Configuration(NamedTuple):
    """The replicas of a partition at one step. Without a change, `after` is empty."""

    before: tuple[NodeId, ...]
    after: tuple[NodeId, ...] = ()
    step: ReplicaChangeStep = ReplicaChangeStep.NONE
    gc_floor: int = 0
    """From the joint step on: the last round of tombstone collection that an old replica has completed."""
    dead: frozenset[NodeId] = frozenset()
    """Nodes that were declared lost, or that count as such while they are away (`ReplicaSet.ignored`)."""
    is_current: bool = True
    """False while a node that has lost its disk recovers the metadata. It may have confirmed later steps than this, so
    its replica takes part in nothing.
    """
    number: int = 0
    """The number of the change. It is larger than those of all earlier changes."""
    is_delivery: bool = False
    """Whether the leaving replica was away while it was replaced. Such a change has only the last step."""
    away: frozenset[NodeId] = frozenset()
    """The replicas among `dead` that may return, with writes that a lost disk has acknowledged."""
    replaced: frozenset[NodeId] = frozenset()
    """Former replicas that may still serve clients, or have writes of their own (`replication/replaced_nodes.py`)."""

    @property
    def is_changing(self) -> bool:
        return self.step != ReplicaChangeStep.NONE

    @property
    def is_switched(self) -> bool:
        return self.step in (ReplicaChangeStep.SWITCHING, ReplicaChangeStep.RETIRING)

    @property
    def has_gc_floor(self) -> bool:
        """Whether `gc_floor` is known."""
        return ReplicaChangeStep.JOINT <= self.step <= ReplicaChangeStep.RETIRING

    @property
    def replaces_lost_copies(self) -> bool:
        """Whether the remaining replicas need the records of the leaving ones, because copies were on dead ones.

        In a delivery they have never copied these records.
        """
        return self.step == ReplicaChangeStep.RETIRING and (self.is_delivery or not self.dead.isdisjoint(self.after))

    @property
    def replicas(self) -> tuple[NodeId, ...]:
        """The replicas that coordinate requests, and that reads query."""
        return self.after if self.is_switched else self.before

    @property
    def pending_replicas(self) -> tuple[NodeId, ...]:
        """The replicas of which a write needs a second quorum; empty if one quorum is enough."""
        if self.step == ReplicaChangeStep.SWITCHING:
            return self.before
        return self.after if self.step in (ReplicaChangeStep.JOINT, ReplicaChangeStep.COPYING) else ()

    @property
    def written(self) -> tuple[NodeId, ...]:
        """The replicas that get each write."""
        return tuple(dict.fromkeys(self.replicas + self.pending_replicas))

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """All nodes with a replica, old or new."""
        return tuple(dict.fromkeys(self.before + self.after))


def quorum_of(requested: int, replicas: int) -> int:
    """Return how many of this many replicas a request or a keyspace needs that asks for `requested`; 0: a majority.

    >>> quorum_of(0, 3), quorum_of(3, 5), quorum_of(3, 1)
    (2, 3, 1)
    """
    return min(requested, replicas) or majority(replicas)


def largest_quorum(configuration: Configuration) -> int:
    """Return the largest quorum that promises no overlap with one that replaced nodes can form by themselves.

    Nodes that are away and still replicas may be cut off with them. A majority is always allowed: a rebuild needs one,
    and its nodes then ignore the others. So nodes that were lost one after the other form no quorum together.
    """
    replicas = len(configuration.replicas)
    return max(replicas - len(configuration.replaced | configuration.away), majority(replicas))


def count_among(holders: Collection[NodeId], replicas: tuple[NodeId, ...]) -> int:
    """Return how many of these replicas are among the holders."""
    return sum(node in holders for node in replicas)


def pending_quorum(configuration: Configuration, requested: int) -> int:
    """Return how many of the pending replicas a request needs; 0 if there are none."""
    pending = configuration.pending_replicas
    return quorum_of(requested, len(pending)) if pending else 0


def copies_in_both(configuration: Configuration, copies: int, holders: Collection[NodeId]) -> int:
    """Return the number of copies to report to the client. It holds whether the change ends or is cancelled."""
    pending = count_among(holders, configuration.pending_replicas)
    return copies if pending == len(configuration.pending_replicas) else min(copies, pending)


def other_replicas_needed(replicas: int, write_quorum: int) -> int:
    """Return how many other replicas together have every acknowledged write that the lost disk had.

    An acknowledged write was on W disks. One of them may be the lost one, so at least W - 1 of the N - 1 others have
    it, and so does one of any N - W + 1 others. With W = 1 perhaps none of them has it, and all others must be copied.
    W is capped at a majority, because a read repair with quorum writes to only that many disks, and because a request
    may ask for a smaller W than its keyspace. A request that asks for less than a majority, in a keyspace that has
    more, takes a risk: one lost disk may lose its write.

    >>> other_replicas_needed(3, 2), other_replicas_needed(3, 3), other_replicas_needed(3, 1)
    (2, 2, 2)
    """
    return min(replicas - 1, replicas - min(write_quorum, majority(replicas)) + 1)
