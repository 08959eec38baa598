"""Handlers of signals that apply during a block."""

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from threading import current_thread, main_thread
from typing import Any

STOP_SIGNALS = [each for each in signal.Signals if each.name in ("SIGTERM", "SIGHUP")]


@contextmanager
def signal_handler(number: int, handler: Any) -> Iterator[None]:
    """Replace the handler of a signal during a block, if this is the main thread."""
    with ExitStack() as restore:
        if current_thread() is main_thread():
            restore.callback(signal.signal, number, signal.signal(number, handler))
        yield


@contextmanager
def stop_as_interrupt() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, so that a command still removes what it has created for its own use."""
    with ExitStack() as handlers:
        for number in STOP_SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
                handlers.enter_context(signal_handler(number, signal.default_int_handler))
        yield
