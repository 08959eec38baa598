"""The rights that offline leaders need: `read` and `write` on their prefix.

The replica sends an offline leader only keys with its prefix (`replication/multileader/log_shipping.py`). This module
checks the other direction. Whatever the rights are, no record may stop a replica, or advance the node's clock far: all
keyspaces share it, and their values would expire.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from kvstore.core.causality import Sibling
from kvstore.core.errors import Corruption, MalformedFrame
from kvstore.core.hybrid_clock import HybridClock, Stamp
from kvstore.core.ids import GroupId, Millis
from kvstore.core.rights import Right
from kvstore.node.client_records import checked_commit, checked_record
from kvstore.node.replicas import Replicas
from kvstore.replication.multileader.change_sets import Commit
from kvstore.replication.multileader.messages import Applied, Commits, FetchState, Message, StateFetched, Truncated
from kvstore.server.access.caller import Caller

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime


def check_offline_leader(caller: Caller, keyspace: str, prefix: bytes) -> None:
    """Raise PermissionDenied unless the caller may lead the keys with this prefix, or the errors of `Caller.check`."""
    caller.require(Right.READ, keyspace, prefix)
    caller.require(Right.WRITE, keyspace, prefix)


def check_sync_messages(caller: Caller, runtime: "NodeRuntime", messages: list[tuple[GroupId, Message]]) -> None:
    """Check the messages of an offline leader. Raises PermissionDenied, InvalidRequest or ClockTooFarAhead."""
    for group, message in messages:
        try:
            siblings = _checked_siblings(caller, runtime.node.groups, group, message)
        except Corruption as error:
            raise MalformedFrame(str(error)) from error
        check_stamps(runtime.node.clock, runtime.now().wall, siblings)


def check_stamps(clock: HybridClock, wall: Millis, siblings: Iterable[Sibling]) -> None:
    """Raise ClockTooFarAhead if a write would advance the clock too far."""
    stamp = Stamp(max((each.stamp for each in siblings), default=0))
    if stamp > clock.latest:
        clock.check(wall, stamp)


def _checked_siblings(caller: Caller, groups: Replicas, group: GroupId, message: Message) -> list[Sibling]:
    """Check a message, and return its writes.

    Hash trees and records of a state transfer cover all keys. A leader with a prefix neither requests nor sends them.
    """
    settings = groups.place_of(group).keyspace.settings
    if isinstance(message, Commits):
        commits = [checked_commit(data, merges=settings.merges) for data in message.commits]
        if not caller.has_all_keys(settings.name):
            actors = _actors_of_nodes(groups, group)
            for commit in commits:
                _check_commit(caller, settings.name, commit, actors)
        return [change.sibling for commit in commits for change in commit.changes]
    if not isinstance(message, Applied | Truncated | FetchState):
        check_offline_leader(caller, settings.name, b"")
    records = message.records if isinstance(message, StateFetched) else ()
    checked = [checked_record(key, record, merges=settings.merges) for key, record in records]
    return [sibling for versions in checked for sibling in versions.siblings]


def _check_commit(caller: Caller, keyspace: str, commit: Commit, actors: set[int]) -> None:
    if commit.left_out or commit.origin in actors:  # it would take the place of writes to other keys
        check_offline_leader(caller, keyspace, b"")
    for change in commit.changes:
        caller.require(Right.WRITE, keyspace, change.key)


def _actors_of_nodes(groups: Replicas, group: GroupId) -> set[int]:
    host = groups.multileader_partition(group)
    if host is None:
        return set()
    return {host.replica.actor, *(link.actor for link in host.replica.links.values() if link.offline_relation is None)}
