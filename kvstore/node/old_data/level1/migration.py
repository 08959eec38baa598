"""Plans the hand-overs that move partitions from a Raft group of their own into shared groups."""

from collections.abc import Callable

from kvstore.node.metadata.commands.hand_overs import BeginHandOver
from kvstore.node.metadata.commands.keyspaces import CreateGroups
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.keyspaces import Partition
from kvstore.planning.ring_plan import choose_target, plan_groups, single_partitions


class Level1Migration:
    """The leader of group 0 asks it whenever no hand-over is in progress."""

    def __init__(self) -> None:
        self._finished_epoch = 0
        """An epoch in which no partition was left to migrate."""

    def next_command(
        self, metadata: Metadata, may_begin: Callable[[Partition], bool]
    ) -> CreateGroups | BeginHandOver | None:
        """Return the next command, or None if no partition is left whose hand-over may begin."""
        if self._finished_epoch == metadata.epoch:
            return None

        is_finished = True
        for keyspace, partition in single_partitions(metadata.keyspaces):
            replicas = partition.replicas
            if all(len(group.replicas) != len(replicas) for group in metadata.groups):
                return CreateGroups(plan_groups(metadata.nodes, len(replicas)))
            if may_begin(partition):
                target = choose_target(metadata.groups, keyspace, partition)
                if target is None:  # a hand-over copies no rows, so it needs a group on the same nodes
                    return CreateGroups((replicas,))
                return BeginHandOver(partition.id, target.id)
            is_finished = False

        self._finished_epoch = metadata.epoch if is_finished else 0
        return None
