"""Answers "may this node stop now?": whether every replica set with a replica on it keeps its quorum without it (pure).

The answer comes from the ring and the status reports of all nodes. Another replica counts only if its node answers, has
all its data, can write to its disk and is not far behind. Its certificate must not have expired either: it keeps its
links then, but a node that restarts gets no new one. The answer reserves nothing, so ask for one node at a time.

The name of a machine stands for all its nodes. With `node.processes`, that is the name of the first node.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import METADATA_GROUP, NodeId, ReplicaSetId
from kvstore.core.text_format import format_names, quoted
from kvstore.partitioning.keyspaces import Settings, majority_of
from kvstore.partitioning.replica_change import change_of
from kvstore.partitioning.ring import Ring
from kvstore.planning.plan_review import shortened_list
from kvstore.replication.raft.leader import ProgressState

LAG_MAX: Final = 1_000
"""A replica that lacks more log entries than this is far behind."""

Report = Mapping[str, Any]
"""One node's report, as in /api/v1/status. That of a node that does not answer has no `groups`."""


class _Quorum(NamedTuple):
    owner: str
    replicas: tuple[NodeId, ...]
    size: int


def stop_obstacles(node: str, ring: Ring, reports: Sequence[Report], failing_disks: Collection[str]) -> tuple[str, ...]:
    """Return why a node or machine may not stop; nothing if it may. Raises InvalidRequest if it is no member."""
    members = [name for name, each in ring.nodes.items() if each.is_member]
    stopping = {name for name in members if node in (name, ring.nodes[name].machine)}
    if not stopping:
        raise InvalidRequest(f"{quoted(node)} is no member of the cluster; members: {format_names(members)}", node=node)

    faults = _faults(ring, reports, failing_disks)
    obstacles = []
    for quorum in _quorums(ring):
        others = [name for name in quorum.replicas if name not in stopping]
        causes = [f"{name} {faults[name]}" for name in others if name in faults]
        left = len(others) - len(causes)
        is_affected = len(others) < len(quorum.replicas)
        if is_affected and left < quorum.size:
            lack = f"{quorum.owner} needs {quorum.size} of {len(quorum.replicas)} replicas, and would have {left}"
            obstacles.append(f"{lack}: {', '.join(causes)}" if causes else lack)
    return shortened_list(obstacles)


def _faults(ring: Ring, reports: Sequence[Report], failing_disks: Collection[str]) -> dict[str, str]:
    """Return the nodes whose replicas do not count, each with its gravest fault."""
    answered = {report["node"]: report for report in reports if "groups" in report}
    faults = {name: "is far behind" for report in answered.values() for name in _far_behind(report)}
    faults |= dict.fromkeys(failing_disks, "cannot write to its disk")
    faults |= {name: "is not ready" for name, report in answered.items() if not report["ready"]}
    expired = [name for name, report in answered.items() if report.get("has_expired_certificate")]
    faults |= dict.fromkeys(expired, "has an expired certificate")
    return faults | {name: "does not answer" for name in ring.nodes if name not in answered}


def _far_behind(report: Report) -> Iterator[str]:
    for entry in report["groups"]:
        yield from (name for name, lag in entry.get("lag", {}).items() if lag > LAG_MAX)
        for follower in entry["followers"]:
            needs_copy = follower["recovering"] or follower["pace"] == ProgressState.SNAPSHOT.value
            if needs_copy or entry["commit"] - follower["match"] > LAG_MAX:
                yield follower["node"]


def _quorums(ring: Ring) -> Iterator[_Quorum]:
    for voters in _replica_sets(ring, METADATA_GROUP, ring.voters):
        yield _Quorum("the metadata group", voters, majority_of(len(voters)))
    for keyspace in ring.keyspaces:
        nodes_by_id = {partition.shared_group or partition.id: partition.replicas for partition in keyspace.partitions}
        for replica_set_id, present in nodes_by_id.items():
            for replicas in _replica_sets(ring, replica_set_id, present):
                yield _Quorum(f"keyspace {keyspace.name}", replicas, _quorum_size(keyspace.settings, len(replicas)))


def _replica_sets(ring: Ring, replica_set_id: ReplicaSetId, present: tuple[NodeId, ...]) -> list[tuple[NodeId, ...]]:
    """A replica set that moves needs a quorum of both its old and its new replicas."""
    change = change_of(ring.changes, replica_set_id)
    return [present] if change is None else [change.before, change.after]


def _quorum_size(settings: Settings, replicas: int) -> int:
    """Return how many replicas serve reads and writes with the defaults of the keyspace."""
    if settings.mode == "leader":
        return replicas if settings.acks == "all" else majority_of(replicas)
    return settings.r if settings.sloppy else max(settings.r, settings.w)
