"""Translates between the metadata's changes of replicas (`placement/replica_change.py`) and leaderless replicas."""

from collections.abc import Collection, Iterable

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import NodeId
from kvstore.core.text_format import format_names
from kvstore.placement.keyspaces import Settings
from kvstore.placement.nodes import NodeInfo
from kvstore.placement.replica_change import Kind, Progress, ReplicaChange, ReplicaSet
from kvstore.placement.ring import Ring
from kvstore.replication.leaderless.configuration import ChangeStep, Configuration, quorum_of
from kvstore.replication.leaderless.handoff import fallback_nodes_of

_ROUND_BYTES = 8
KNOWS_OF_DEAD = b"dead"
"""The value of a confirmation of the last step, if the replica's ring has a dead node among the remaining replicas."""


def configuration_of(replicas: ReplicaSet) -> Configuration:
    """Return the configuration of a partition with these replicas."""
    settled = Configuration(replicas.replicas, dead=replicas.dead)
    change = replicas.change
    if change is None:
        return settled
    floor = max((int.from_bytes(value, "big") for value in change.values.values()), default=0)
    step = ChangeStep(change.step)
    return settled._replace(before=change.before, after=change.after, step=step, floor=floor, number=change.number)


def encode_round(number: int) -> bytes:
    """Encode the last GC round that a replica has completed, for its confirmation of the first step."""
    return number.to_bytes(_ROUND_BYTES, "big")


def is_outdated(change: ReplicaChange, progress: Progress, members: Collection[NodeId]) -> bool:
    """Return whether a replica confirmed the last step without the comparisons that a dead replica requires."""
    is_retiring = change.kind == Kind.LEADERLESS and change.step == ChangeStep.RETIRING
    return is_retiring and progress.value != KNOWS_OF_DEAD and any(node not in members for node in change.after)


def fallback_nodes_in(ring: Ring, replicas: ReplicaSet) -> tuple[NodeId, ...]:
    """Return the fallback nodes of a partition: members of the cluster without a replica, old or new."""
    members = [name for name, node in ring.nodes.items() if node.is_member and name not in replicas.nodes]
    return fallback_nodes_of(members, replicas.replicas)


def check_quorums_overlap(settings: Settings, before: int, after: int) -> None:
    """Raise InvalidRequest if reads find every acknowledged write among `before` replicas, but not among `after`."""
    r, w = (quorum_of(each, after) for each in (settings.read_quorum, settings.write_quorum))
    overlapped = quorum_of(settings.read_quorum, before) + quorum_of(settings.write_quorum, before) > before
    if overlapped and r + w <= after:
        raise InvalidRequest(
            f"{settings.name} has read quorum {r} and write quorum {w}: with {after} replicas, reads could miss "
            f"acknowledged writes. Choose at most {r + w - 1} replicas; nothing was changed"
        )


def must_cancel(change: ReplicaChange, nodes: Iterable[NodeInfo]) -> bool:
    """Return whether a leaderless or multileader change would delete old replicas whose records have reached only
    dead nodes.

    If all new replicas are dead, no read queries them, and so the change can be cancelled at any step.
    """
    if change.kind == Kind.RAFT or change.is_cancelled:
        return False
    dead = {node.id for node in nodes if not node.is_member}
    return dead.issuperset(change.after) or (change.present_step.can_cancel and not dead.isdisjoint(change.arriving))


def check_direct_move(settings: Settings, replicas: ReplicaSet, after: int) -> None:
    """Check a change to `after` replicas that is no part of a plan. Raises InvalidRequest."""
    if after > max(settings.replicas, len(replicas.replicas)):
        raise InvalidRequest(
            f"clients compute quorums from the {settings.replicas} replicas of {settings.name}: for more, use "
            f"`keyspace alter {settings.name} -n {after}`; nothing was changed"
        )
    if len(replicas.dead) >= quorum_of(settings.write_quorum, len(replicas.replicas)):
        names = format_names(sorted(replicas.dead))
        raise InvalidRequest(
            f"acknowledged writes of {settings.name} may be only on dead replicas ({names}): "
            "to accept their loss, use `cluster replace` and `cluster commit --force`; nothing was changed"
        )
