"""Lets a transaction without locks fetch many keys in one request, although it reads them one by one.

`get_many` and Redis commands announce the keys that they expect to read. The first read of one of them then asks for
the others, too. Such a row counts as read only when it is used. So a key that a script declares and never reads causes
no conflict, no error and no delay, and a script that only writes sends no read at all.
"""

from asyncio import Future
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from kvstore.client.basics.tasks import cancel_all
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.read_requests import FullRow
from kvstore.client.rpc.request_batch import CALL_OPERATIONS_MAX, OPERATION_BYTES, READ_BYTES_MAX
from kvstore.client.transactions.leases import LeasedAttempt
from kvstore.client.transactions.read_write_set import RoutedKey
from kvstore.core.errors import KvError
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.data_model.commands import StoredValue

AHEAD_BYTES_MAX: Final = 16 << 20
"""Limit for the rows that are requested and not used yet, estimated from the sizes of recent values."""


class _Requested(NamedTuple):
    answer: Future[FullRow]
    as_of: int
    """The snapshot that the request has named; 0: it was sent with the read that chooses the snapshot."""


class ReadAheadAttempt(LeasedAttempt):
    """An attempt whose reads of the snapshot bring the rows of the expected keys along."""

    @cached_property
    def _expected(self) -> dict[RoutedKey, None]:
        return {}

    @cached_property
    def _requested(self) -> dict[RoutedKey, _Requested]:
        return {}

    def expect(self, route: Route, keys: Iterable[bytes]) -> None:
        """Announce reads. Invalid keys are left out, and so are those that were read, written or requested."""
        for key in keys:
            if 0 < len(key) <= KEY_BYTES_MAX and self._is_new((route, key)):
                self._expected[route, key] = None

    def can_fetch_together(self, route: Route, keys: Sequence[bytes]) -> bool:
        """Return whether the first read would bring all these keys along, so that none needs its own round trip."""
        self.check(route)  # also chooses the strategy
        if not self.reads_snapshot or self._expected or self._requested:
            return False

        # Each Raft group and each call would choose a snapshot of its own, and only one of them is of use.
        if not self.as_of and len(set(route.targets_for(may_span=True))) > 1:
            return False
        size = sum(map(len, keys)) + len(keys) * (OPERATION_BYTES + route.value_bytes)
        if size >= READ_BYTES_MAX or not self.runtime.in_flight_limit.has_room(len(keys), size):
            return False
        return len(set(keys)) == len(keys) and all(self._is_new((route, key)) for key in keys)

    def _is_new(self, key: RoutedKey) -> bool:
        return not (key in self.read_write_set.checks or key in self.read_write_set.writes or key in self._requested)

    async def _read(
        self, route: Route, key: bytes, deadline: float, locks: bool, exclusive: bool, is_validated: bool = False
    ) -> StoredValue | None:
        if not locks and (requested := self._requested.pop((route, key), None)):
            with suppress(KvError):  # the key is read again, with the deadline and the errors of this read
                row, receipt = await requested.answer
                if self.as_of == (requested.as_of or receipt.stamp):
                    return row  # type: ignore[return-value]  # a StoredValue, since there is a leader
                self._expected[route, key] = None
                self._expect_again()

        if not locks and (route, key) in self._expected:
            del self._expected[route, key]
            self._request_expected(route, deadline, is_validated)
        return await super()._read(route, key, deadline, locks, exclusive, is_validated)

    def _request_expected(self, route: Route, deadline: float, is_validated: bool) -> None:
        """Add expected keys to the batches that the next read joins, as far as the limits allow without waiting."""
        batcher = self.runtime.batchers.snapshot_reads(route, self.as_of, is_validated and not self.as_of)
        row_bytes = OPERATION_BYTES + route.value_bytes
        room = min(CALL_OPERATIONS_MAX - 1, max(0, AHEAD_BYTES_MAX // row_bytes - len(self._requested)))

        for key in list(islice((key for its_route, key in self._expected if its_route is route), room)):
            weight = len(key) + row_bytes
            if not (route.is_valid and self.runtime.in_flight_limit.try_acquire(1, weight)):
                return
            del self._expected[route, key]
            self._requested[route, key] = _Requested(batcher.add(key, deadline, weight), self.as_of)

    def _expect_again(self) -> None:
        """Drop the requested rows, which may be of another snapshot: each Raft group has answered with its own."""
        self._expected.update(dict.fromkeys(self._requested))
        self._cancel_requested()

    def _cancel_requested(self) -> None:
        cancel_all(each.answer for each in self._requested.values())
        self._requested.clear()

    async def commit(self, deadline: float) -> None:
        self._cancel_requested()  # a commit without locks does not call `_finish`
        await super().commit(deadline)

    def _finish(self) -> None:
        super()._finish()
        self._cancel_requested()
