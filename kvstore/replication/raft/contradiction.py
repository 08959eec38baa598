"""Detects that the leader's log lacks or contradicts entries that a follower has committed.

Raft rules this out as long as disks keep what they have acknowledged. But a node on an older copy of its disk and one
that was down can elect a leader that lacks committed entries. The logs then diverge. The leader's log continues, and a
follower with the diverged log

1. reports the contradiction to its node, which sets the lost writes aside;
2. acknowledges nothing, and does not campaign. It still votes, for logs that reach as far as the leader's did: the
   node with the older disk is recovering by now, so there may be no quorum without this vote;
3. asks for a snapshot, which replaces its state and its whole log in one write.

Before that write its log stays on disk, so after a restart the follower finds the contradiction again.

Both logs may have used the same terms, and then log matching (§5.3) takes different entries for equal. So followers
also compare payloads, and a probe has a checksum of the entry before it.

Of compacted entries, a snapshot has only the landmarks, which are the positions and checksums of the first entries of
each term (`log.py`). A contradiction goes unnoticed if the leader has compacted all that the follower has, and has
restarted since; or if both have compacted the beginning of a term that both have used, and their logs do not overlap.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Term
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.replication.raft.effects import Contradiction, Effects
from kvstore.replication.raft.log import Log, checksum_of
from kvstore.replication.raft.messages import AppendRequest, Landmark, SnapshotChunk

if TYPE_CHECKING:
    from kvstore.replication.raft.replica import RaftReplica


def checksum_upto(log: Log, index: Index) -> int:
    """Return the checksum of the last entry with a payload up to this index; 0 if the log has none."""
    with suppress(Corruption):  # the log has recorded the damage
        for each in range(index, log.start.index, -1):
            (entry,) = log.between(Index(each - 1), Index(each))
            if entry.payload:
                return checksum_of(entry)
    return 0


def has_other_content(log: Log, position: LogPosition, checksum: int) -> bool:
    """Return whether the log has an entry with this term and index, but with another checksum (0: unknown)."""
    return bool(checksum) and log.has(position) and checksum_upto(log, position.index) not in (0, checksum)


def before_term_of(position: LogPosition) -> LogPosition:
    """Return a hint that lets the leader probe before the term of this entry."""
    return LogPosition(Term(position.term - 1), position.index)


def check_append(replica: "RaftReplica", request: AppendRequest, out: Effects) -> None:
    """Compare an append with the log. If the logs diverge before it, rejections first lead the leader there."""
    log = replica.log
    previous = request.previous
    positions = [previous, *(LogPosition(entry.term, entry.index) for entry in request.entries)]
    leader_end = positions[-1]

    # The logs diverge in the compacted entries, at or before the previous entry, or among the entries of the request.
    if any(_excludes(each, log.start) for each in positions):
        _begin(replica, None, leader_end, request.commit, out)
    elif has_other_content(log, previous, request.checksum):
        replica.follower_state.checksum_differed_in = replica.term
        if previous.term == log.start.term:  # no probe can go back before this term
            _begin(replica, None, leader_end, request.commit, out)
    elif previous.index <= log.start.index or log.has(previous):
        first = _first_lost(replica, request.entries)
        if first:
            _begin(replica, first, leader_end, request.commit, out)


def check_snapshot(replica: "RaftReplica", chunk: SnapshotChunk, out: Effects) -> None:
    """Compare the last entry of a snapshot, and the landmarks of the leader, with the log."""
    landmarks = [*chunk.landmarks, Landmark(chunk.last_included, 0)]
    has_differed = replica.follower_state.checksum_differed_in == replica.term
    if has_differed or any(_contradicts(replica, each) for each in landmarks):
        _begin(replica, None, chunk.last_included, chunk.last_included.index, out)


def _contradicts(replica: "RaftReplica", landmark: Landmark) -> bool:
    log = replica.log
    position = landmark.position
    nearest_committed = log.position_at(max(log.start.index, min(position.index, replica.known_commit)))
    return _excludes(position, nearest_committed) or has_other_content(log, position, landmark.checksum)


def _excludes(one: LogPosition, other: LogPosition) -> bool:
    """Return whether no log can have both entries, because its terms never fall."""
    # Positions are ordered by term first, so `min` is the entry of the earlier term.
    return one.term != other.term and min(one, other).index >= max(one, other).index


def _first_lost(replica: "RaftReplica", entries: tuple[Entry, ...]) -> Index | None:
    """Return the first index at which the log has another entry, unless Raft allows the leader to replace it."""
    log = replica.log
    for entry in entries:
        if not log.start.index < entry.index <= log.last.index:
            continue
        if log.term_at(entry.index) != entry.term:
            return entry.index if entry.index <= replica.known_commit else None
        with suppress(Corruption):  # the log has recorded the damage
            if log.between(Index(entry.index - 1), entry.index) != [entry]:
                return entry.index
    return None


def _begin(replica: "RaftReplica", first: Index | None, leader_end: LogPosition, commit: Index, out: Effects) -> None:
    """Record a contradiction, and report it to the node. `first` is the first lost entry; None: unknown."""
    if replica.contradiction is not None:
        return
    state = replica.follower_state
    replica.contradiction = Contradiction(first, leader_end, replica.term, min(state.verified, commit))
    out.contradiction = replica.contradiction
    replica.damaged = True
    state.verified = Index(0)
