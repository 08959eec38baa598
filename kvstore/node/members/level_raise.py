"""Raises the format level of the cluster once all its nodes read a newer one, unless a hold keeps it back.

The level says which forms of rows and log entries nodes may write (`core/format_levels.py`). While it is held back
(`metadata/level_hold.py`), a node can be downgraded.

With every heartbeat a node announces the newest level that it reads, and whether the level is held back there. The
leader of group 0 checks at its own heartbeats whether all nodes are up and none holds the level. It then proposes
`RaiseLevel` for the newest level that all of them read, which may be older than its own, and may skip a level.

Below `SERVED_LEVEL` a node opens no data and refuses clients, and the rise is the *migration* of the cluster. No hold
can keep the cluster of this version there, so a node also announces the level that it needs. When all nodes need a
level, the cluster rises to it despite holds, which then keep it at that level. A node of an earlier release needs a
lower one, so its way back stays open for as long as it runs. A node with the setting `cluster.hold_level` needs none.

A new cluster begins at the first level and rises at once, because nodes of 1.0 would not find a level in `FormCluster`.
"""

from collections.abc import Callable, Iterator

import msgspec

from kvstore.core import format_levels
from kvstore.core.errors import NotReady
from kvstore.core.ids import METADATA_GROUP
from kvstore.core.text_format import format_names
from kvstore.node.config import NodeConfig
from kvstore.node.metadata.group import MetadataGroup
from kvstore.node.metadata.level_hold import LevelHold
from kvstore.node.metadata.state import is_being_founded
from kvstore.node.peers.liveness import Liveness
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import AdminResult, HoldLevelRequest
from kvstore.planning.ring_plan import single_partitions
from kvstore.storage.engine import Engine


class LevelStatus(msgspec.Struct, frozen=True):
    """The format level of the cluster, as known to one node."""

    level: int
    newest: int
    """The newest level that this node reads."""
    held: bool
    """Whether the level is held back at this node."""
    waits_for: list[str]
    """Why the cluster is not raised to `newest`; empty if it has this level."""
    single_groups: int = 0
    """Partitions in leader mode that still have a Raft group of their own, from level 1."""
    hand_over: str = ""
    """The hand-over in progress, if any."""
    hold_left_ms: int = 0
    """The healthy time after which the hold of this node ends by itself; 0 if it does not."""


class LevelRaise:
    """Checks whether the level rises, and explains why it does not."""

    def __init__(
        self, engine: Engine, liveness: Liveness, replicas: Replicas, config: NodeConfig, is_healthy: Callable[[], bool]
    ) -> None:
        self._liveness = liveness
        self._replicas = replicas
        self._is_healthy = is_healthy
        self.hold = LevelHold(engine, liveness, is_configured=config.cluster.hold_level)
        liveness.announce_needed_level(0 if config.cluster.hold_level else format_levels.SERVED_LEVEL)

    def on_request(self, out: StepOutput, request_id: int, request: HoldLevelRequest) -> None:
        """Hold the level back at this node, or release it. The request is answered when this is on disk."""
        self.hold.set(out, request.ends_after_ms if request.held else None)
        out.reply_after_fsync(request_id, AdminResult())

    def on_heartbeat(self, out: StepOutput) -> None:
        """Maintain the hold, and propose a newer level if this node leads group 0 and nothing prevents it."""
        self.hold.take_from_peers(out)
        if not self._is_behind:
            return
        self.hold.count_down(out, self._is_upgraded_and_healthy)

        group = self._replicas.get(METADATA_GROUP)
        if isinstance(group, MetadataGroup) and group.raft.is_leader:
            self._replicas.touch(METADATA_GROUP)
            level = self._allowed_level()
            group.is_level_blocked = level <= group.metadata.level
            if not group.is_level_blocked:
                group.raise_level(out, level)

    @property
    def _is_behind(self) -> bool:
        return self._replicas.metadata.level < format_levels.NEWEST_LEVEL

    @property
    def is_due(self) -> bool:
        """Whether the level is about to rise, as far as this node knows."""
        return self._allowed_level() > self._replicas.metadata.level

    def _is_upgraded_and_healthy(self) -> bool:
        return self._readable_level() > self._replicas.metadata.level and self._is_healthy()

    def _readable_level(self) -> int:
        """Return the newest level that all nodes are known to read. One that is down may come back in any version."""
        peers = self._liveness.peers.values()
        return min([format_levels.NEWEST_LEVEL, *(peer.newest_level if peer.up else 0 for peer in peers)])

    def _level_within_holds(self) -> int:
        """Return the newest level that the holds allow."""
        liveness = self._liveness
        peers = liveness.peers.values()
        if liveness.holds_level or any(peer.holds_level for peer in peers):
            return min([liveness.needed_level, *(peer.needed_level for peer in peers)])
        return format_levels.NEWEST_LEVEL

    def _allowed_level(self) -> int:
        """Return the level to which the cluster may rise now; the present one if it may not."""
        metadata = self._replicas.metadata
        served = format_levels.SERVED_LEVEL
        allowed = min(self._readable_level(), self._level_within_holds())

        # A new cluster has no data that a hold, or the release of a node that has failed meanwhile, could go back to.
        running = (peer for peer in self._liveness.peers.values() if peer.up)
        if is_being_founded(metadata) and all(peer.newest_level >= served for peer in running):
            allowed = max(allowed, served)

        # A lower level would end the way back of the older nodes, and this one still could not serve.
        return max(allowed, metadata.level) if allowed >= served else metadata.level

    # ── what the cluster waits for ───────────────────────────────────────────────────────────────────────────────

    @property
    def is_migrating(self) -> bool:
        """Whether the node has the data of an earlier release, and cannot serve until the level has risen."""
        metadata = self._replicas.metadata
        return metadata.level < format_levels.SERVED_LEVEL and not is_being_founded(metadata)

    @property
    def migration_problem(self) -> str:
        """What a node that `is_migrating` waits for, with the operator's steps; otherwise empty."""
        if not self.is_migrating:
            return ""
        steps = ". ".join(self._migration_steps()) or "That takes a few seconds"
        return (
            f"{self._liveness.identity.me} does not serve until the cluster is migrated from format level "
            f"{self._replicas.metadata.level} to {format_levels.SERVED_LEVEL}, which releases before 1.0 cannot read. "
            f"{steps}"
        )

    def refusal(self) -> NotReady | None:
        """Return the error for a client while the node `is_migrating`."""
        problem = self.migration_problem
        return NotReady(f"{problem}. Nothing was done", is_migrating=1) if problem else None

    def _migration_steps(self) -> list[str]:
        liveness = self._liveness
        served = format_levels.SERVED_LEVEL
        running = {name: peer for name, peer in liveness.peers.items() if peer.up}
        down = [name for name in liveness.peers if name not in running]
        older = [name for name, peer in running.items() if peer.newest_level < served]
        keeping = [name for name, peer in running.items() if peer.needed_level < served and name not in older]

        steps = []
        if down:
            steps.append(
                f"Down: {format_names(down)}. Start each member on this version, with an empty data directory if its "
                "disk is lost"
            )
        if older:
            steps.append(f"A release before 1.0 runs on {format_names(older)}: start all nodes on this version")
        if keeping and self._level_within_holds() < served:
            steps.append(
                f"The level is held for {format_names(keeping)}: run `kvstore cluster level release` at a node that "
                "serves, or start all nodes on this version, without the setting cluster.hold_level"
            )
        if liveness.holds_level and not liveness.needed_level:
            steps.append("This node has the setting cluster.hold_level: restart it without that")
        if running and not steps and self._replicas.metadata_group.raft.leader is None:
            steps.append(
                "The metadata group has no leader: if that lasts because most disks are lost, start the former version "
                "and run `kvstore cluster recover` first"
            )
        return steps

    def _obstacles(self) -> Iterator[str]:
        """Yield why the level does not rise to the newest one."""
        liveness = self._liveness
        if liveness.holds_level:
            yield f"{liveness.identity.me} holds it back"
        for name, peer in liveness.peers.items():
            if not peer.up:
                yield f"{name} is down"
                continue
            if peer.newest_level < format_levels.NEWEST_LEVEL:
                yield f"{name} reads only level {peer.newest_level}"
            if peer.holds_level:
                yield f"{name} holds it back"

    @property
    def status(self) -> LevelStatus:
        metadata = self._replicas.metadata
        return LevelStatus(
            metadata.level,
            format_levels.NEWEST_LEVEL,
            self._liveness.holds_level,
            list(self._obstacles()) if self._is_behind else [],
            sum(1 for _ in single_partitions(metadata.keyspaces)),
            str(metadata.hand_over or ""),
            self._liveness.hold_left_ms,
        )
