"""Marks lost writes that a leader has declared applied (`state_transfer.py`), for offline leaders that have them.

The cluster cannot wait for an offline leader for ever. If that has applied such writes, both vectors cover them, but
the rows differ, and a merge would drop the values of both sides. So the leader that gives up also adds a *mark* to its
vector: an actor that is derived from the writer's, and counts the first lost write. The mark has no change sets, and
spreads only with the state. An offline leader that has the write without the mark has therefore *diverged*. It fetches
no state, so that it keeps its values, and `sync` raises DivergedLeader.
"""

from functools import lru_cache
from hashlib import blake2s

from kvstore.clocks.causality import Context
from kvstore.replication.multileader.state import ReplicaState


def marks_of(lost: Context, applied: Context) -> Context:
    """Return the marks that a leader with the vector `applied` adds when it gives up these writes."""
    return {_mark_of(actor): applied.get(actor, 0) + 1 for actor in lost if _mark_of(actor) not in applied}


def count_given_up(state: ReplicaState, their_vector: Context) -> int:
    """At an offline leader, return how many of its applied writes a node with this vector has given up."""
    if not state.is_offline_leader:
        return 0
    total = 0
    for actor, count in state.vector.items():
        mark = _mark_of(actor)
        if mark in their_vector and mark not in state.vector:
            total += max(0, min(count, their_vector.get(actor, 0)) - their_vector[mark] + 1)
    return total


@lru_cache(maxsize=4096)
def _mark_of(actor: int) -> int:
    """Return an odd actor, so that no proof fits it (`actors.py`). Stored vectors depend on this function."""
    return int.from_bytes(blake2s(f"given up {actor}".encode(), digest_size=8).digest()) >> 1 | 1
