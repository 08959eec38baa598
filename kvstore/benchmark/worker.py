"""A worker of a benchmark (`pool.py`). It makes one synchronous call at a time, like a process of a web application."""

import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, ExitStack
from itertools import accumulate
from random import Random
from typing import Final, Protocol

from kvstore.benchmark.distributions import latest
from kvstore.benchmark.record_count import RecordCount
from kvstore.benchmark.tally import Tally
from kvstore.benchmark.workloads import RECORD_BYTES, SCAN_RECORDS_MAX, Operation, Workload, record_key

LOAD_BATCH_RECORDS: Final = 100
REPORT_INTERVAL_S: Final = 0.5
ERROR_PAUSE_S: Final = 0.01
"""Keeps a worker from calling a store that refuses everything in a tight loop."""


class StoreClient(Protocol):
    """The calls that the workloads make. They raise if they fail."""

    def get(self, key: bytes, /) -> object | None: ...

    def put(self, key: bytes, value: bytes, /) -> object: ...

    def put_many(self, items: Mapping[bytes, bytes], /) -> object: ...

    def scan(self, *, start: bytes, limit: int) -> Iterable[object]: ...


OpenClient = Callable[[], AbstractContextManager[StoreClient]]
"""Opens a client. The function is pickled, and called in each worker."""


class Worker:
    """Runs the commands of the pool, and reports their progress."""

    def __init__(self, number: int, records: RecordCount, report: Callable[[Tally], None]) -> None:
        self._number = number
        self._records = records
        self._report = report
        self._random = Random(number)
        self._resources = ExitStack()

    def connect(self, open_client: OpenClient) -> None:
        """Replace the client."""
        self._resources.close()
        self._client = self._resources.enter_context(open_client())
        self._client.get(record_key(0))  # a client may connect at its first call, which must not be measured

    def load(self, count: int, workers: int) -> None:
        """Write this worker's share of the records."""
        share = range(self._number, count, workers)
        for start in range(0, len(share), LOAD_BATCH_RECORDS):
            numbers = share[start : start + LOAD_BATCH_RECORDS]
            self._client.put_many({record_key(number): self._random.randbytes(RECORD_BYTES) for number in numbers})
            self._report(Tally(loaded=len(numbers)))

    def run(self, workload: Workload, count: int, seconds: float) -> None:
        """Run a workload on a store that had `count` records at its beginning."""
        end = time.perf_counter() + seconds
        while (now := time.perf_counter()) < end:
            self._report(self._run_until(min(end, now + REPORT_INTERVAL_S), workload, count))

    def _run_until(self, end: float, workload: Workload, count: int) -> Tally:
        tally = Tally()
        operations = list(workload.shares)
        weights = list(accumulate(workload.shares.values()))
        cpu_before = time.process_time()
        while time.perf_counter() < end:
            (operation,) = self._random.choices(operations, cum_weights=weights)
            key = workload.key_of(self._choose_record(operation, workload, count))
            began = time.perf_counter()
            try:
                tally.not_found += not self._call(operation, key, workload.value_bytes)
            except Exception as error:  # each store has its own classes
                tally.errors[operation] += 1
                tally.first_error = tally.first_error or f"{type(error).__name__}: {error}"
                time.sleep(ERROR_PAUSE_S)
            else:
                tally.latencies_us[operation].add(round((time.perf_counter() - began) * 1e6))
        tally.cpu_seconds = time.process_time() - cpu_before
        return tally

    def _choose_record(self, operation: Operation, workload: Workload, count: int) -> int:
        if operation is Operation.INSERT:
            return self._records.begin_insert(self._number)
        if workload.distribution is latest:  # with `zipfian`, a growing count would change the popular records
            count = self._records.acknowledged()
        return workload.distribution(self._random.random(), count)

    def _call(self, operation: Operation, key: bytes, value_bytes: int) -> bool:
        """Make the calls of an operation. Return False if it has read, and found no record."""
        client = self._client
        if operation is Operation.READ:
            return client.get(key) is not None
        if operation is Operation.SCAN:
            return bool(list(client.scan(start=key, limit=self._random.randint(1, SCAN_RECORDS_MAX))))
        is_found = operation is not Operation.READ_MODIFY_WRITE or client.get(key) is not None
        client.put(key, self._random.randbytes(value_bytes))
        if operation is Operation.INSERT:
            self._records.end_insert(self._number)
        return is_found
