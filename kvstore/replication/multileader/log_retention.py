"""Which entries the log of a leader keeps for the other leaders.

That depends on the version vectors that they have reported (`log_shipping.Link`).
"""

from kvstore.clocks.causality import joined
from kvstore.core.ids import Index
from kvstore.replication.multileader.state import ReplicaState


def log_needed_from(state: ReplicaState, flushed: Index) -> Index:
    """Return the first entry that the log must keep if the state on disk contains everything up to `flushed`.

    Entries that some leader lacks are kept up to a size limit. Two kinds are kept in any case: writes that no other
    leader has, and entries that a leader will need after fetching the state (`fetch_hold.py`). Raise Corruption.
    """
    keep = min(flushed, state.persisted)
    if not state.links:
        return keep

    log = state.log
    bytes_max = state.settings.log_bytes_max
    needed = min(link.needs_from(state, keep) for link in state.links.values())
    needed_bytes = log.step.position - log.head(needed).position

    if needed_bytes > bytes_max:
        # A leader that is further behind than the limit has to fetch the state.
        unreplicated = _unreplicated_from(state, keep)
        within_limit = log.position_of_last(bytes_max, keep)
        after_fetches = [link.log_needed_after_fetch(state, keep) for link in state.links.values()]
        needed = min(unreplicated, within_limit, *after_fetches)
    elif state.is_offline_leader:
        # A node that is behind the log needs none of it, but cannot fetch the state here.
        needed = min(needed, _unreplicated_from(state, keep))

    return max(log.start_index, needed)


def _unreplicated_from(state: ReplicaState, upto: Index) -> Index:
    """Return the entry, at most `upto`, after which the log has own writes that other replicas lack."""
    log = state.log
    replicated = {actor: count_replicated_writes(state, actor) for actor in state.own_writes}
    has = joined(replicated, log.head(log.start_index).vector)  # earlier writes are not in the log any more
    found = log.find_position(has, state.own_actors_for(has), upto)
    return log.start_index if found is None else found


def count_replicated_writes(state: ReplicaState, actor: int) -> int:
    """Return how many writes of an own actor are safe on other replicas; all if no replica can be a source."""
    counts = sorted((link.vector.get(actor, 0) for link in state.links.values() if link.is_source), reverse=True)
    if not counts:
        return state.own_writes[actor]

    # An offline leader has no peers. The cluster fetches nothing from it, so its writes need two copies there.
    copies = 1 if state.peers else min(2, len(counts))
    return counts[copies - 1]
