"""Names for the kinds of objects that run the replicas of a node.

A *host* runs one replica: it has a log and a state, and exchanges messages with its peers. In leader mode that is a
Raft group, which may replicate many partitions; clients address those, and not the group. In the leaderless and
multileader modes, called *causal* for their version vectors, each partition is a host of its own.
"""

from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leaderless.hint_store_host import HintStoreHost
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.metadata.group import MetadataGroup
from kvstore.node.multileader.partition import MultileaderPartition

RaftHost = MetadataGroup | PartitionGroup
CausalHost = LeaderlessPartition | MultileaderPartition
"""Partitions in which any replica accepts writes. Their records of keys are `core.causality.Versions`."""
DataHost = PartitionGroup | CausalHost
Host = MetadataGroup | DataHost
"""What is stored and replicated as one: a Raft group, or a partition of another mode."""
AnyPartition = LeaderPartition | CausalHost
"""What clients address."""


AnyHost = Host | HintStoreHost
"""What gets messages and timers. A hint store keeps leaderless writes for replicas on other nodes."""
