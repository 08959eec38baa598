"""Generated from kvstore/layers/parameters/parameters.py by tools/regenerate.py: do not edit."""

from kvstore.client.basics.deadlines import Duration
from kvstore.client.sync.loop_thread import Handle
from kvstore.layers.parameters.blocks import Array, Rows
from kvstore.layers.parameters.parameters import AsyncParameters, AsyncWorker


class Parameters(Handle):
    """A numpy array that begins as zeros, divided into blocks over the partitions. Created by `parameters`.

    A push must fit into one value, and its amounts must be finite and at most 1e30. Workers that wait for others poll.
    """

    _inner: AsyncParameters

    @property
    def bytes_pulled(self) -> int:
        """Size of the blocks that this object and its workers have read."""
        return self._inner.bytes_pulled

    @property
    def bytes_pushed(self) -> int:
        """Size of the commits and edits that its workers have sent, without retries."""
        return self._inner.bytes_pushed

    def pull(self, rows: Rows = None, *, timeout: Duration | None = None) -> Array:
        """Return rows (default: all) as they are now. Reads only their blocks, each at an instant of its own."""
        return self._thread.run(self._inner.pull(rows, timeout=timeout))

    def iterations(self, *, timeout: Duration | None = None) -> list[int]:
        """Return for each worker the number of its pushes that are completely added."""
        return self._thread.run(self._inner.iterations(timeout=timeout))

    def worker(self, number: int, *, timeout: Duration | None = None) -> "Worker":
        """Start or restart a worker: complete its last push, and make an earlier holder of the number fail."""
        return Worker(self._thread.run(self._inner.worker(number, timeout=timeout)), self._thread)


class Worker(Handle):
    """One worker of the parameters, for one thread or task. Created by `worker`. Each iteration ends with one push.

    Calls wait while the slowest worker is more than `delay` iterations behind, at most until their timeout.
    """

    _inner: AsyncWorker

    @property
    def iteration(self) -> int:
        """The number of its pushes, also of those before a restart."""
        return self._inner.iteration

    def pull(self, rows: Rows = None, *, timeout: Duration | None = None) -> Array:
        """Return rows (default: all) with its own pushes, and the first `iteration - delay` of every other worker."""
        return self._thread.run(self._inner.pull(rows, timeout=timeout))

    def push(self, amounts: Array, rows: Rows = None, *, timeout: Duration | None = None) -> None:
        """Add to rows (default: all), and count one iteration. Both happen once, or neither does.

        After an error with `maybe_applied`, call `worker` again and continue at its `iteration`. Raises LockLost if
        the worker was started again meanwhile, and NotANumber, NumberOutOfRange or ValueTooLarge before any write.
        """
        self._thread.run(self._inner.push(amounts, rows, timeout=timeout))
