"""AsyncJob: one delivery of a job to a worker. Its `with` block renews the job, and then finishes or returns it."""

from asyncio import CancelledError, shield
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from types import TracebackType
from typing import Any, Final, Self

from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.arguments.times import Ttl
from kvstore.client.foundation.renewal import Heartbeat
from kvstore.client.foundation.retries import MissingKeyspace
from kvstore.client.values.codecs import Codec
from kvstore.core.errors import ClientClosed, KvError, LockLost, Unavailable, UnknownKeyspace
from kvstore.layers.queues.dead_notes import error_text
from kvstore.layers.queues.held_job import HeldJob
from kvstore.layers.queues.interruptions import is_shutdown, is_timeout
from kvstore.layers.queues.job_store import TIMESTAMPS_PER_S, JobStore, TakenJob, delay_of, log, timestamps_of

DOUBLINGS_MAX: Final = 10


class AsyncJob[V]:
    """A job that a worker has taken from a queue.

        async with job:
            await send(job.value)

    The client renews the job during the block, until the queue's `time_limit`. The end of the block finishes the job.
    After an exception, which is passed on, it calls `retry` with that error. If either fails, a warning is logged, and
    the job may be delivered again. If an outage prevents finishing it, the client keeps trying in the background.

    A shutdown returns the job without counting the attempt: KeyboardInterrupt, the cancellation of the task, closing
    the client during the block, or SystemExit with the status 0, 130 or 143. Every other exception counts, and so does
    an `asyncio.timeout` or `wait_for` around the block. A CancelledError from something that the block awaits counts,
    too. It is passed on as RuntimeError, or the worker would end as if it had been cancelled.

    The methods raise LockLost if the job was already finished or given back, or if another worker has taken it after
    its visibility timeout.
    """

    def __init__(self, store: JobStore, codec: Codec[V], taken: TakenJob) -> None:
        self.id: str = taken.entry.id
        """The id that `put` has returned."""
        self.attempt: int = taken.entry.attempts
        """The number of this attempt, from 1. Those that a shutdown has interrupted do not count."""
        self._store = store
        self._base = store.base
        self._codec = codec
        self._data = taken.data
        self._held = HeldJob(store, taken)
        self._keyspace = MissingKeyspace(store.base)

        self._taken_at = self._base.clock()
        self._client = self._base.client_id
        """The client id of the process that has taken the job or entered its block. A forked one has another."""
        self._heartbeat: Heartbeat | None = None
        self._is_settled = False
        """Whether the application has called `finish`, `retry` or `reject`."""

    @property
    def value(self) -> V:
        """The value that was put. Raises CodecError if the codec cannot read it."""
        return self._codec.decode(self._data)

    async def finish(self, *, tx: AsyncTransactionSpace[Any] | None = None) -> None:
        """Remove the job from the queue.

        With `tx` this is part of that transaction. Of all transactions that finish a job, at most one commits. Make it
        the last step, because the job is not renewed between this call and the commit.
        """
        if tx is None:
            self._store.base.check_plain_call("job.finish(tx=tx)")
        self._is_settled = True
        if tx is None:
            self._stop_renewal()
            await self._held.delete()
        else:
            # The renewal continues if the transaction fails, because the application may repeat it.
            await self._held.delete_in(tx)

    async def retry(self, delay: Ttl | None = None, *, error: BaseException | str = "") -> None:
        """Return the job to the queue, due after `delay` or the queue's backoff.

        The last attempt rejects it with `error`.
        """
        backoff = self._store.backoff * 2 ** min(self.attempt - 1, DOUBLINGS_MAX)
        wait = backoff if delay is None else delay_of(delay)
        text = error_text(error)

        self._store.base.check_plain_call()
        self._is_settled = True
        self._stop_renewal()
        if self.attempt >= self._store.attempts:
            await self._held.reject(text)
        else:
            await self._held.retry(wait)

    async def reject(self, error: BaseException | str = "") -> None:
        """Move the job to the dead letters, without further attempts. They keep the first 1,000 bytes of `error`."""
        text = error_text(error)
        self._store.base.check_plain_call()
        self._is_settled = True
        self._stop_renewal()
        await self._held.reject(text)

    async def extend(self, visibility: Ttl | None = None) -> None:
        """Keep the job from other workers for this long from now on; by default for the queue's `visibility`.

        A `with` block does this by itself. An explicit call may go beyond the queue's `time_limit`.
        """
        duration = self._store.visibility if visibility is None else timestamps_of(visibility, "visibility")
        await self._held.extend(duration)

    # --- the block ----------------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        self._store.base.check_plain_call("job.finish(tx=tx), with the block around the function")
        try:
            await self._begin_block()
        except BaseException as error:  # Ctrl-C in a blocking program: nothing else would end the renewal
            await self._end_block(error)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with suppress(ClientClosed):  # closing has returned the job
            await self._end_block(error)

    async def _begin_block(self) -> None:
        self._stop_renewal()
        if self._is_inherited:
            await self._store.check_mode()  # the first call after a fork starts the client
            self._client = self._base.client_id

        visibility_s = self._store.visibility / TIMESTAMPS_PER_S
        self._heartbeat = Heartbeat(self._store.base, visibility_s, self._renew, self._on_renewal_ended)
        self._heartbeat.start(self._taken_at)
        self._base.tasks.add_last_call(self._release)  # closing the client then returns the job

    async def _end_block(self, error: BaseException | None) -> None:
        self._stop_renewal()
        # The block is not open in a forked child, or after closing the client has returned the job.
        is_open = self._base.tasks.remove_last_call(self._release)

        if is_timeout(error):  # the job would otherwise come again without end
            error = TimeoutError("an asyncio timeout around the block has expired")

        ends_worker = error is not None and is_shutdown(error)
        if not ends_worker:
            ending = self._base.tasks.start_last_call(partial(self._settle, error))
        elif is_open:
            ending = self._base.tasks.start_last_call(self._release)
        else:
            return

        # A cancellation at this moment would otherwise cause the completed work to be repeated.
        await shield(ending)
        if not ends_worker and isinstance(error, CancelledError):
            raise RuntimeError(f"job {self.id} has failed, because something that it awaited was cancelled") from error

    async def _settle(self, error: BaseException | None) -> None:
        has_failed = error is not None
        try:
            if error is not None:
                await self.retry(error=error)  # also after `finish`, whose transaction may have been rolled back
            elif not self._is_settled:
                with self._restore_as_outage():
                    await self.finish()
        except KvError as failure:
            if not (has_failed and isinstance(failure, LockLost)):
                self._warn_of_repetition(failure)
            if not has_failed and failure.retryable:
                self._finish_in_background()

    def _finish_in_background(self) -> None:
        """Keep trying to delete the job. The work would otherwise be repeated even after a short outage."""

        async def finish(timeout_s: float) -> None:
            try:
                with self._restore_as_outage():
                    await self._held.delete()
            except KvError as failure:
                if failure.retryable:
                    raise
            attempts.stop()

        visibility_s = self._store.visibility / TIMESTAMPS_PER_S
        attempts = Heartbeat(self._store.base, visibility_s, finish, on_end=lambda reason: None)
        attempts.start(renewed_at=-inf)  # the first attempt is due at once

    async def _release(self) -> None:
        """Return the job after a shutdown. It goes behind the due jobs, in case that it has caused the shutdown."""
        self._stop_renewal()
        try:
            await self._held.release(keeps_place=False)
        except LockLost:
            pass  # the application has ended it
        except KvError as failure:
            self._warn_of_repetition(failure)

    async def _put_back(self) -> None:
        self._is_settled = True
        self._stop_renewal()
        await self._held.release(keeps_place=True)

    @property
    def _is_inherited(self) -> bool:
        """Whether the job belongs to the parent of this forked process."""
        return self._client != self._base.client_id

    async def _renew(self, timeout_s: float) -> None:
        # Its requests have the client's timeout: a late renewal still counts unless another worker has taken the job.
        with self._restore_as_outage():
            await self._held.renew()

    @contextmanager
    def _restore_as_outage(self) -> Iterator[None]:
        """Raise Unavailable, after which a call is repeated, while the keyspace may be missing because of a restore."""
        try:
            yield
        except UnknownKeyspace as error:
            if self._keyspace.may_be_restored():
                raise Unavailable(str(error)) from error
            raise
        self._keyspace.on_found()

    def _stop_renewal(self) -> None:
        # After a fork, the timer belongs to the event loop of the parent.
        if self._heartbeat is not None and not self._is_inherited:
            self._heartbeat.stop()

    def _on_renewal_ended(self, reason: KvError) -> None:
        if not self._is_settled:
            self._warn_of_repetition(reason)

    def _warn_of_repetition(self, reason: KvError) -> None:
        log.warning("job %s of queue %r may be delivered again: %s", self.id, self._store.name, reason)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of {self._store.name!r}, attempt {self.attempt}>"


async def put_back(job: AsyncJob[Any]) -> None:
    """Return a job on which no work has begun to its place in the queue, without counting the attempt."""
    await job._put_back()  # noqa: SLF001
