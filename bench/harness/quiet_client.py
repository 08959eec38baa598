"""A client with little to do, which shows how much other work on a cluster delays ordinary calls."""

import multiprocessing
import statistics
import time
from multiprocessing.connection import Connection
from typing import NamedTuple, Self

from kvstore.client.sync.client import Client
from kvstore.core.errors import KvError

PAUSE_S = 0.05


class QuietPairs(NamedTuple):
    """The durations of pairs of a put and a get, including those that failed."""

    median_ms: float
    longest_ms: float
    failed: int


class QuietClient:
    """Puts and gets one key of the default keyspace during a `with` block, in a process of its own."""

    def __init__(self, url: str) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, self._other_end = context.Pipe()
        self._process = context.Process(target=_run, args=(url, self._other_end), daemon=True)

    def __enter__(self) -> Self:
        self._process.start()
        self._other_end.close()
        self.take()
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.join()
        self._pipe.close()

    def take(self) -> QuietPairs:
        """Return the pairs since the previous call. There is at least one."""
        self._pipe.send(None)
        pairs: QuietPairs = self._pipe.recv()
        return pairs


def _run(url: str, pipe: Connection) -> None:
    with Client(url) as db:
        while True:
            durations_ms: list[float] = []
            failed = 0
            while not (durations_ms and pipe.poll(PAUSE_S)):
                began = time.perf_counter()
                try:
                    db.put("quiet", b"1")
                    db.get("quiet")
                except KvError:
                    failed += 1
                durations_ms.append((time.perf_counter() - began) * 1_000)
            pipe.recv()
            pipe.send(QuietPairs(round(statistics.median(durations_ms), 1), round(max(durations_ms), 1), failed))
