"""The result of `replicas(key)`: the copy of each replica, and which copies lack writes that others have (pure)."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from kvstore.client.arguments.siblings import found
from kvstore.client.values.records import KeyspaceInfo
from kvstore.clocks import causality, encoding
from kvstore.clocks.causality import EMPTY_VERSIONS, Versions
from kvstore.clocks.vector_clocks import ActorNames, VectorClock
from kvstore.crdt.state import merge_siblings
from kvstore.partitioning.nodes import NodeInfo
from kvstore.v1.admin_pb2 import ReadReplicaReply


class CopyState(StrEnum):
    """How a copy compares with those of the other replicas that answered."""

    CURRENT = "current"
    """It has every write of the key that they have."""
    STALE = "stale"
    """Another copy descends from it."""
    CONCURRENT = "concurrent"
    """It lacks a write of another copy, which lacks one of its own."""
    UNKNOWN = "unknown"
    """The replica could not be read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaCopy[V]:
    """What one replica has of a key."""

    node: str
    zone: str
    state: CopyState = CopyState.UNKNOWN
    values: tuple[V, ...] = ()
    """None, one, or several siblings, oldest first."""
    clock: VectorClock | None = None
    """Leaderless: that of the key. Multileader: that of its whole partition. None in leader mode."""
    log_index: int | None = None
    """Leader mode: the last log entry that the replica has applied."""
    is_leader: bool = False
    behind: tuple[str, ...] = ()
    """The replicas whose copies descend from this one."""
    concurrent_with: tuple[str, ...] = ()
    hints_on: tuple[str, ...] = ()
    """Leaderless: the nodes that have still to deliver a write of the key to this replica."""
    problem: str = ""
    """Why the state is unknown."""

    @property
    def position(self) -> str:
        """The vector clock or the log position, as text; empty if the replica could not be read."""
        if self.log_index is not None:
            return f"entry {self.log_index}"
        return "" if self.clock is None else str(self.clock)

    def __str__(self) -> str:
        values = " | ".join(map(repr, self.values)) or "no value"
        hints = f"  hint on {' '.join(self.hints_on)}" if self.hints_on else ""
        return f"{self.node}  {self.state:<10}  {self.problem or f'{self.position}  {values}'}{hints}"


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyReplicas[V]:
    """The copies of a key. `print` it, iterate over it, or take that of a node: `replicas["n3"].state`."""

    key: bytes
    keyspace: KeyspaceInfo
    partition: int
    copies: tuple[ReplicaCopy[V], ...]
    is_repair_paused: bool = False
    """Whether hinted handoff and anti-entropy are paused, as a local cluster allows."""

    def __iter__(self) -> Iterator[ReplicaCopy[V]]:
        return iter(self.copies)

    def __len__(self) -> int:
        return len(self.copies)

    def __getitem__(self, node: str) -> ReplicaCopy[V]:
        return {copy.node: copy for copy in self.copies}[node]

    @property
    def agree(self) -> bool:
        """Whether every replica answered and is current."""
        return all(copy.state is CopyState.CURRENT for copy in self.copies)

    @property
    def stale(self) -> list[str]:
        """The replicas that lack a write, including those with a concurrent copy."""
        return [copy.node for copy in self.copies if copy.state in (CopyState.STALE, CopyState.CONCURRENT)]

    def findings(self) -> list[str]:
        """Return sentences that say which copy descends from which, and which are concurrent."""
        if self.agree and not any(copy.values for copy in self):
            return ["No replica has a value of this key."]
        if self.agree:
            return [f"All {len(self)} replicas agree." if len(self) > 1 else "This is the only replica."]
        stale = [self._why_stale(copy) for copy in self if copy.state is CopyState.STALE]
        unknown = [f"{copy.node} could not be read: {copy.problem}." for copy in self if copy.problem]
        return [*self._conflicts(), *stale, *unknown]

    def _why_stale(self, copy: ReplicaCopy[V]) -> str:
        # Compare it with the most current of the copies that are ahead, preferably the leader's.
        ahead = min((self[node] for node in copy.behind), key=lambda other: (len(other.behind), not other.is_leader))
        if copy.clock is None:
            why = f"it has applied the log up to {copy.position}, and {ahead.node} up to {ahead.position}"
        elif not copy.clock.context:
            why = f"it has no write of this key, and {ahead.node} has {ahead.clock}"
        elif ahead.clock is not None and ahead.clock != copy.clock and ahead.clock.descends_from(copy.clock):
            why = f"{ahead.clock} on {ahead.node} descends from its {copy.clock}"
        else:
            why = f"it lacks a change of this key that {ahead.node} has"
        return f"{copy.node} is stale: {why}."

    def _conflicts(self) -> list[str]:
        sides: dict[str, list[str]] = {}
        for copy in self:
            if copy.state is CopyState.CONCURRENT:
                sides.setdefault(copy.position, []).append(copy.node)
        clocks = " and ".join(f"{clock} on {' '.join(nodes)}" for clock, nodes in sides.items())
        return [f"{clocks} are concurrent: each lacks a write of the other."] if sides else []

    def __str__(self) -> str:
        return "\n".join([*map(str, self.copies), *self.findings()])


class CopyComparison[V]:
    """Compares the replies of the nodes. In place of a reply, a node may have the reason why there is none."""

    def __init__(
        self,
        keyspace: KeyspaceInfo,
        replicas: Sequence[NodeInfo],
        answers: Mapping[str, ReadReplicaReply | str],
        names: ActorNames,
        decode: Callable[[bytes], V],
    ) -> None:
        self._keyspace = keyspace
        self._replicas = sorted(replicas, key=lambda node: node.id)
        self._answers = answers
        self._decode = decode
        self._replies = {node: reply for node, reply in sorted(answers.items()) if not isinstance(reply, str)}
        self._versions = {
            node: _versions_of(reply)
            for node, reply in self._replies.items()
            if reply.is_replica and any(replica.id == node for replica in replicas)
        }
        self._names = names.among(*(versions.context for versions in self._versions.values()))

    def result(self, key: bytes, partition: int) -> KeyReplicas[V]:
        return KeyReplicas(
            key=key,
            keyspace=self._keyspace,
            partition=partition,
            copies=tuple(map(self._copy_on, self._replicas)),
            is_repair_paused=any(reply.is_repair_paused for reply in self._replies.values()),
        )

    def _copy_on(self, replica: NodeInfo) -> ReplicaCopy[V]:
        node = replica.id
        hints_on = tuple(holder for holder, reply in self._replies.items() if node in reply.hints_for)
        copy: ReplicaCopy[V] = ReplicaCopy(node=node, zone=replica.zone, hints_on=hints_on)
        if node not in self._versions:
            answer = self._answers[node]
            return replace(copy, problem=answer if isinstance(answer, str) else "it has not opened the partition")

        lacks = [other for other in self._versions if not self._has_all_of(node, other)]
        behind = tuple(other for other in lacks if self._has_all_of(other, node))
        if behind:
            state = CopyState.STALE
        elif lacks:
            state = CopyState.CONCURRENT
        else:
            state = CopyState.CURRENT

        return replace(
            self._with_content(copy),
            state=state,
            behind=behind,
            concurrent_with=tuple(other for other in lacks if other not in behind),
        )

    def _with_content(self, copy: ReplicaCopy[V]) -> ReplicaCopy[V]:
        if self._keyspace.is_leaderless:
            versions = self._versions[copy.node]
            writes = found(merge_siblings(versions) if self._keyspace.merges else versions, None)
            values = tuple(self._decode(write.value) for write in writes if write.value is not None)
            return replace(copy, values=values, clock=VectorClock(versions.context, self._names))
        reply = self._replies[copy.node]
        is_deposed = any(other.term > reply.term for other in self._replies.values())
        return replace(
            copy,
            values=(self._decode(reply.value),) if reply.HasField("value") else (),
            log_index=reply.applied_index,
            is_leader=reply.is_leader and not is_deposed,
        )

    def _has_all_of(self, node: str, other: str) -> bool:
        """Return whether the copy on `other` would add nothing to that on `node`."""
        if not self._keyspace.is_leaderless:
            own = self._replies[node]
            reply = self._replies[other]
            is_same = (own.stamp, own.value) == (reply.stamp, reply.value)
            return is_same or own.applied_index >= reply.applied_index

        ours = self._versions[node]
        theirs = self._versions[other]
        if ours.is_deleted and theirs.is_deleted and not (ours.siblings and theirs.siblings):
            return True  # replicas do not remove a tombstone at the same instant
        if self._keyspace.mode == "leaderless":
            return causality.merged(ours, theirs) == ours
        if self._keyspace.merges:  # a removal changes the value, and may keep its dot
            return ours.siblings == theirs.siblings or causality.descends(ours.context, theirs.context)
        return causality.merged(ours, theirs).siblings == ours.siblings


def _versions_of(reply: ReadReplicaReply) -> Versions:
    """Return the siblings with their context. In multileader mode that is the vector of the whole partition."""
    versions = encoding.decode(reply.versions) if reply.versions else EMPTY_VERSIONS
    applied = encoding.decode_context(reply.position) if reply.position else {}
    return Versions(causality.joined(versions.context, applied), versions.siblings)
