"""A change of the members of one replica set: a Raft group, or a leaderless or multileader partition.

The metadata has at most one change for each replica set. A change passes the steps of its kind in their order. Each
step names the nodes that confirm it; when all of them have, the leader of group 0 logs the next step. No step waits for
a node that the operator has declared dead, or for one that is away (`node/metadata/rebuild.py`). A cancelled change
ends with a step of its own, which is confirmed too.

`node/metadata/replica_changes.py` has the part of group 0, `node/members/change_reports.py` that of every node. The
replicas do the work of each step. For the steps of each kind, see `node/raft/member_changes.py`,
`replication/leaderless/configuration.py` and `node/multileader/replica_change.py`.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple

import msgspec

from kvstore.core.ids import NodeId, ReplicaSetId


class Kind(IntEnum):
    """How a replica set replicates."""

    RAFT = 1
    LEADERLESS = 2
    MULTILEADER = 3


KIND_OF_MODE: Final = {"leader": Kind.RAFT, "leaderless": Kind.LEADERLESS, "multileader": Kind.MULTILEADER}


class Confirmers(Enum):
    """The nodes that confirm a step."""

    LEADER = auto()
    """The leader of the Raft group, on whichever node."""
    BEFORE = auto()
    AFTER = auto()
    ARRIVING = auto()
    BOTH = auto()


class Step(NamedTuple):
    """A step of a replica change."""

    name: str
    confirmers: Confirmers
    can_cancel: bool = True
    is_switched: bool = False
    """Whether the ring names the new replicas from this step on. At the end of a change it always does."""


RAFT_PREPARING: Final = Step("preparing", Confirmers.ARRIVING)
RAFT_STEPS: Final = (
    RAFT_PREPARING,
    Step("copying", Confirmers.LEADER),
    Step("switching", Confirmers.LEADER, can_cancel=False),
)
RAFT_CANCELLED: Final = Step("cancelling", Confirmers.LEADER, can_cancel=False)
RAFT_ABANDONED: Final = b"abandoned"
"""The value with which a leader confirms "switching" if the group keeps its voters. The change ends as cancelled."""

LEADERLESS_RETIRING: Final = Step("retiring", Confirmers.BOTH, can_cancel=False, is_switched=True)
LEADERLESS_STEPS: Final = (
    Step("preparing", Confirmers.BOTH),
    Step("joint", Confirmers.BOTH),
    Step("copying", Confirmers.AFTER),
    Step("switching", Confirmers.BOTH, can_cancel=False, is_switched=True),
    LEADERLESS_RETIRING,
)
LEADERLESS_CANCELLED: Final = Step("cancelling", Confirmers.BEFORE, can_cancel=False)

MULTILEADER_ADMITTING: Final = Step("admitting", Confirmers.BEFORE)
MULTILEADER_COPYING: Final = Step("copying", Confirmers.AFTER)
MULTILEADER_JOINT: Final = Step("joint", Confirmers.BEFORE)
MULTILEADER_SWITCHING: Final = Step("switching", Confirmers.BOTH, can_cancel=False, is_switched=True)
MULTILEADER_CLOSING: Final = Step("closing", Confirmers.BOTH, can_cancel=False, is_switched=True)
MULTILEADER_STEPS: Final = (
    MULTILEADER_ADMITTING,
    MULTILEADER_COPYING,
    MULTILEADER_JOINT,
    MULTILEADER_SWITCHING,
    MULTILEADER_CLOSING,
    Step("removing", Confirmers.AFTER, can_cancel=False, is_switched=True),
)
MULTILEADER_CANCELLED: Final = Step("cancelling", Confirmers.BEFORE, can_cancel=False)

STEPS: Final = {
    Kind.RAFT: (*RAFT_STEPS, RAFT_CANCELLED),
    Kind.LEADERLESS: (*LEADERLESS_STEPS, LEADERLESS_CANCELLED),
    Kind.MULTILEADER: (*MULTILEADER_STEPS, MULTILEADER_CANCELLED),
}
"""The steps of each kind, followed by that of a cancelled change."""
DELIVERY_STEP: Final = {Kind.LEADERLESS: LEADERLESS_RETIRING, Kind.MULTILEADER: MULTILEADER_CLOSING}
"""The step with which a delivery begins."""


class ReplicaChange(msgspec.Struct, frozen=True, array_like=True):
    """A change in progress. Numbers rise, and are never used twice."""

    number: int
    replica_set_id: ReplicaSetId
    kind: Kind
    before: tuple[NodeId, ...]
    after: tuple[NodeId, ...]
    """The preferred leader first."""
    step: int = 0
    """An index into the steps of its kind. It only rises."""
    values: dict[NodeId, bytes] = {}
    """What each node last reported with the confirmation of an earlier step (`Progress.value`)."""
    without: tuple[NodeId, ...] = ()
    """Nodes that are away. They confirm no step, and the other replicas treat them as dead."""
    is_delivery: bool = False
    """Whether the leaving replica was rebuilt elsewhere while its node was away, and only passes its writes on."""

    @property
    def present_step(self) -> Step:
        return STEPS[self.kind][self.step]

    @property
    def cancelled_step(self) -> int:
        return len(STEPS[self.kind]) - 1

    @property
    def is_cancelled(self) -> bool:
        return self.step == self.cancelled_step

    @property
    def is_last_step(self) -> bool:
        """Whether the change ends with this step: the last regular one, or that of a cancellation."""
        return self.step >= self.cancelled_step - 1

    @property
    def arriving(self) -> tuple[NodeId, ...]:
        return tuple(node for node in self.after if node not in self.before)

    @property
    def leaving(self) -> tuple[NodeId, ...]:
        return tuple(node for node in self.before if node not in self.after)

    def lacks_new_majority(self, dead: Collection[NodeId]) -> bool:
        """Return whether a Raft group could never commit with its new replicas."""
        return self.kind == Kind.RAFT and 2 * sum(node in dead for node in self.after) >= len(self.after)

    @property
    def confirmers(self) -> tuple[NodeId, ...]:
        """Return the nodes that confirm the present step, dead ones included. For `LEADER`, one of them is enough."""
        match self.present_step.confirmers:
            case Confirmers.BEFORE:
                return self.before
            case Confirmers.AFTER:
                return self.after
            case Confirmers.ARRIVING:
                return self.arriving
            case Confirmers.BOTH | Confirmers.LEADER:
                return self.before + self.arriving

    def __str__(self) -> str:
        return (
            f"group {self.replica_set_id} from {' '.join(self.before)} to {' '.join(self.after)}: "
            f"{self.present_step.name}"
        )


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """How far a node is with the present step of a replica change."""

    is_done: bool
    waits_for: str = ""
    """If it is not done: the reason, for operators."""
    copied_bytes: int = 0
    """What the new replicas have received so far, as far as this node knows."""
    value: bytes = b""
    """If it is done: what later steps need from this node."""


class Lineage(msgspec.Struct, frozen=True, array_like=True):
    """What the metadata keeps of the changes of a replica set that have ended."""

    last_change: int = 0
    joined: dict[NodeId, int] = {}
    """The change that brought each present replica. Replicas that the replica set had from its creation are missing."""
    missed: dict[NodeId, int] = {}
    """The nodes without which a change has ended, and the epoch of that end. They keep their entries in `joined`."""


NO_CHANGES: Final = Lineage()


class ReplicaSet(msgspec.Struct, frozen=True):
    """The members of one replica set at one epoch."""

    replicas: tuple[NodeId, ...]
    """Those that the ring names for clients, the preferred leader first."""
    change: ReplicaChange | None = None
    lineage: Lineage = NO_CHANGES
    dead: frozenset[NodeId] = frozenset()
    """Those of `nodes` that the operator has declared dead."""
    drained: frozenset[NodeId] = frozenset()
    """Those of `nodes` that are not to lead."""

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """All nodes with a replica: during a change, the old and the new ones."""
        return self.replicas if self.change is None else self.change.before + self.change.arriving

    @property
    def ignored(self) -> frozenset[NodeId]:
        """The nodes with which leaderless and multileader replicas exchange nothing, although they may have writes."""
        without = () if self.change is None or self.change.is_cancelled else self.change.without
        return self.dead.union(without, self.lineage.missed)

    @property
    def away(self) -> frozenset[NodeId]:
        """The ignored replicas that may return. The recovery of a lost disk waits for them as for any other."""
        return self.ignored.intersection(self.replicas) - self.dead

    @property
    def replaced(self) -> frozenset[NodeId]:
        """The members that lost their replica while they were away, and have not delivered its writes yet."""
        delivering = self.change.leaving if self.change is not None and self.change.is_delivery else ()
        return self.ignored.union(delivering).difference(self.replicas, self.dead)

    def awaits_delivery(self, node: NodeId, joined: int) -> bool:
        """Return whether the replica that this change has brought to a node was rebuilt elsewhere, and must be kept."""
        return node in self.lineage.missed and node not in self.nodes and joined == self.lineage.joined.get(node, 0)

    def joined_by(self, node: NodeId) -> int | None:
        """Return the number of the change that brought a node's replica; 0 for one of the first, None if it has none.

        A node that leaves a replica set and returns has a new replica, with another number.
        """
        if self.change is not None and node in self.change.arriving:
            return self.change.number
        return self.lineage.joined.get(node, 0) if node in self.nodes else None


def change_of(changes: Iterable[ReplicaChange], replica_set_id: ReplicaSetId) -> ReplicaChange | None:
    return next((change for change in changes if change.replica_set_id == replica_set_id), None)


def lineage_after(lineages: Mapping[ReplicaSetId, Lineage], change: ReplicaChange, epoch: int) -> Lineage:
    """Return the lineage of a replica set after a change has ended at this epoch. It may be a cancelled one."""
    before = lineages.get(change.replica_set_id, NO_CHANGES)
    if change.is_cancelled:
        return Lineage(change.number, before.joined, before.missed)

    missed = before.missed | dict.fromkeys(change.without, epoch)
    joined = {node: number for node, number in before.joined.items() if node in change.after or node in missed}
    return Lineage(change.number, joined | dict.fromkeys(change.arriving, change.number), missed)
