"""Rules that protect the nodes, clients and embedded databases of released versions."""

from chaos.mutations.patching import Rule, do_nothing, replace_with
from kvstore.core import format_levels
from kvstore.node.metadata import level_raise
from kvstore.node.metadata.level_raise import LevelRaise
from kvstore.node.requests import older_clients
from kvstore.node.requests.older_clients import OlderClients, OlderSession


def _level_despite_holds(self: LevelRaise) -> int:
    return min([format_levels.NEWEST_LEVEL, *(peer.newest_level for peer in self._liveness.peers.values())])


def _forget_at_once(self: OlderClients, session: OlderSession, now: int) -> None:
    del self._sessions[session]


RULES = (
    Rule(
        "level-waits-for-all-nodes",
        "The cluster rises only to a format level that all its nodes read.",
        replace_with(LevelRaise, "_allowed_level", lambda self: format_levels.NEWEST_LEVEL),
    ),
    Rule(
        "held-level-does-not-rise",
        "While one node holds the format level, all nodes can be downgraded.",
        replace_with(LevelRaise, "_allowed_level", _level_despite_holds),
    ),
    Rule(
        "release-counts-for-one-level",
        "An embedded database that was released for one format level is held again before the next.",
        replace_with(level_raise, "_released_row", lambda: b"released"),
    ),
    Rule(
        "older-clients-get-no-hash-tags",
        "A client that hashes whole keys is refused in a keyspace with hash tags.",
        replace_with(OlderSession, "use", do_nothing),
    ),
    Rule(
        "older-commits-are-checked-whole",
        "All keyspaces in the commit of an older client are checked for hash tags.",
        replace_with(older_clients, "partitions_of_commit", lambda data: []),
    ),
    Rule(
        "splits-wait-for-older-clients",
        "A keyspace is not split while an older client uses it.",
        replace_with(OlderClients, "obstacle", lambda *arguments, **options: ""),
    ),
    Rule(
        "older-clients-may-reconnect",
        "An older client still prevents a split for some minutes after its connection has ended.",
        replace_with(OlderClients, "disconnect", _forget_at_once),
    ),
    Rule(
        "older-groups-end-at-a-split",
        "An older client cannot join a consumer group of a split keyspace, whose positions it would not find.",
        replace_with(OlderSession, "_check_consumer_group", do_nothing),
    ),
)
