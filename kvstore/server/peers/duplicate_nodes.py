"""Keeps a copy of a member's data directory from taking the place of that member while it runs.

A second process that greets under the name of a peer that is up is refused. It may be that peer, which has restarted or
moved before its end was noticed: then a later attempt succeeds. But if the peer goes on sending, the process is a
duplicate. A final refusal ends it, so that it does not take over at the member's next restart. Until then, the
refusals tell it that its name is contested, and it keeps its clients waiting (`Liveness.on_name_contested`).

A copy that starts while its member is down gets in. It must not lock the member out, so it gives way when that returns.
"""

from collections.abc import Callable
from typing import NamedTuple

from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.node.peers.liveness import Liveness

OVERLAP_MS = 2_000
"""A peer that sends for this long after the first greeting of another process has not become that process."""


class Refusal(NamedTuple):
    """Why a greeting is refused, and whether its sender must end."""

    reason: str
    is_final: bool


class DuplicateDetector:
    """Checks the greetings that one node receives."""

    def __init__(self, liveness: Liveness, now: Callable[[], Instant]) -> None:
        self._liveness = liveness
        self._now = now
        self._accepted: dict[NodeId, tuple[int, str]] = {}
        """The boot and the address in the last accepted greeting of each peer."""
        self._refused: dict[NodeId, tuple[int, Millis]] = {}
        """The boot of the process that was refused last under a name, and since when it has been refused."""

    def check(self, name: NodeId, boot: int, address: str, *, stored: str) -> Refusal | None:
        """Return None if a greeting is accepted. `stored` is the address of the peer in the member list."""
        peer = self._liveness.peers[name]
        present_boot, present = self._accepted.get(name, (peer.boot, stored))
        if not peer.up or peer.last_frame_at is None or boot == present_boot or self._displaces(name, address, stored):
            self._accepted[name] = boot, address
            self._refused.pop(name, None)
            return None

        if name not in self._refused or self._refused[name][0] != boot:
            self._refused[name] = (boot, self._now().monotonic)
        second = "this second process" if address == present else f"the process at {address}"
        reason = (
            f"{name} runs at {present}, so {second} has a copy of its data directory. To run a copy of the cluster, "
            "give each file the new lines of all nodes in cluster.nodes"
        )
        return Refusal(reason, is_final=peer.last_frame_at - self._refused[name][1] >= OVERLAP_MS)

    def _displaces(self, name: NodeId, address: str, stored: str) -> bool:
        """Return whether a process at this address is the member, and the one that is up is a copy."""
        _, present = self._accepted.get(name, (0, stored))
        if address != present:
            return address == stored
        # An unchanged copy names the address of its member. But what this node sends there does not reach the copy.
        return not self._liveness.reaches(name)
