"""Deferred appends: a busy leader sends each entry at once only to the followers that its quorum needs.

Not in the thesis; the literature on Paxos calls this thrifty. A small entry costs a follower a message, an fsync and a
reply, and the reply costs the leader a step. So the *spare* followers, those that were not in the quorum of the last
commit, get the entries of `defer_ms` in one append. It goes with a new entry if there is one: all followers then
compete for the quorum, and a faster one replaces a slower one.

If a follower of the quorum stalls, a commit waits up to `defer_ms` longer, once. A leader that proposes less often
defers nothing. Safety does not depend on this module: a deferred append is like one that the network delays.
"""

from typing import TYPE_CHECKING

from kvstore.core.ids import Index, Millis
from kvstore.replication.raft.leader import Deferred, LeaderState, Progress

if TYPE_CHECKING:
    from kvstore.replication.raft.replica import RaftReplica


def may_defer(replica: "RaftReplica", now: Millis, leadership: LeaderState) -> bool:
    """Return whether there are spare followers, and they have competed for a recent entry."""
    return now - leadership.sent_to_all_at < replica.settings.defer_ms and any(
        progress.is_spare for progress in leadership.followers
    )


def defer_after(replica: "RaftReplica", now: Millis, leadership: LeaderState, index: Index) -> None:
    """Keep the entries after `index` from the spare followers, for `defer_ms` at most."""
    if leadership.deferred is None:
        leadership.deferred = Deferred(index, Millis(now + replica.settings.defer_ms))


def last_to_send(replica: "RaftReplica", leadership: LeaderState, progress: Progress) -> Index:
    """Return the index up to which a follower is sent entries now."""
    if progress.is_spare and leadership.deferred is not None:
        return leadership.deferred.after
    return replica.log.last.index


def on_commit(leadership: LeaderState, index: Index) -> None:
    """Record which followers were not needed to commit this index."""
    for progress in leadership.followers:
        progress.is_spare = progress.match < index
