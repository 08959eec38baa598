"""The command `kvstore_worker`: runs a Worker until SIGTERM or Ctrl-C."""

import signal
import threading
from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS
from django.tasks.exceptions import InvalidTaskBackend

from kvstore.core.errors import KvError
from kvstore.integrations.django.worker import Worker

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


class Command(BaseCommand):  # type: ignore[misc]  # Django has no annotations
    help = "Runs tasks. SIGTERM or Ctrl-C lets the running tasks end first, and a second signal does not wait for them."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add = parser.add_argument
        add("--backend", default=DEFAULT_TASK_BACKEND_ALIAS, help="the name of the backend in the setting TASKS")
        add("--queue", action="append", default=[], help="a queue to work off; may be repeated (default: all QUEUES)")
        manner = parser.add_mutually_exclusive_group()
        manner.add_argument("--threads", type=int, default=1, help="tasks at a time for each queue (default: 1)")
        manner.add_argument("--burst", action="store_true", help="run tasks one by one, and exit when none is due")

    def handle(self, *args: Any, backend: str, queue: list[str], threads: int, burst: bool, **options: Any) -> None:
        if threads < 1:
            raise CommandError(f"--threads must be at least 1, got {threads}")

        try:
            worker = Worker(backend, queue)
            with self._stopping_on_signals(worker):
                if burst:
                    worker.run_due()
                else:
                    self._say(f"Worker {worker.id} is waiting for tasks. Stop it with Ctrl-C.")
                    worker.run(threads)
        except (InvalidTaskBackend, KvError) as error:
            raise CommandError(error) from error

    @contextmanager
    def _stopping_on_signals(self, worker: Worker) -> Iterator[None]:
        def stop(*_: object) -> None:
            worker.stop()
            for number in STOP_SIGNALS:
                signal.signal(number, signal.SIG_DFL)
            # The write fails if the signal has interrupted another one, or has ended the reader of a pipe.
            with suppress(RuntimeError, OSError):
                self._say("Stopping after the running tasks. Repeat the signal to stop at once.")

        is_main = threading.current_thread() is threading.main_thread()  # `call_command` may run in any thread
        before = {number: signal.signal(number, stop) for number in STOP_SIGNALS if is_main}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def _say(self, text: str) -> None:
        self.stdout.write(text)
        self.stdout.flush()
