"""Names for the kinds of objects that run the replicas of a node.

A *replica* has a log and a state, and exchanges messages with its peers. In leader mode it belongs to a Raft group,
which may replicate many partitions; clients address those, and not the group. In the causal modes, leaderless and
multileader, each partition has replicas of its own. The `id` of a replica is that of its Raft group or of its causal
partition.
"""

from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leaderless.hint_store_driver import HintStoreDriver
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.metadata.group import MetadataGroup
from kvstore.node.multileader.partition import MultileaderPartition

AnyRaftGroup = MetadataGroup | PartitionGroup
CausalReplica = LeaderlessPartition | MultileaderPartition
"""Partitions in which any replica accepts writes. Their records of keys are `clocks.causality.Versions`."""
DataReplica = PartitionGroup | CausalReplica
AnyReplica = MetadataGroup | DataReplica
"""What is stored and replicated as one: a Raft group, or a partition of another mode."""
AnyPartition = LeaderPartition | CausalReplica
"""What clients address."""


Steppable = AnyReplica | HintStoreDriver
"""What gets messages and timers. A hint store keeps leaderless writes for replicas on other nodes."""
