"""Draws changes of replicas, for simulated and real clusters. They run beside all other faults."""

from collections.abc import Sequence
from random import Random
from typing import Final

from kvstore.core.ids import NodeId, ReplicaSetId
from kvstore.faults import MoveReplicas

SHAPES: Final[dict[str, tuple[str, ...]]] = {
    "leader": ("replace", "replace several", "reorder", "add", "remove"),
    "leaderless": ("replace", "replace", "replace several", "reorder", "add", "remove"),
    "multileader": ("replace", "replace several", "reorder", "add", "remove"),
}
"""By mode: the changes that are drawn, of `replace`, `replace several`, `reorder`, `add` and `remove`. Group 0 changes
as groups of mode leader do.
"""

CANCELLED_SHARE: Final = 0.2
"""Share of the changes that are cancelled after a moment, if they still can be."""
TOLERANT_REPLICAS: Final = 3
"""The fewest members of a replica set that may lose a disk."""
REPLICAS_MAX: Final = 5


def draw_move(
    rng: Random,
    mode: str,
    replica_set_id: ReplicaSetId,
    replicas: Sequence[NodeId],
    nodes: Sequence[NodeId],
    replicas_min: int = TOLERANT_REPLICAS,
    replicas_max: int = REPLICAS_MAX,
) -> MoveReplicas | None:
    """Return a change of a replica set that has these replicas; None if the mode has none that is possible."""
    spare = [node for node in nodes if node not in replicas]
    spare = rng.sample(spare, len(spare))

    is_possible = {
        "replace": bool(spare),
        "replace several": len(spare) > 1 and len(replicas) > 1,
        "reorder": len(replicas) > 1,
        "add": bool(spare) and len(replicas) < replicas_max,
        "remove": len(replicas) > replicas_min,
    }
    shapes = [shape for shape in SHAPES[mode] if is_possible[shape]]
    if not shapes:
        return None

    after = list(replicas)
    match shape := rng.choice(shapes):
        case "replace" | "replace several":
            for place in rng.sample(range(len(after)), 1 if shape == "replace" else 2):
                after[place] = spare.pop()
        case "reorder":
            after.insert(0, after.pop(rng.randrange(1, len(after))))
        case "add":
            after.insert(rng.randint(0, len(after)), spare.pop())
        case _:
            del after[rng.randrange(len(after))]
    return MoveReplicas(replica_set_id, tuple(after))
