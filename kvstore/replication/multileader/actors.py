"""Actors of leaders, and the proof that one belongs to an offline leader.

Change sets with the numbers of another actor would take the place of that actor's writes, whatever their keys. An
offline leader that has only the keys with a prefix may lack the right to those keys. So its actor
is a hash of a random *proof*, which it stores in its log and sends only to nodes, with its change sets. Other leaders
see the actor, and cannot compute the proof from it.

These actors are even and all others are odd, so no proof fits the actor of a node.
"""

from functools import lru_cache
from hashlib import pbkdf2_hmac
from random import Random
from typing import Final

from kvstore.clocks.vector_clocks import draw_node_actor

_ITERATIONS: Final = 256
"""An actor has only 62 free bits, so the search for its proof is slowed down. Stored actors depend on this number."""


def draw_actor(rng: Random, node: str, *, with_proof: bool) -> tuple[int, int]:
    """Return a new actor and its proof; 0: it has none."""
    if not with_proof:
        return draw_node_actor(rng, node), 0
    proof = rng.getrandbits(64) or 1
    return actor_of(proof), proof


@lru_cache(maxsize=4096)
def actor_of(proof: int) -> int:
    """Return the actor that belongs to a proof."""
    digest = pbkdf2_hmac("sha256", proof.to_bytes(8), b"kvstore actor", _ITERATIONS, 8)
    return int.from_bytes(digest) >> 2 << 1
