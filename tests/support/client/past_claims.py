"""Writes to claimed keys, as a client of 1.0 can make them."""

from kvstore.client.api.space import AsyncSpace


def past_claims(space):
    """Return the same keys of a synchronous or asynchronous space, with writes that no claim refuses."""
    if isinstance(space, AsyncSpace):
        return AsyncSpace(space._view.of_layer())
    unchecked = space.space(b"")
    unchecked._inner = past_claims(space._inner)
    return unchecked
