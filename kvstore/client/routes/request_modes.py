"""The options of a request as they are sent. `Options` derives them for one keyspace."""

from typing import NamedTuple

from kvstore.client.routes.session_state import SessionTracker


class ReadMode(NamedTuple):
    """Options of a read as they are encoded. Reads with the same mode can share a request."""

    level: int = 0
    max_staleness_ms: int = 0
    quorum: int = 0
    session: SessionTracker | None = None
    as_of: int = 0
    is_validated: bool = False
    """Whether it begins the snapshot of a serializable transaction."""
    quorum_min: int = 0
    """See `Options.read_min`."""
    precedes_write: bool = False
    """See `Options.precedes_write`."""


class WriteMode(NamedTuple):
    """Options of a write as they are encoded. Writes with the same mode can share a request."""

    acks: int = 0
    quorum: int = 0
    sloppy: int = 0
    session: SessionTracker | None = None
    has_log_dates: bool = False
    """Whether the dates of expiry are in the time of the logs, even if that is ahead of the client's clock."""
    layer_mark: int = 0
