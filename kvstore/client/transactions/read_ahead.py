"""Lets a transaction without locks fetch many keys in one request, although it reads them one by one.

`get_many` and Redis commands announce the keys that they expect to read. The first read of one of them then asks for
the others, too. Such a row counts as read only when it is used. So a key that a script declares and never reads causes
no conflict, no error and no delay, and a script that only writes sends no read at all.

    expected  ──request_with──▶  requested  ──take──▶  fetched

This module only fetches rows. `Attempt._read` decides whether one belongs to its snapshot.
"""

from asyncio import Future
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from kvstore.client.basics.tasks import cancel_all
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.batching import Batchers
from kvstore.client.rpc.in_flight_limit import InFlightLimit
from kvstore.client.rpc.read_requests import FullRow
from kvstore.client.rpc.request_batch import CALL_OPERATIONS_MAX, OPERATION_BYTES, READ_BYTES_MAX
from kvstore.client.transactions.read_write_set import ReadWriteSet, RoutedKey
from kvstore.core.errors import KvError
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.data_model.commands import StoredValue

AHEAD_BYTES_MAX: Final = 16 << 20
"""Limit for the rows that are requested and not used yet, estimated from the sizes of recent values."""


class _Requested(NamedTuple):
    answer: Future[FullRow]
    as_of: int
    """The snapshot that the request has named; 0: it was sent with the read that chooses the snapshot."""


class Fetched(NamedTuple):
    row: StoredValue | None
    as_of: int
    """The snapshot from which the row was read."""


class ReadAhead:
    """The keys that one attempt expects to read, and the requests for them."""

    def __init__(self, batchers: Batchers, in_flight_limit: InFlightLimit, used: ReadWriteSet) -> None:
        self._batchers = batchers
        self._in_flight_limit = in_flight_limit
        self._used = used
        self._expected: dict[RoutedKey, None] = {}
        self._requested: dict[RoutedKey, _Requested] = {}

    def expect(self, route: Route, keys: Iterable[bytes]) -> None:
        """Announce reads. Invalid keys are left out, and so are those that were read, written or requested."""
        for key in keys:
            if 0 < len(key) <= KEY_BYTES_MAX and self._is_new((route, key)):
                self._expected[route, key] = None

    def can_fetch_together(self, route: Route, keys: Sequence[bytes], as_of: int) -> bool:
        """Return whether the first read would bring all these keys along, so that none needs its own round trip."""
        if self._expected or self._requested:
            return False

        # Each Raft group and each call would choose a snapshot of its own, and only one of them is of use.
        if not as_of and len(set(route.targets_for(may_span=True))) > 1:
            return False
        size = sum(map(len, keys)) + len(keys) * (OPERATION_BYTES + route.value_bytes)
        if size >= READ_BYTES_MAX or not self._in_flight_limit.has_room(len(keys), size):
            return False

        return len(set(keys)) == len(keys) and all(self._is_new((route, key)) for key in keys)

    def _is_new(self, key: RoutedKey) -> bool:
        return not (key in self._used.checks or key in self._used.writes or key in self._requested)

    def request_with(self, route: Route, key: bytes, as_of: int, deadline: float, is_validated: bool) -> None:
        """If a key is expected, add the others to the batches that its read is about to join. It never waits."""
        if (route, key) not in self._expected:
            return
        del self._expected[route, key]

        batcher = self._batchers.snapshot_reads(route, as_of, is_validated and not as_of)
        row_bytes = OPERATION_BYTES + route.value_bytes
        room = min(CALL_OPERATIONS_MAX - 1, max(0, AHEAD_BYTES_MAX // row_bytes - len(self._requested)))

        for other in list(islice((each for its_route, each in self._expected if its_route is route), room)):
            weight = len(other) + row_bytes
            if not (route.is_valid and self._in_flight_limit.try_acquire(1, weight)):
                return
            del self._expected[route, other]
            self._requested[route, other] = _Requested(batcher.add(other, deadline, weight), as_of)

    async def take(self, route: Route, key: bytes) -> Fetched | None:
        """Wait for the row of a key. Returns None if it was not requested, or if that request has failed."""
        requested = self._requested.pop((route, key), None)
        if requested is None:
            return None

        row: Any  # a StoredValue or None, since there is a leader
        try:
            row, receipt = await requested.answer
        except KvError:  # the caller reads the key again, with its own deadline and errors
            return None
        return Fetched(row, requested.as_of or receipt.stamp)

    def expect_again(self, route: Route, key: bytes) -> None:
        """Start over after this key was fetched from another snapshot. The other requested keys may be so, too."""
        self._expected[route, key] = None
        self._expected.update(dict.fromkeys(self._requested))
        self.cancel()

    def cancel(self) -> None:
        """Drop the requests whose rows were not taken."""
        cancel_all(each.answer for each in self._requested.values())
        self._requested.clear()
