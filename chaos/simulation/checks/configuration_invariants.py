"""Invariants of the configurations of Raft groups (thesis chapter 4).

- replicas have equal configurations at equal indexes, also after a compaction, a snapshot or a restart;
- a committed configuration differs from the one before by one voter, or enters or leaves a joint configuration;
- when a leader commits an entry, it is on the disks of a majority of the voters, and of the outgoing voters, too.

Majorities are counted here, and not by the code under test.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from operator import attrgetter

from chaos.simulation.checks.oracle import Violation
from kvstore.core.ids import Index, NodeId, RaftGroupId
from kvstore.data_model.log_entries import CONFIGURATION_PREFIX, Entry
from kvstore.replication.raft.configuration import Configuration
from kvstore.replication.raft.configuration_log import LoggedConfiguration, decode_configuration
from kvstore.replication.raft.replica import RaftReplica


class ConfigurationInvariants:
    """The committed configurations of all groups that had a change."""

    def __init__(self) -> None:
        self._committed: dict[RaftGroupId, list[LoggedConfiguration]] = {}

    def add_committed(self, group: RaftGroupId, entries: Iterable[Entry]) -> None:
        """Add entries that no node has applied before. Raises Violation."""
        for entry in entries:
            if not entry.payload.startswith(CONFIGURATION_PREFIX):
                continue
            known = self._committed.setdefault(group, [])
            new = decode_configuration(entry.index, entry.payload)
            if known and not may_follow(known[-1].configuration, new.configuration):
                raise Violation(
                    "majorities of configurations intersect",
                    f"group {group}: entry {entry.index} has {new.configuration}, after {known[-1].configuration}",
                )
            known.append(new)

    def check_replica(self, raft: RaftReplica, applied: Index) -> None:
        """Check the configuration that a replica has for an entry that it has applied. Raises Violation."""
        known = self._committed.get(raft.group)
        if known is None or applied < raft.log_start.index:
            return
        place = bisect_right(known, applied, key=attrgetter("since"))
        found = raft.configurations.at(applied)
        if place and found.configuration != known[place - 1].configuration:
            raise Violation(
                "equal configurations at equal indexes",
                f"group {raft.group}: {raft.me} has {found.configuration} at {applied}, "
                f"the log {known[place - 1].configuration}",
            )

    def check_commit(self, raft: RaftReplica, index: Index, has_entry: Callable[[NodeId], bool]) -> None:
        """Check an entry that a leader has just committed, in that entry's configuration or a later one of its log.

        Raises Violation.
        """
        if not raft.configurations.latest.payload:
            return
        candidates = raft.configurations.from_index(index)
        have = {node for each in candidates for node in {*each.voters, *each.outgoing} if has_entry(node)}
        if not any(_is_majority(have, each.voters) and _is_majority(have, each.outgoing) for each in candidates):
            raise Violation(
                "commits have a quorum",
                f"group {raft.group}: {raft.me} commits {index} with {raft.configuration}, "
                f"but it is on the disks of {sorted(have)}",
            )


def may_follow(before: Configuration, after: Configuration) -> bool:
    """Return whether every quorum of one configuration intersects with every quorum of the next."""
    if before.outgoing:
        return set(after.voters) == set(before.voters) and not after.outgoing
    if after.outgoing:
        return set(after.outgoing) == set(before.voters)
    return len(set(before.voters) ^ set(after.voters)) <= 1


def _is_majority(nodes: set[NodeId], voters: tuple[NodeId, ...]) -> bool:
    return not voters or 2 * len(nodes.intersection(voters)) > len(voters)
