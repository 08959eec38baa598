"""Membership: the nodes that lead a partition, while leaders arrive and leave (`partitioning/replica_change.py`).

A replica change has these steps. `node/multileader/replica_change.py` decides when a leader confirms one.

    admitting   every leader links to the arriving ones, and stops collecting tombstones
    copying     an arriving leader fetches the state, and then follows the logs. It serves no client
    joint       a write to all leaders waits for the old and the new ones. An old leader confirms when the arriving
                ones have what it had applied before
    switching   the arriving leaders serve, and the leaving ones do not
    closing     a leaving leader applies nothing, so its version vector is final. It confirms when all that remain have
                that vector on disk
    removing    the remaining leaders confirm that they know which nodes are dead

Two nodes are at most one step apart. So a write that was acknowledged by all leaders is on each one that serves reads.
Smaller quorums count the leaders that the ring names. A write that counted a leaving leader is in its final vector, so
it is on all remaining leaders at the end.

A tombstone may be collected without the arriving leader only before its admission. Then all leaders had applied the
delete, so the state that it fetches later has the delete, too. A dead leader has no link (`log_shipping.Link`), but its
last writes may still spread. So collection continues only when no dead node is a replica, and with vectors that were
sent after that.
"""

from typing import Final, NamedTuple

from kvstore.core.ids import NodeId
from kvstore.partitioning.replica_change import (
    MULTILEADER_COPYING,
    MULTILEADER_JOINT,
    MULTILEADER_SWITCHING,
    ReplicaSet,
    Step,
)

ALL_LEADERS: Final = 1 << 16
"""The quorum of a write to all leaders, whatever their number is when it is acknowledged."""


class Membership(NamedTuple):
    """The leaders of a partition on nodes of its cluster. As an event, it replaces the former membership."""

    serving: tuple[NodeId, ...]
    """The leaders that the ring names, dead ones included."""
    arriving: tuple[NodeId, ...] = ()
    leaving: tuple[NodeId, ...] = ()
    dead: frozenset[NodeId] = frozenset()
    """Leaders that were declared lost, and those that count as such while they are away (`ReplicaSet.ignored`)."""
    step: Step | None = None
    """The present step of a replica change."""
    is_current: bool = True
    """False after the loss of the disk, while the metadata may be older than steps that the node has confirmed."""
    away: frozenset[NodeId] = frozenset()
    """The serving leaders among `dead` that may return."""
    replaced: frozenset[NodeId] = frozenset()
    """Former leaders that may still serve clients, or have writes of their own (`replication/replaced_nodes.py`)."""

    @staticmethod
    def of(replica_set: ReplicaSet) -> "Membership":
        """Return the membership at the present step of a replica change, if there is one."""
        serving, change, dead = replica_set.replicas, replica_set.change, replica_set.ignored
        settled = Membership(serving, dead=dead, away=replica_set.away, replaced=replica_set.replaced)
        if change is None:
            return settled
        if change.present_step.is_switched:
            return settled._replace(leaving=change.leaving, step=change.present_step)
        return settled._replace(arriving=change.arriving, step=change.present_step)

    @property
    def may_copy(self) -> bool:
        """Whether the arriving leaders may fetch the state."""
        return self.step in (MULTILEADER_COPYING, MULTILEADER_JOINT)

    @property
    def is_joint(self) -> bool:
        return self.step in (MULTILEADER_JOINT, MULTILEADER_SWITCHING)

    @property
    def closed(self) -> tuple[NodeId, ...]:
        """The leaving leaders, when they apply nothing any more."""
        return self.leaving if self.leaving and not self.is_joint else ()

    def quorum(self, needed: int) -> tuple[tuple[NodeId, ...], int]:
        """Return the leaders that count for a write on `needed` disks, and how many of them must have it."""
        if needed < len(self.serving):
            return self.serving, needed
        nodes = self.serving
        if self.is_joint:
            nodes += tuple(node for node in self.arriving + self.leaving if node not in self.dead)
        return nodes, len(nodes)

    @property
    def living(self) -> tuple[NodeId, ...]:
        """All leaders that are not dead, in the same order on every node."""
        return tuple(node for node in self.serving + self.arriving + self.leaving if node not in self.dead)

    @property
    def is_settled(self) -> bool:
        """Whether tombstones may become stable."""
        return self.step is None and not self.dead and self.is_current
