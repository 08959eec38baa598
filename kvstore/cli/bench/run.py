"""Runs `kvstore bench` in a keyspace of its own."""

import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from typing import NamedTuple, cast

from kvstore.benchmark.pool import WorkerFailed, WorkerPool
from kvstore.benchmark.tally import Tally
from kvstore.benchmark.worker import REPORT_INTERVAL_S, StoreClient
from kvstore.benchmark.workloads import CORE_WORKLOADS
from kvstore.cli.bench.report import Measured, report
from kvstore.cli.connection import Connection
from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.execute import FAILED, INTERRUPTED
from kvstore.cli.global_options import GlobalOptions
from kvstore.cli.plan_view import Bar, Progress, progress_display
from kvstore.cli.results import CliResult
from kvstore.client.arguments.options import ReplicationMode
from kvstore.client.sync.client import Client
from kvstore.core.errors import KvError, PermissionDenied
from kvstore.system.signal_handlers import stop_as_interrupt

WARMUP_SHARE = 0.2
TIMEOUT_S = 30.0
"""Longer than usual: all workers log in at the same time, and the load makes the cluster slow."""


class Plan(NamedTuple):
    mode: str
    workers: int
    records: int
    seconds: float


def run_benchmark(context: Context, plan: Plan, workloads: Sequence[str]) -> CliResult:
    """Return the figures of the workloads; after Ctrl-C, of those that have ended."""
    new_client = context.connection.new_client
    if new_client is None:
        raise CommandRefused("worker processes cannot share an embedded database", "start a cluster: kvstore local up")

    keyspace = TemporaryKeyspace(context, plan.mode)
    measured = []
    try:
        with stop_as_interrupt(), keyspace, WorkerPool(plan.workers) as pool, progress_display(context) as show:
            pool.connect(partial(_open_keyspace, new_client, replace(context.settings, keyspace=keyspace.name)))
            phases = Phases(pool, plan, show)
            phases.load()
            for name in workloads:
                measured.append(phases.measure(name))
    except WorkerFailed as error:
        raise CommandRefused(str(error), exit_code=FAILED) from None
    except KeyboardInterrupt:
        if not measured:
            raise
        context.note("interrupted")
        return report(measured, INTERRUPTED)

    has_failed = keyspace.is_left or any(each.tally.errors for each in measured)
    return report(measured, FAILED if has_failed else 0)


@contextmanager
def _open_keyspace(new_client: Callable[..., Client], settings: GlobalOptions) -> Iterator[StoreClient]:
    with closing(Connection(new_client(timeout=TIMEOUT_S))) as connection:
        yield connection.view(settings)


class TemporaryKeyspace:
    """A keyspace with a random name that exists during a `with` block."""

    def __init__(self, context: Context, mode: str) -> None:
        self._context = context
        self._mode = mode
        self.name = f"bench-{secrets.token_hex(6)}"
        self.is_left = False
        """Whether the drop has failed, so that the keyspace may still exist."""

    def __enter__(self) -> None:
        self._context.note(f"creating the temporary keyspace {self.name}")
        conflicts = "" if self._mode == "leader" else "lww"  # an update has no context, so it would add a sibling
        try:
            self._context.client.create_keyspace(self.name, mode=cast(ReplicationMode, self._mode), conflicts=conflicts)
        except PermissionDenied:
            raise
        except BaseException:  # it may have been created
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        try:
            self._context.client.drop_keyspace(self.name, if_exists=True, force=True, timeout=TIMEOUT_S)
        except (KvError, KeyboardInterrupt) as error:
            self.is_left = True
            self._context.terminal.print_note(f"the keyspace may still exist: {str(error) or 'interrupted'}")
            self._context.terminal.print_note(f"  remove it: kvstore keyspace drop {self.name}")


class Phases:
    """Runs the load and each workload, and shows their progress."""

    def __init__(self, pool: WorkerPool, plan: Plan, show: Callable[[Progress], None]) -> None:
        self._pool = pool
        self._plan = plan
        self._show = show
        self._shown_at = 0.0

    def load(self) -> None:
        records = self._plan.records

        def on_progress(tally: Tally) -> None:
            self._update("loading", tally.loaded / records, f"{tally.loaded:,} of {records:,} records")

        self._pool.load(records, on_progress)

    def measure(self, name: str) -> Measured:
        self._run(name, f"warm-up of {name}", self._plan.seconds * WARMUP_SHARE)
        return self._run(name, f"workload {name}", self._plan.seconds)

    def _run(self, name: str, phase: str, seconds: float) -> Measured:
        began = time.perf_counter()

        def on_progress(tally: Tally) -> None:
            share = (time.perf_counter() - began) / seconds
            self._update(phase, share, f"{tally.operations:,} operations, {tally.errors.total():,} errors")

        tally = self._pool.run(CORE_WORKLOADS[name], self._pool.records, seconds, on_progress)
        return Measured(name, tally, time.perf_counter() - began)

    def _update(self, phase: str, share: float, text: str) -> None:
        """Draw rarely, because that takes CPU time from the workers."""
        if time.monotonic() - self._shown_at >= REPORT_INTERVAL_S:
            self._shown_at = time.monotonic()
            self._show(Progress(Bar(share, f"{phase}: {text}"), milestone=phase, stalls=()))
