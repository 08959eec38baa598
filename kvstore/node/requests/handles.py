"""Handles: the numbers by which a node knows its open requests, and addresses their answers.

The server numbers the requests of its clients upwards. The node itself draws negative handles, for requests that peers
have forwarded to it and for its own internal requests (`Forwards`), so the two ranges never meet.
"""

from typing import Final

NO_HANDLE: Final = 0
"""Stands for the handle where no request waits for an answer."""


def is_client_handle(handle: int) -> bool:
    """Return whether a request came from a client that is connected to this node."""
    return handle >= 0
