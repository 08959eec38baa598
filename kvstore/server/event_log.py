"""Writes changes of the cluster to the node's log, each once: peers, leaderships, disk space, keys with many
siblings.
"""

import logging
from typing import TYPE_CHECKING

from kvstore.core.text_format import quoted
from kvstore.node.status import disk_space_problem

if TYPE_CHECKING:
    from kvstore.node.node import Node

log = logging.getLogger("kvstore.server.cluster")


class ClusterEventLog:
    """Keeps the state that was logged last and logs the differences. A check without a change is cheap and logs
    nothing.
    """

    def __init__(self) -> None:
        self._peers: set[str] = set()
        self._peers_up: set[str] = set()
        self._leader_count = 0
        self._reported_keys: set[tuple[int, bytes]] = set()
        self._disk_state = (True, False)
        """Whether the disk has enough space, and whether it is full."""
        self._metadata_damage = ""

    def log_peers(self, node: "Node") -> None:
        """Log peers that came up, went down, or were removed."""
        for name in sorted(self._peers - node.liveness.peers.keys()):
            log.info("%s was removed from the cluster", name)
        self._peers = set(node.liveness.peers)
        for name, peer in node.liveness.peers.items():
            if peer.up and name not in self._peers_up:
                self._peers_up.add(name)
                log.info("%s is up", name)
            elif not peer.up and name in self._peers_up:
                self._peers_up.remove(name)
                log.warning("%s is down", name)

    def log_leaderships(self, node: "Node") -> None:
        """Log the number of groups that this node leads. Called periodically only, as an election changes it many
        times.
        """
        hosts = list(node.groups.raft_groups())
        leads = sum(host.raft.is_leader for host in hosts)
        if leads != self._leader_count:
            self._leader_count = leads
            log.info("leads %d of %d groups", leads, len(hosts))

    def log_disk(self, node: "Node") -> None:
        """Log whether the disk is full or nearly full."""
        problem = disk_space_problem(node)
        state = (problem is None, node.open_requests.is_disk_full)
        if state != self._disk_state:
            self._disk_state = state
            log.warning("%s", problem or "the disk has free space again")

    def log_metadata(self, node: "Node") -> None:
        """Log that the metadata on disk is damaged, and that a peer has replaced it."""
        damage = node.groups.metadata_group.damage if node.identity.founded else ""
        if damage != self._metadata_damage:
            self._metadata_damage = damage
            log.warning("%s", damage or "the damaged metadata was replaced by a copy")

    def log_siblings(self, node: "Node") -> None:
        """Log keys that have reached the warning level of siblings, each once."""
        for host in node.groups.leaderless_partitions():
            for key, count in host.replica.sibling_counter.keys.items():
                if (host.group, key) not in self._reported_keys:
                    self._reported_keys.add((host.group, key))
                    log.warning(
                        "key %s of group %d has %d siblings: its writers do not send the version that they read, or do "
                        "not merge siblings; from 100 siblings on writes are refused", quoted(key), host.group, count,
                    )  # fmt: skip
