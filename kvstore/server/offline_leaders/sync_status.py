"""What keeps the writes of an offline leader from its cluster, and the report of that for programs."""

import logging
from collections.abc import Collection
from dataclasses import dataclass

from kvstore.core.errors import (
    ClockTooFarAhead,
    ConfigError,
    InvalidRequest,
    KvError,
    NotConnected,
    PermissionDenied,
    TlsError,
    Unauthenticated,
)

log = logging.getLogger("kvstore.server.sync")


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncStatus:
    """The state of the synchronization between an embedded database and its cluster."""

    name: str
    """The name of the database in the cluster."""
    connected: bool
    """Whether each partition is connected to one of its replicas."""
    waiting_writes: int
    """Local writes that no node has confirmed. After a crash it may be too high until the next connection."""
    error: KvError | None
    """Why writes cannot be sent, such as NotConnected, ClockTooFarAhead or ForgottenLeader; None if they can."""


class Obstacles:
    """The errors of one keyspace's connections.

    Another cluster may answer at the address of a node. So an error before the welcome concerns only its address,
    unless the node has recognized the leader.
    """

    def __init__(self, keyspace: str) -> None:
        self._keyspace = keyspace
        self.refusal: KvError | None = None
        """The error after which the cluster is not dialled again."""
        self.divergence: KvError | None = None
        self.by_address: dict[str, KvError] = {}
        """Why the last connection has failed."""
        self.welcomed: set[str] = set()
        """The addresses at which a node has accepted the session."""

    def on_failed(self, address: str, error: KvError) -> None:
        if _is_lasting(error) and type(error) is not type(self.by_address.get(address)):
            log.warning("%s is not synchronized with %s: %s", self._keyspace, address, error)
        self.by_address[address] = error

    def common_error(self, replicas: Collection[str], outdated: Collection[KvError] = ()) -> KvError | None:
        """Return the error of the whole cluster: all addresses of replicas have failed, most for a lasting cause."""
        errors = {address: error for address, error in self.by_address.items() if error not in outdated}
        lasting = [error for error in errors.values() if _is_lasting(error)]
        if 2 * len(lasting) > len(replicas) and all(address in errors for address in replicas):
            return lasting[0]
        return None

    def not_connected(self) -> NotConnected:
        causes = "".join(f"; {address}: {error}" for address, error in sorted(self.by_address.items()))
        return NotConnected(f"a partition has no connection to the cluster{causes}")


def _is_lasting(error: KvError) -> bool:
    return isinstance(
        error, InvalidRequest | Unauthenticated | PermissionDenied | TlsError | ConfigError | ClockTooFarAhead
    )
