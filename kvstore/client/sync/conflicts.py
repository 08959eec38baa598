"""Generated from kvstore/client/aio/conflicts.py by tools/regenerate.py: do not edit."""

from kvstore.client.aio.conflicts import AsyncConflicts
from kvstore.client.basics.deadlines import Duration
from kvstore.client.rpc.read_requests import OperationReference
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.values.records import Written
from kvstore.client.values.results import LostCount, LostValue, LostValues


class Conflicts[V](Handle):
    """The conflict ledger of a space: values that were dropped or refused because of a concurrent write.

    Each node keeps the values that it dropped for a day, or as configured in its section `[conflicts]`.

    Siblings are not dropped, so they are not here: `scan_records(siblings_only=True)` lists the keys that have them.
    """

    _inner: AsyncConflicts[V]

    def show(self, lost: OperationReference | LostValue[V], *, timeout: Duration | None = None) -> LostValue[V]:
        """Return a dropped value by its id. Raises NotFound, or Unavailable if a node that may have it did not respond.

        print(db.conflicts.show("3f9a-1c"))
        """
        return self._thread.run(self._inner.show(lost, timeout=timeout))

    def restore(self, lost: OperationReference | LostValue[V], *, timeout: Duration | None = None) -> Written:
        """Write a dropped value again, in place of all current values of its key. A dropped delete deletes the key.

            for lost in db.conflicts.list("user:"):
                db.conflicts.restore(lost)

        This is a new write, which others may overwrite. The values that it replaces are not recorded in the ledger. The
        value keeps its expiry time, or its lack of one. Raises the errors of `show` and `put`, and InvalidRequest if
        the value has expired.
        """
        return self._thread.run(self._inner.restore(lost, timeout=timeout))

    def count(self, prefix: str | bytes = "", *, timeout: Duration | None = None) -> LostCount:
        """Return the number of dropped values by reason, for keys with a prefix. The result also names nodes that
        did not respond.
        """
        return self._thread.run(self._inner.count(prefix, timeout=timeout))

    def list(
        self, prefix: str | bytes = "", *, limit: int | None = 100, timeout: Duration | None = None
    ) -> LostValues[V]:
        """Return the newest dropped values, for keys with a prefix, at most `limit` (None: all).

            for lost in db.conflicts.list("user:"):
                print(lost.id, lost.key, lost.value, "lost to", lost.winner)

        The result also names nodes that did not respond. For the keys that are in conflict now, use
        `scan_records(siblings_only=True)`.
        """
        return self._thread.run(self._inner.list(prefix, limit=limit, timeout=timeout))
