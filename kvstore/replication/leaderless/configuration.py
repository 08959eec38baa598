"""The replicas of a leaderless partition, and the quorums in each step of their change.

A change leads from the replicas `before` to those `after`. A replica confirms a step when it has that step on disk and
all its open requests use the quorums of the step. The next step begins when all replicas have confirmed. So
coordinators are at most one step apart, and the quorums of neighbouring steps intersect:

    step        reads query   writes, and results of reads, go to   what else happens
    preparing   before        before                                tombstone collection stops
    joint       before        before and after
    copying     before        before and after                      new replicas copy the records (`catch_up.py`)
    switching   after         before and after                      clients use the new replicas
    retiring    after         after                                 old replicas still answer other coordinators
    cancelling  before        before                                may follow one of the first three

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


class ChangeStep(IntEnum):
    """The steps of a change, as indexes into `placement.replica_change.STEPS`."""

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
    step: ChangeStep = ChangeStep.NONE
    floor: int = 0
    """From the joint step on: the last GC round that an old replica has completed (`tombstone_gc.py`)."""
    dead: frozenset[NodeId] = frozenset()
    """Replicas that the operator has declared lost. They count as down for ever."""
    read_quorum: int = 0
    write_quorum: int = 0
    """R and W in the settings of the keyspace; 0: a majority."""
    is_current: bool = True
    """False while a node that has lost its disk recovers the metadata. It may have confirmed later steps than this, so
    its replica takes part in nothing.
    """

    @property
    def is_changing(self) -> bool:
        return self.step != ChangeStep.NONE

    @property
    def is_switched(self) -> bool:
        return self.step in (ChangeStep.SWITCHING, ChangeStep.RETIRING)

    @property
    def has_floor(self) -> bool:
        """Whether `floor` is known."""
        return ChangeStep.JOINT <= self.step <= ChangeStep.RETIRING

    @property
    def replicas(self) -> tuple[NodeId, ...]:
        """The replicas that coordinate requests, and that reads query."""
        return self.after if self.is_switched else self.before

    @property
    def second_set(self) -> tuple[NodeId, ...]:
        """The replicas of which a write needs a second quorum; empty if one quorum is enough."""
        if self.step == ChangeStep.SWITCHING:
            return self.before
        return self.after if self.step in (ChangeStep.JOINT, ChangeStep.COPYING) else ()

    @property
    def written(self) -> tuple[NodeId, ...]:
        """The replicas that get each write."""
        return tuple(dict.fromkeys(self.replicas + self.second_set))

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """All nodes with a replica, old or new."""
        return tuple(dict.fromkeys(self.before + self.after))


def default_quorum(configured: int, replicas: int) -> int:
    """Return R or W for this many replicas, given the setting of the keyspace (0: a majority).

    >>> default_quorum(0, 3), default_quorum(3, 5), default_quorum(3, 1)
    (2, 3, 1)
    """
    return min(configured, replicas) or majority(replicas)


def equivalent_quorum(needed: int, replicas: int, other: int, configured: int) -> int:
    """Return the quorum among `other` replicas that gives the guarantees of `needed` among `replicas`.

    The keyspace's default stays the default, all stays all, and a majority stays one.

    >>> [equivalent_quorum(needed, 3, 5, configured=0) for needed in (1, 2, 3)]
    [1, 3, 5]
    """
    if needed == default_quorum(configured, replicas):
        return default_quorum(configured, other)
    if needed == replicas:
        return other
    return min(other, max(needed, majority(other) if needed >= majority(replicas) else 0))


def count_among(holders: Collection[NodeId], replicas: tuple[NodeId, ...]) -> int:
    """Return how many of these replicas are among the holders."""
    return sum(node in holders for node in replicas)


def second_quorum(configuration: Configuration, needed: int, *, is_write: bool) -> int:
    """Return how many of the second set a request needs that needs `needed` of the replicas; 0 if there is none."""
    second = configuration.second_set
    configured = configuration.write_quorum if is_write else configuration.read_quorum
    return equivalent_quorum(needed, len(configuration.replicas), len(second), configured) if second else 0


def copies_in_both(configuration: Configuration, copies: int, holders: Collection[NodeId]) -> int:
    """Return the number of copies for a receipt, which holds whether the change ends or is cancelled."""
    second = count_among(holders, configuration.second_set)
    return copies if second == len(configuration.second_set) else min(copies, second)
