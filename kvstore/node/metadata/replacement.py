"""Decides whether a node that is down is replaced without an operator, and explains why not (pure).

`PlanCoordinator` calls `step` at every heartbeat on the leader of the metadata group. The command is that of
`kvstore cluster leave --force`: the node is declared dead, and the plan copies its replicas from the other nodes. Those
nodes are the *witnesses*. Each witness times the outage itself (`members/outages.py`), and all must agree.

No failure detector can tell a lost node from one that is cut off, or that returns while the command is committed. So
safety does not depend on the node being gone. It is replaced only if every write that it has acknowledged, or still
could, is also on a witness (`causal/causal_writes.py` sees to requests that ask for a single disk).
"""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from kvstore.core.ids import Millis, NodeId
from kvstore.core.limits import REPLICAS_DEFAULT
from kvstore.core.text_format import format_names
from kvstore.node.metadata.commands.plans import SetPlan
from kvstore.node.metadata.plan_actions import CommitPreview, Measure, preview_commit
from kvstore.node.metadata.state import Metadata
from kvstore.node.requests.cluster_requests import Outage
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.partitioning.replica_change import ReplicaChange
from kvstore.partitioning.ring import Ring
from kvstore.planning.cluster_plan import Leave
from kvstore.planning.failure_domains import FailureDomains
from kvstore.planning.move_plan import MovePlan, plan_cluster
from kvstore.planning.plan_review import losses, too_little_room

REPORT_AGE_MS_MAX: Final = 3_000
"""Witnesses report each second. An older report than this is no evidence."""
REVIEW_INTERVAL_MS: Final = 10_000
"""Planning takes long in a large cluster, so its verdict is kept for this time."""
NAMES_MAX: Final = 5


class Outlook(msgspec.Struct, frozen=True):
    """What happens to a node that is down."""

    node: NodeId
    command: str
    """The command with which an operator replaces the node."""
    obstacle: str = ""
    """Why it is not replaced automatically."""
    due_in_s: int | None = None
    """Without an obstacle: the seconds until the node is replaced."""


class _Report(NamedTuple):
    outage: Outage | None
    received_at: Millis


class _Review(NamedTuple):
    node: NodeId
    epoch: int
    expires_at: int
    obstacle: str


class AutoReplacement:
    """The state of one term as leader of the metadata group."""

    def __init__(self, measure: Measure, *, is_enabled: bool) -> None:
        self._measure = measure
        self._is_enabled = is_enabled
        self._reports: dict[NodeId, _Report] = {}
        self._review: _Review | None = None
        self.outlooks: list[Outlook] = []
        """The result of the last step, for each member that was down."""

    def on_report(self, now: Millis, witness: NodeId, outage: Outage | None) -> None:
        self._reports[witness] = _Report(outage, now)

    def step(self, now: Millis, metadata: Metadata, down: Collection[NodeId]) -> SetPlan | None:
        """Return the command that declares a node dead, if that is due and safe."""
        for node in down:
            self._reports.pop(node, None)  # it may return with another disk
        self.outlooks = [self._outlook(now, metadata, node, down) for node in sorted(down)]
        for outlook in self.outlooks:
            if outlook.due_in_s == 0:
                return _forced_leave(metadata, outlook.node).command
        return None

    def _outlook(self, now: Millis, metadata: Metadata, node: NodeId, down: Collection[NodeId]) -> Outlook:
        command = _manual_command(metadata, node)
        if not self._is_enabled:
            return Outlook(node, command, "replacement.after_s is not set")

        outages = {
            witness: outage
            for witness, (outage, received_at) in self._reports.items()
            if outage is not None and outage.peer == node and now - received_at <= REPORT_AGE_MS_MAX
        }
        due_in_s = max((each.due_in_s for each in outages.values()), default=None)

        obstacle = (
            _other_outages(node, down)
            or _work_of_operator(metadata, node)
            or _missing_witnesses(metadata, down, outages)
            or _incomplete_witnesses(node, outages)
            or _single_copies(metadata, node, outages)
            or self._reviewed_result(now, metadata, node, is_due=due_in_s == 0)
        )
        return Outlook(node, command, obstacle, None if obstacle else due_in_s)

    def _reviewed_result(self, now: Millis, metadata: Metadata, node: NodeId, *, is_due: bool) -> str:
        """Return `_weak_result`, cached if possible. A node is never replaced on the basis of a cached result."""
        last = self._review
        is_recent = last is not None and last.node == node and last.epoch == metadata.epoch and now < last.expires_at
        if last is None or not is_recent or (is_due and not last.obstacle):
            obstacle = _weak_result(metadata, node, self._measure)
            last = self._review = _Review(node, metadata.epoch, now + REVIEW_INTERVAL_MS, obstacle)
        return last.obstacle


def _forced_leave(metadata: Metadata, node: NodeId) -> CommitPreview:
    return preview_commit(replace(metadata, plan=metadata.plan.with_staged((Leave(node),))), [node])


def _manual_command(metadata: Metadata, node: NodeId) -> str:
    if _has_spare_node(metadata, node):
        return f"kvstore cluster leave {node} --force"
    return f"kvstore cluster replace {node} NEW"


def _has_spare_node(metadata: Metadata, node: NodeId) -> bool:
    """Return whether enough nodes remain for all replicas, and for a metadata group that tolerates a failure."""
    sizes = [len(group.replicas) for group in metadata.groups if group.size]
    sizes += [keyspace.settings.replicas for keyspace in metadata.keyspaces.with_own_replicas]
    remaining = sum(each.may_hold_replicas and each.id != node for each in metadata.nodes)
    return remaining >= max([REPLICAS_DEFAULT, *sizes])


# ── obstacles: each function returns a reason, or nothing ─────────────────────────────────────────────────────────────


def _other_outages(node: NodeId, down: Collection[NodeId]) -> str:
    others = set(down) - {node}
    return f"other nodes are down, too ({format_names(others, NAMES_MAX)})" if others else ""


def _work_of_operator(metadata: Metadata, node: NodeId) -> str:
    plan = metadata.plan
    if any(each.id == node and each.drained for each in metadata.nodes):
        return "it is drained for maintenance"
    if plan.is_paused:
        return "moves are paused; run `cluster resume`"
    if plan.staged:
        return "changes are staged; commit or clear them"
    if plan.committed or metadata.hand_over or not all(_can_lose(change, node) for change in metadata.changes):
        return "another change is in progress; see `cluster plan`"
    return ""


def _can_lose(change: ReplicaChange, node: NodeId) -> bool:
    """Return whether a move may wait for the node, and its old and new replicas both have a majority without it."""
    return node in change.before + change.after and min(len(change.before), len(change.after)) >= REPLICAS_DEFAULT


def _missing_witnesses(metadata: Metadata, down: Collection[NodeId], outages: Mapping[NodeId, Outage]) -> str:
    missing = {each.id for each in metadata.nodes if each.is_member} - {*down, *outages}
    if not missing:
        return ""
    names = format_names(missing, NAMES_MAX)
    return f"the outage is not confirmed by {names}, which may still reach it or lack replacement.after_s"


def _incomplete_witnesses(node: NodeId, outages: Mapping[NodeId, Outage]) -> str:
    names = [witness for witness, outage in outages.items() if not outage.has_its_data]
    return f"{format_names(names, NAMES_MAX)} may have lost data of which {node} has the last copy" if names else ""


def _single_copies(metadata: Metadata, node: NodeId, outages: Mapping[NodeId, Outage]) -> str:
    """Name the keyspaces in which the node may have acknowledged writes alone.

    Leader mode does not count: there such writes do not outlast the next election, whether the node is replaced or not.
    """
    moving = {change.replica_set_id for change in metadata.changes if node in change.before + change.after}
    held = [
        keyspace
        for keyspace in metadata.keyspaces.with_own_replicas
        if keyspace.settings.mode != "leader"
        and any(node in each.replicas or each.id in moving for each in keyspace.partitions)
    ]

    risk = "it may have the only copy of writes to"
    if names := [each.name for each in held if each.settings.w == 1]:
        return f"{risk} {format_names(names, NAMES_MAX)}, where the write quorum is 1"
    if names := [each.name for each in held if _may_have_had_quorum_of_one(each, outages.values())]:
        return f"{risk} {format_names(names, NAMES_MAX)}, where the write quorum may have been 1 when it went down"
    return ""


def _may_have_had_quorum_of_one(keyspace: Keyspace, outages: Collection[Outage]) -> bool:
    return keyspace.revision > 0 and not any(keyspace.id in each.replicated for each in outages)


def _weak_result(metadata: Metadata, node: NodeId, measure: Measure) -> str:
    """Return why the other nodes cannot make the cluster as safe as it was."""
    if not _has_spare_node(metadata, node):
        return "too few nodes would remain; add one"
    preview = _forced_leave(metadata, node)
    ring = preview.result.ring()
    if losses(ring, [node]):
        return "a keyspace with fewer than three replicas would lose its quorum for good"
    goal = measure(preview.result.plan)
    plan = plan_cluster(ring, goal)
    reasons = preview.refusals or too_little_room(goal, plan)
    return reasons[0] if reasons else _shared_domains(ring, node, plan)


def _shared_domains(ring: Ring, node: NodeId, plan: MovePlan) -> str:
    overlap = FailureDomains(ring.nodes.values()).overlap
    if all(overlap(unit.after) <= overlap(unit.before) for unit in plan.units):
        return ""
    return f"replicas would share a zone or a machine; add a node with enough room in zone {ring.nodes[node].zone}"
