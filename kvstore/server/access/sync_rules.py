"""The rights that offline leaders need: `read` and `write` on their prefix.

The replica sends an offline leader only keys with its prefix (`replication/multileader/log_shipping.py`). This module
checks the other direction.
"""

from kvstore.core.errors import Corruption, MalformedFrame
from kvstore.core.ids import GroupId
from kvstore.core.rights import Right
from kvstore.node.replicas import Replicas
from kvstore.replication.multileader.change_sets import Commit, decode_commit
from kvstore.replication.multileader.messages import Applied, Commits, FetchState, Message, Truncated
from kvstore.server.access.caller import Caller


def check_offline_leader(caller: Caller, keyspace: str, prefix: bytes) -> None:
    """Raise PermissionDenied unless the caller may lead the keys with this prefix, or the errors of `Caller.check`."""
    caller.require(Right.READ, keyspace, prefix)
    caller.require(Right.WRITE, keyspace, prefix)


def check_sync_messages(
    caller: Caller, keyspace: str, groups: Replicas, messages: list[tuple[GroupId, Message]]
) -> None:
    """Check the messages of an offline leader. Raises PermissionDenied or MalformedFrame.

    Hash trees and records of a state transfer cover all keys. A leader with a prefix neither requests nor sends them.
    """
    if caller.has_all_keys(keyspace):
        return
    for group, message in messages:
        if isinstance(message, Commits):
            actors = _actors_of_nodes(groups, group)
            for data in message.commits:
                _check_commit(caller, keyspace, _decode(data), actors)
        elif not isinstance(message, Applied | Truncated | FetchState):
            check_offline_leader(caller, keyspace, b"")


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


def _decode(data: bytes) -> Commit:
    try:
        return decode_commit(data)
    except Corruption as error:
        raise MalformedFrame(str(error)) from error
