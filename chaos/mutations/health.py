"""Rules about readiness, and about nodes with bad disks."""

from chaos.mutations.patching import Rule, do_nothing, replace_with
from kvstore.node.leader.raft_group import RaftGroup
from kvstore.node.node import Node
from kvstore.node.storage.disk_health import DiskHealth

RULES = (
    Rule(
        "ready-after-recovery",
        "A node that has lost its disk is ready only when all its replicas have their data again.",
        replace_with(Node, "has_its_data", True),
        mode="leaderless",
    ),
    Rule(
        "bad-disks-hand-over",
        "A leader whose disk is full or has stalled hands over to a node with a good one.",
        replace_with(RaftGroup, "avoid_as_leaders", do_nothing),
    ),
    Rule(
        "stalls-are-noticed",
        "A node notices a stalled disk, also if its groups propose nothing because they wait for that disk.",
        replace_with(DiskHealth, "is_stalled", False),
    ),
    Rule(
        "writes-need-a-quorum-with-room",
        "A leader refuses writes that would use up the reserve of a disk on which its quorum depends.",
        replace_with(DiskHealth, "check_write", do_nothing),
    ),
)
