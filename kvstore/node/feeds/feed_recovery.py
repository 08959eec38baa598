"""Treats a kept change feed as data, by one rule for all modes.

A replica may lack a part of its feed because it is new, was rebuilt, has got a snapshot or another leader's state, has
dropped the feed on a full disk, or has learned too late that the feed is to be kept. It then asks its peers, and
fetches the part from the one that reaches back furthest: `archive_copy.py` does so in leader mode, and `feed_copy.py`
in the other modes. It asks again when a peer returns that it could not ask.

The replica *recovers its feed* for as long as a running peer may have more than it has. Meanwhile:

- its node is neither healthy nor ready, so that no peer may stop or be replaced on the strength of it;
- a move keeps the old replicas;
- other replicas serve the watches. In leader mode the node announces its lack, and others lead in its place
  (`upkeep/disk_health.py`). A multileader replica forwards old cursors, and a leaderless watch reads all replicas.

A copy waits while the disk has no room for it (`feed_peers.py`), unless the feed is merely watched and not kept.
"""

from collections.abc import Iterator

from kvstore.core.feed_retention import Retention
from kvstore.core.ids import NodeId, PartitionId
from kvstore.node.feeds.archive_copy import ArchiveCopies
from kvstore.node.feeds.archive_moves import ArchiveMoves
from kvstore.node.feeds.archive_retentions import follow_retention
from kvstore.node.feeds.feed_copy import FeedCopies
from kvstore.node.feeds.feed_delivery import FeedDeliveries
from kvstore.node.feeds.feed_peers import FeedPeers
from kvstore.node.peers.forwards import Forwards
from kvstore.node.peers.liveness import Liveness
from kvstore.node.replicas.metadata_presence import MetadataPresence
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.cluster_requests import FeedCopyPage
from kvstore.node.step.output import StepOutput
from kvstore.node.upkeep.disk_space import DiskSpace
from kvstore.partitioning.keyspace_table import NO_KEYSPACES
from kvstore.partitioning.replica_change import ReplicaChange
from kvstore.storage.engine import Engine


class FeedRecovery:
    """The copies of feeds to one node."""

    def __init__(
        self,
        me: NodeId,
        replicas: Replicas,
        liveness: Liveness,
        forwards: Forwards,
        disk_space: DiskSpace,
        engine: Engine,
        presence: MetadataPresence,
    ) -> None:
        self._replicas = replicas
        self._liveness = liveness
        self._disk_space = disk_space
        self._presence = presence
        self._keyspaces = NO_KEYSPACES
        self.peers = FeedPeers(liveness, disk_space, engine)
        self.feed_copies = FeedCopies(me, replicas, liveness, forwards, self.peers)
        self.deliveries = FeedDeliveries(me, replicas, forwards, self.peers)
        self.archive_copies = ArchiveCopies(me, replicas, forwards, self.peers)
        self.archive_moves = ArchiveMoves(me, replicas, liveness, forwards)

    def on_heartbeat(self, out: StepOutput) -> None:
        self.peers.on_heartbeat()
        self._follow_keyspaces()
        self.feed_copies.on_heartbeat(out)
        self.deliveries.on_heartbeat(out)
        self.archive_copies.on_heartbeat(out)
        self.archive_moves.on_heartbeat(out)
        self._liveness.announce_feeds(are_lacking=self.archive_copies.is_behind)

    def on_feed_page(self, out: StepOutput, page: FeedCopyPage) -> None:
        if not self.deliveries.on_page(page):
            self.feed_copies.on_page(out, page)

    def _follow_keyspaces(self) -> None:
        keyspaces = self._replicas.metadata.keyspaces
        if keyspaces is self._keyspaces:
            return

        for before, after in keyspaces.changes_since(self._keyspaces):
            follow_retention(self._replicas.factory.archives, before, after)
            if after is not None and after.settings.mode == "leader":
                self.archive_copies.follow_groups(before, after)
            former = None if before is None else before.feed_retention
            if after is None or not _keeps_more(after.feed_retention, former):
                continue

            # Peers that knew of this sooner may have kept what this node has cut to its former size.
            is_late = before is not None and not self._presence.was_caught_up
            for partition in after.partitions:
                if after.settings.mode == "leader":
                    self._replicas.factory.archives.mark_incomplete(partition.id)
                elif is_late:
                    self.feed_copies.on_kept_late(partition.id)
        self._keyspaces = keyspaces

    def recovering(self) -> Iterator[PartitionId]:
        """Yield the partitions whose replicas recover their feeds.

        None does while the disk is full. That is a problem of its own, and the node has to stay in service for deletes.
        """
        if not self._disk_space.is_full:
            yield from self.archive_copies.recovering()
            yield from self.feed_copies.recovering()

    def waits_for(self, change: ReplicaChange) -> str:
        """Return what a move waits for when its new replicas have their rows; "" if nothing."""
        if change.is_delivery:
            return self.deliveries.waits_for(change)
        if change.present_step.name != "copying":
            return ""
        return self.feed_copies.waits_for(change) or self.archive_moves.waits_for(change)


def _keeps_more(retention: Retention | None, former: Retention | None) -> bool:
    """Only the size counts, because a node does not trim by age with outdated metadata."""
    return retention is not None and (former is None or retention.bytes_max > former.bytes_max)
