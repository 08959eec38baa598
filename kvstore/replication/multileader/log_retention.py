"""Which entries the log of a leader keeps for the other leaders."""

from typing import TYPE_CHECKING

from kvstore.core.causality import joined
from kvstore.core.ids import Index

if TYPE_CHECKING:
    from kvstore.replication.multileader.replica import MultileaderReplica


def log_needed_from(replica: "MultileaderReplica", flushed: Index) -> Index:
    """Return the first entry that the log must keep if the state on disk contains everything up to `flushed`.

    Entries that some leader lacks are kept up to a size limit. Two kinds are kept in any case: writes that no other
    leader has, and entries that a leader will need after fetching the state; otherwise a large state would be
    outdated whenever its transfer ends. Raise Corruption.
    """
    keep = min(flushed, replica.persisted)
    if not replica.links:
        return keep
    needed = min(link.needs_from(replica, keep) for link in replica.links.values())
    begins, log = replica.log.start_index, replica.log
    if log.step.position - log.head(needed).position > replica.settings.log_bytes_max:
        needed = min(_unreplicated_from(replica, keep), log.position_of_last(replica.settings.log_bytes_max, keep))
        needed = min(needed, *(link.log_needed_after_fetch(keep) for link in replica.links.values()))
    elif replica.is_offline_leader:  # a node that is behind the log needs none of it, but cannot fetch the state here
        needed = min(needed, _unreplicated_from(replica, keep))
    return max(begins, needed)


def _unreplicated_from(replica: "MultileaderReplica", upto: Index) -> Index:
    """Return the entry, at most `upto`, after which the log has own writes that other replicas lack."""
    log = replica.log
    replicated = {actor: count_replicated_writes(replica, actor) for actor in replica.own_writes}
    has = joined(replicated, log.head(log.start_index).vector)  # earlier writes are not in the log any more
    found = log.find_position(has, replica.own_actors_for(has), upto)
    return log.start_index if found is None else found


def count_replicated_writes(replica: "MultileaderReplica", actor: int) -> int:
    """Return how many writes of an own actor another replica has. For an offline leader, two replicas of the
    cluster must have them, because the cluster fetches nothing from it.
    """
    counts = sorted((link.vector.get(actor, 0) for link in replica.links.values() if link.is_source), reverse=True)
    return counts[0 if replica.peers else min(1, len(counts) - 1)] if counts else replica.own_writes[actor]
