"""Rules for data directories that are copied, that return, or that the cluster does not know yet."""

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false
from kvstore.embedded.database import EmbeddedTransportFactory
from kvstore.node.members.address_book import AddressBook
from kvstore.node.multileader import offline_leaders, partition
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.peers.liveness import Liveness
from kvstore.replication.multileader.garbage import Garbage
from kvstore.server.offline_leaders import sync_service
from kvstore.server.offline_leaders.home_cluster import HomeClusterClient
from kvstore.server.peers.duplicate_nodes import DuplicateDetector


async def _do_not_wait(self: HomeClusterClient, name: str, address: str) -> None:
    pass


RULES = (
    Rule(
        "copies-avoid-stored-addresses",
        "A copy of a cluster neither dials nor advertises the addresses of the original.",
        replace_with(AddressBook, "_peers_that_moved_too", lambda self: []),
    ),
    Rule(
        "duplicates-are-refused",
        "A copy of a member's directory is refused while that member runs.",
        replace_with(DuplicateDetector, "check", lambda *arguments, **options: None),
    ),
    Rule(
        "unchanged-copies-are-refused",
        "A second process of a running member is refused, although it names the member's address.",
        replace_with(DuplicateDetector, "_displaces", lambda self, name, address, stored: address == stored),
    ),
    Rule(
        "contested-nodes-wait",
        "A copy of a running member serves no call before its peers have refused it for good.",
        replace_with(Liveness, "on_name_contested", do_nothing),
    ),
    Rule(
        "copies-give-way",
        "A copy that has started while its member was down does not lock that member out.",
        replace_with(DuplicateDetector, "_displaces", return_false),
    ),
    Rule(
        "kept-logs-undo-no-deletes",
        "An unsent put of an older disk is not applied if it may have lost to a collected tombstone.",
        replace_with(Garbage, "on_collected", do_nothing),
        mode="multileader",
    ),
    Rule(
        "offline-leaders-need-a-checked-disk",
        "Where the last writer wins, a node serves offline leaders only after a peer has checked its disk.",
        replace_with(MultileaderPartition, "serves_offline_leaders", property(lambda self: True)),
        mode="multileader",
    ),
    Rule(
        "older-copies-are-refused",
        "Where the last writer wins, a copy of an offline leader is refused if it lacks confirmed writes.",
        replace_with(sync_service, "_check_not_behind", do_nothing),
        mode="multileader",
    ),
    Rule(
        "copies-ask-all-replicas",
        "A folder that may be a copy sends no write before each replica that it can reach has checked it.",
        replace_with(HomeClusterClient, "_wait_for_other_replicas", _do_not_wait),
        mode="multileader",
    ),
    Rule(
        "first-join-hides-no-keys",
        "A folder with local keys does not join a cluster, after which they would read as absent.",
        replace_with(EmbeddedTransportFactory, "would_hide_keys", return_false),
        mode="multileader",
    ),
    Rule(
        "offline-leaders-refuse-quorums",
        "An offline leader acknowledges no write that asks for more than its own disk.",
        replace_with(partition, "check_one_disk_suffices", do_nothing),
        mode="multileader",
    ),
    Rule(
        "offline-writes-need-admission",
        "Where the last writer wins, an offline leader writes only after the cluster has admitted it.",
        replace_with(offline_leaders, "check_admitted", do_nothing),
        mode="multileader",
    ),
)
