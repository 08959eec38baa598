"""Times the outage of a peer, and gathers this node's evidence that the peer has no write that exists only there.

`NodeReporter` calls `on_heartbeat` and sends the result to the leader of the metadata group, which replaces the peer
when all nodes agree (`metadata/replacement.py`). Each node keeps its own time, so a new leader neither restarts nor
shortens the wait. Everything is in memory: a node that restarts waits the whole time again.

Time counts only while this node runs and reaches all other peers. Otherwise, after a failure of the whole network, the
node that reconnects last would be replaced at once.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from math import ceil
from typing import Final

from kvstore.core.ids import KeyspaceId, Millis, NodeId
from kvstore.node.members.liveness import MISSED_HEARTBEATS, Liveness
from kvstore.node.requests.cluster_requests import Outage
from kvstore.partitioning.keyspace_table import KeyspaceTable

SETTLE_MS: Final = 30_000
"""Time in contact for a peer to learn of a larger write quorum, and to pass on what it had acknowledged alone."""


@dataclass(slots=True)
class _PeerOutages:
    down_ms: int = 0
    met_with_data: bool = False
    """Whether the peer has been up while this node had all its data."""
    replicated_ms: dict[KeyspaceId, int] = field(default_factory=dict)
    """For each keyspace: how long the peer has been up since the write quorum is above one."""


class OutageTimer:
    """Does nothing if `after_s`, the time after which a peer is lost, is 0."""

    def __init__(self, liveness: Liveness, has_its_data: Callable[[], bool], after_s: int, heartbeat_ms: int) -> None:
        self._liveness = liveness
        self._has_its_data = has_its_data
        self._after_s = after_s
        self._tick_ms_max = MISSED_HEARTBEATS * heartbeat_ms
        self._ticked_at: Millis | None = None
        self._peers: defaultdict[NodeId, _PeerOutages] = defaultdict(_PeerOutages)

    def on_heartbeat(self, now: Millis, keyspaces: KeyspaceTable) -> Outage | None:
        """Return the outage if exactly one peer is down."""
        if not self._after_s:
            return None
        elapsed_ms = 0 if self._ticked_at is None else min(now - self._ticked_at, self._tick_ms_max)
        self._ticked_at = now

        replicated = [each for each in keyspaces.with_own_replicas if each.settings.w > 1]
        for name in filter(self._liveness.is_up, self._liveness.peers):
            peer = self._peers[name]
            peer.down_ms = 0
            peer.met_with_data = peer.met_with_data or self._has_its_data()
            peer.replicated_ms = {each.id: peer.replicated_ms.get(each.id, 0) + elapsed_ms for each in replicated}

        lost = self._only_peer_down()
        if lost is None:
            return None
        peer = self._peers[lost]
        peer.down_ms += elapsed_ms
        peer.replicated_ms = {each.id: peer.replicated_ms.get(each.id, 0) for each in replicated}

        return Outage(
            lost,
            due_in_s=max(0, ceil(self._after_s - peer.down_ms / 1000)),
            has_its_data=self._has_its_data() and not self._has_recovered_without(peer),
            replicated=tuple(
                each.id for each in replicated if each.revision and peer.replicated_ms[each.id] >= SETTLE_MS
            ),
        )

    def _only_peer_down(self) -> NodeId | None:
        down = [name for name in self._liveness.peers if not self._liveness.is_up(name)]
        return down[0] if len(down) == 1 else None

    def _has_recovered_without(self, peer: _PeerOutages) -> bool:
        """A new disk that was filled while the peer was away may lack writes that only the two had."""
        return self._liveness.identity.wiped and not peer.met_with_data
