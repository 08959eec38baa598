"""Rules by which a multi-leader write gets a second copy, and no drop discards the writes of a site that is cut off."""

from collections.abc import Collection
from typing import Any

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false, return_true
from kvstore.node.metadata import keyspace_planning
from kvstore.node.multileader import partition
from kvstore.node.peers.pings import _ChannelTransit
from kvstore.node.peers.round_trip import RoundTrip
from kvstore.partitioning.nodes import NodeInfo
from kvstore.replication.multileader import second_copy
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.writes import OpenWrites
from kvstore.server.admin import writer_stop


def _one_in_each_zone(mode: str, nodes: Collection[NodeInfo]) -> int:
    return len({node.zone for node in nodes})


async def _store_no_fence(*args: Any, **options: Any) -> None:
    pass


RULES = (
    Rule(
        "writes-wait-for-a-second-copy",
        "A multi-leader write without a chosen quorum waits for the disk of a near replica.",
        replace_with(partition, "wants_second_copy", lambda request, settings: False),
        mode="multileader",
    ),
    Rule(
        "outcomes-wait-for-the-second-copy",
        "A multi-leader write is reported as written no sooner than it is acknowledged.",
        replace_with(OpenWrites, "is_storing", lambda self, client, sequence: False),
        mode="multileader",
    ),
    Rule(
        "slow-replicas-are-awaited",
        "A write waits for a near replica that is in contact, however slow its disk is.",
        replace_with(_ChannelTransit, "is_in_contact", return_false),
        mode="multileader",
    ),
    Rule(
        "contact-needs-both-directions",
        "Writes stop waiting for a replica that is heard, but does not hear their leader.",
        replace_with(_ChannelTransit, "_reports_as_up", return_true),
        mode="multileader",
    ),
    Rule(
        "full-replicas-become-overdue",
        "Writes stop waiting for a replica that confirms none of them, and says that its disk is full.",
        replace_with(_ChannelTransit, "has_full_disk", return_false),
        mode="multileader",
    ),
    Rule(
        "refusing-replicas-become-overdue",
        "Writes stop waiting for a replica that gets them, and applies none.",
        replace_with(second_copy, "REFUSALS_MAX", 1 << 60),
        mode="multileader",
    ),
    Rule(
        "silent-replicas-become-overdue",
        "Writes stop waiting for a replica that is silent.",
        replace_with(Link, "is_overdue", property(lambda self: False)),
        mode="multileader",
    ),
    Rule(
        "writes-wait-for-no-distant-replica",
        "Only a near replica is awaited for the second copy.",
        replace_with(RoundTrip, "is_distant", property(lambda self: False)),
        mode="multileader",
    ),
    Rule(
        "second-copies-get-their-causes",
        "A leader that waits for a replica sends it the writes of others that it lacks.",
        replace_with(Link, "forward", do_nothing),
        mode="multileader",
    ),
    Rule(
        "zones-get-two-replicas",
        "By default a multi-leader keyspace has two replicas in each zone with two machines.",
        replace_with(keyspace_planning, "default_replicas", _one_in_each_zone),
        mode="multileader",
    ),
    Rule(
        "drops-need-all-writers",
        "A keyspace that silent nodes could still write is dropped only by force.",
        replace_with(writer_stop, "_can_write", lambda nodes, replica_sets, quorum: False),
        mode="multileader",
    ),
    Rule(
        "drops-fence-writers",
        "The replicas of a keyspace without a leader stop accepting writes before it is dropped.",
        replace_with(writer_stop.WriterStop, "_store_fence", _store_no_fence),
        mode="multileader",
    ),
)
