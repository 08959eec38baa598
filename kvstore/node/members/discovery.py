"""Decides whether a node with `cluster.peers` and an empty disk bootstraps a cluster, joins one, or waits (pure).

The node asks every listed node what it is, and every node that has dialled it. `server/discovery` does the asking.

* If one of them is a member of the cluster, the node joins.
* It bootstraps only if all of them answer, none has a cluster, and the listed ones have the same list. A majority would
  not do: two of three may have lost their disks while the third is cut off. And since all may have lost them, it needs
  an operator's permit (`server/storage/bootstrap_permit.py`), unless another node has begun to bootstrap with it.
* Otherwise it waits, without a time limit.

Answers may be outdated. So `Bootstrap` only fixes the founders (`config/founders.py`). The node stores them before it
sends a heartbeat, and keeps them whatever its list becomes; the cluster forms when all founders have stored the same
(`peers/identity.py`). Hence a disk takes part in one cluster at most, and no second cluster forms as long as one listed
node has the disk of the first.

The id of a removed member stays in version vectors and member lists, so it is never used again. A later node with the
same name gets the next *generation* as its id: `db3`, `db3.2`, `db3.3`. To all other code it is simply another node.
"""

import re
from collections.abc import Iterator, Mapping
from itertools import chain, count
from typing import Final

import msgspec

from kvstore.core.ids import TimelineId, has_same_origin
from kvstore.node.config import MemberConfig
from kvstore.partitioning.member_list import MemberList

LISTEN_MS: Final = 3_000
"""How long a node listens before it bootstraps. Members that are not listed dial it within this time."""
NO_PERMIT: Final = (
    "no listed node has a cluster. If their volumes are not mounted, mount them and restart the nodes. To begin a new "
    "cluster, run `kvstore node bootstrap`; cluster.bootstrap = false forbids that"
)


class NodeState(msgspec.Struct, frozen=True, kw_only=True):
    """What a node answers. Its fields are part of the protocol between nodes."""

    cluster: str
    line: MemberConfig
    """Its own line in `cluster.nodes`."""
    peers: frozenset[str] = frozenset()
    """The names in its list, as long as it has not decided."""
    founders: tuple[MemberConfig, ...] = ()
    """The nodes with which it bootstraps or has bootstrapped. Empty once it has a member list."""
    is_member: bool = False
    member_list: MemberList | None = None
    timeline: TimelineId = TimelineId(0)

    def has_founder(self, name: str) -> bool:
        return any(line.id == name for line in self.founders)


class NoAnswer(msgspec.Struct, frozen=True):
    """A node could not be asked."""

    reason: str


class Bootstrap(msgspec.Struct, frozen=True, tag="bootstrap"):
    """Start as one of these founders. If their cluster exists, the node recovers its data from it."""

    founders: tuple[MemberConfig, ...]


class Join(msgspec.Struct, frozen=True, tag="join"):
    """Ask the members at these client addresses to admit the node under this id."""

    id: str
    addresses: tuple[str, ...]


class Wait(msgspec.Struct, frozen=True):
    """Ask again later."""

    reason: str


NodeStates = Mapping[str, NodeState | NoAnswer]
"""By name: all other listed nodes, and those that have dialled this one."""


def decide(own: NodeState, answers: NodeStates, *, listened_ms: int, has_permit: bool) -> Bootstrap | Join | Wait:
    """Apply the rules above to one round of answers."""
    states = {name: answer for name, answer in answers.items() if isinstance(answer, NodeState)}
    if members := [state for state in states.values() if state.is_member and state.cluster == own.cluster]:
        return _enter_cluster(own.line.id, members)
    if doubts := [*_silent_nodes(answers), *_unexpected_nodes(own, states)]:
        return Wait("; ".join(doubts))
    if not has_permit and not any(state.founders for state in states.values()):
        return Wait(NO_PERMIT)
    if listened_ms < LISTEN_MS:
        return Wait("no listed node has a cluster; listening for members that are not listed")
    return _agree_on_founders(own, states)


def obstacles_to_permit(cluster: str, answers: NodeStates) -> list[str]:
    """Return why the listed nodes, of which none is a member of this cluster, may not get a permit to bootstrap it."""
    states = {name: answer for name, answer in answers.items() if isinstance(answer, NodeState)}
    strangers = [
        f"{name} has the cluster.id {state.cluster!r}, not {cluster!r}"
        for name, state in states.items()
        if state.cluster != cluster
    ]
    return [*_silent_nodes(answers), *strangers]


def _enter_cluster(name: str, members: list[NodeState]) -> Bootstrap | Join | Wait:
    # A timeline identifies a cluster's history. Clusters that were bootstrapped separately differ in its origin.
    timelines = [member.timeline for member in members if member.timeline]
    if not all(has_same_origin(timelines[0], timeline) for timeline in timelines):
        return Wait(f"{', '.join(member.line.id for member in members)} belong to different clusters with the same id")
    newest = max(members, key=lambda member: member.member_list.epoch if member.member_list else 0)
    if newest.has_founder(name):
        return Bootstrap(newest.founders)
    return Join(present_id(name, newest.member_list), tuple(member.line.client for member in members))


def _silent_nodes(answers: NodeStates) -> Iterator[str]:
    for name, answer in answers.items():
        if isinstance(answer, NoAnswer):
            yield f"no answer from {name} ({answer.reason})"


def _unexpected_nodes(own: NodeState, states: Mapping[str, NodeState]) -> Iterator[str]:
    for name, state in states.items():
        if state.cluster != own.cluster:
            yield f"{name} has the cluster.id {state.cluster!r}, this node {own.cluster!r}"
        elif name_of(state.line.id) != name:
            yield f"the node at the address of {name} has the id {state.line.id}: correct its node.id, or the list"
        elif not state.peers and not state.has_founder(own.line.id):
            yield f"{name} is about to enter a cluster"


def _agree_on_founders(own: NodeState, states: Mapping[str, NodeState]) -> Bootstrap | Wait:
    for state in states.values():
        if state.founders:  # it cannot change them any more
            return Bootstrap(state.founders)
    if own.line.id not in own.peers:
        return Wait(f"{own.line.id} is not in the list, and joins when {_names(own.peers)} have bootstrapped")
    listed = [state for state in (own, *states.values()) if state.line.id in own.peers]
    for state in listed:
        if state.peers != own.peers:
            return Wait(f"{state.line.id} lists {_names(state.peers)}, but this node lists {_names(own.peers)}")
    return Bootstrap(tuple(sorted((state.line for state in listed), key=lambda line: line.id)))


def _names(names: frozenset[str]) -> str:
    return ", ".join(sorted(names))


def present_id(name: str, members: MemberList | None) -> str:
    """Return the first generation of a name that was not removed."""
    ids = chain([name], (f"{name}.{generation}" for generation in count(2)))
    return next(each for each in ids if members is None or each not in members.removed)


def name_of(node_id: str) -> str:
    """Return an id without its generation."""
    return re.sub(r"\.[0-9]+\Z", "", node_id)
