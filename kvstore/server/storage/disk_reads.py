"""Connects the engine's page loader to the event loop, and reports when the node waits for its disk."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvstore.server.monitoring.metrics import Metrics
from kvstore.storage.lmdb_engine.page_loader import PageLoader

WARNING_FAULTS_PER_S: Final = 200
WAITS_FOR_DISK: Final = "reads wait for the disk, because their data is not in memory; if they are too slow, add memory"


class DiskReads:
    """Must be created on the event loop. `on_loaded` is called there after each load."""

    def __init__(self, loader: PageLoader, metrics: Metrics, on_loaded: Callable[[], None]) -> None:
        self._loader = loader
        self._metrics = metrics
        self._on_loaded = on_loaded
        self._loop = asyncio.get_running_loop()
        loader.update()  # the faults of the start do not count
        loader.on_done = self._wake_loop
        self._faults = loader.faults
        self._loop_faults = loader.loop_faults
        self.warnings: list[str] = []

    def measure(self, interval_s: float) -> None:
        """Count the faults since the last call."""
        self._loader.update()
        faults = self._loader.faults - self._faults
        self._faults += faults
        self._metrics.page_faults.labels("loader").inc(faults)
        self._metrics.page_faults.labels("loop").inc(max(0, self._loader.loop_faults - self._loop_faults))
        self._loop_faults = self._loader.loop_faults
        self.warnings = [WAITS_FOR_DISK] if faults >= WARNING_FAULTS_PER_S * interval_s else []

    def _wake_loop(self) -> None:
        with suppress(RuntimeError):  # the event loop was closed
            self._loop.call_soon_threadsafe(self._on_loaded)
