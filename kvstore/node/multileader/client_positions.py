"""Gives clients the vectors of a leader without its former writers (`clocks/short_vectors.py`)."""

from typing import Final

from kvstore.clocks import short_vectors
from kvstore.clocks.causality import Context
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.short_vectors import find_common_writes
from kvstore.core.ids import NEVER, Millis
from kvstore.replication.multileader.replica import MultileaderReplica

COMPARE_INTERVAL_MS: Final = 1_000


class ClientPositions:
    """The positions of one leader."""

    def __init__(self, replica: MultileaderReplica) -> None:
        self._replica = replica
        self._compared_at = Millis(-NEVER)
        self._persisted = replica.state.vector
        """The vector of the log on disk. It is the one in receipts, since a crash could undo the rest."""
        self._encoded = b""

    def on_persisted(self, vector: Context) -> None:
        self._persisted = vector
        self._encoded = b""

    def for_receipt(self) -> bytes:
        if not self._encoded:
            self._encoded = encode_context(self._replica.state.common_writes.for_session(self._persisted))
        return self._encoded

    def is_due(self, now: Millis) -> bool:
        """Return whether to call `compare`."""
        return len(self._persisted) >= short_vectors.OMITTED_MIN and now >= self._compared_at + COMPARE_INTERVAL_MS

    def compare(self, now: Millis) -> None:
        """Find what all replicas have applied. If that is unknown at present, the last result stays valid."""
        replica = self._replica

        # Offline leaders do not count, because they refuse the tokens and cursors of the cluster.
        links = [link for link in replica.state.links.values() if link.is_replica]
        are_vectors_known = all(link.ever_sent_vector and not link.catching_up for link in links)
        if replica.state.is_recovering or not (are_vectors_known and replica.state.is_serving):
            return

        vectors = [self._persisted, *(link.vector for link in links)]
        replica.state.common_writes = find_common_writes(
            vectors, {replica.state.actor, *(link.actor for link in links)}
        )
        self._compared_at = now
        self._encoded = b""
