"""Rules by which a replica recovers a kept change feed from its peers (`node/feeds/feed_recovery.py`)."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, combine, do_nothing, replace_with, return_false, wrap_with
from kvstore.node.causal.kept_feed import KeptFeed
from kvstore.node.feeds.feed_copy import FeedCopies
from kvstore.node.feeds.feed_peers import FeedPeers
from kvstore.node.feeds.feed_recovery import FeedRecovery
from kvstore.node.peers.liveness import Liveness
from kvstore.node.raft.snapshots import receiver
from kvstore.node.replicas.metadata_presence import MetadataPresence
from kvstore.storage.feed_archive import NodeArchives


def _take_all_for_whole(on_reach: Callable[..., None]) -> Callable[..., None]:
    def broken(self: FeedCopies, out: Any, copy: Any, page: Any) -> None:
        on_reach(self, out, copy, page)
        copy.inquiry.lost_upto_ms[copy.asked[page.copy]] = 0

    return broken


def _overlook_returns(on_heartbeat: Callable[..., None]) -> Callable[..., None]:
    def broken(self: FeedPeers) -> None:
        on_heartbeat(self)
        self.has_peer_returned = False

    return broken


RULES = (
    Rule(
        "dropped-feeds-are-fetched-again",
        "A replica that has dropped a kept feed on a full disk fetches it from its peers.",
        combine(
            replace_with(NodeArchives, "mark_incomplete", do_nothing), replace_with(KeptFeed, "_on_loss", do_nothing)
        ),
    ),
    Rule(
        "lost-changes-are-stored",
        "A leaderless or multileader replica knows after a restart that it has dropped a part of its feed.",
        replace_with(KeptFeed, "_store_loss", do_nothing),
        mode="leaderless",
    ),
    Rule(
        "feeds-come-from-the-longest-peer",
        "A leaderless or multileader replica copies the feed of the peer that has lost least.",
        wrap_with(FeedCopies, "_on_reach", _take_all_for_whole),
        mode="leaderless",
    ),
    Rule(
        "returning-peers-are-asked",
        "A replica that lacks a part of its feed asks the peers that were down when they return.",
        wrap_with(FeedPeers, "on_heartbeat", _overlook_returns),
    ),
    Rule(
        "feeds-count-for-readiness",
        "A node is neither healthy nor ready while it lacks a part of a feed that a peer has.",
        replace_with(FeedRecovery, "recovering", lambda self: iter(())),
    ),
    Rule(
        "feed-copies-wait-for-room",
        "A replica does not fill its disk with a feed that it would have to drop again.",
        replace_with(FeedPeers, "has_room", property(lambda self: True)),
    ),
    Rule(
        "leaders-have-their-feeds",
        "A node that lacks a part of a feed leaves the leadership to one that has it.",
        replace_with(Liveness, "is_lacking_feeds", return_false),
    ),
    Rule(
        "trimming-needs-present-metadata",
        "A node deletes no change by a retention that may have been raised while it was away.",
        replace_with(MetadataPresence, "is_present", property(lambda self: True)),
    ),
    Rule(
        "size-limits-need-present-metadata",
        "A node that starts cuts no watched feed to its usual size before it knows of all consumer groups.",
        replace_with(KeptFeed, "awaits_metadata", return_false),
        mode="multileader",
    ),
    Rule(
        "late-retentions-are-made-up",
        "A replica that learns late that its feed is kept fetches what its peers have kept meanwhile.",
        replace_with(FeedCopies, "on_kept_late", do_nothing),
        mode="leaderless",
    ),
    Rule(
        "feed-names-are-no-rows",
        "The receiver of a snapshot skips the chunk in which a leader of 1.0 names the feeds.",
        replace_with(receiver, "FEED_CURSOR", b"no cursor"),
    ),
)
