"""Starts and stops the installed node. Failures raise ConfigError or OSError."""

import fcntl
import signal
import socket
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from kvstore.core.errors import ConfigError
from kvstore.deploy.host_folder import UNIT_FILE
from kvstore.deploy.layout import PROGRAM, Layout
from kvstore.local.process import Process
from kvstore.server.monitoring.logs import BYTES_MAX
from kvstore.server.process.systemd import SOCKET_VARIABLE, STARTED
from kvstore.system.files import replace_file
from kvstore.system.processes import facts_of

START_S_MAX: Final = 300
STOP_S_MAX: Final = 90
POLL_S: Final = 0.1
LOG_BYTES_MAX: Final = 16 << 20
_APPEND_TO_LOG: Final = ("/bin/sh", "-c", 'exec "$@" >>"$0" 2>&1')
"""The child opens the log, so that the file belongs to the node's account."""


def run_tool(words: Sequence[str], **options: Any) -> str:
    """Run a program, and return its standard error. Raises ConfigError with that if it fails."""
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", **options)
    complaint: str = done.stderr.strip()
    if done.returncode:
        raise ConfigError(complaint.removeprefix("error: ") or f"{words[0]} ended with status {done.returncode}")
    return complaint


class SystemdService:
    log = "journalctl -u kvstore"

    @property
    def is_running(self) -> bool:
        return subprocess.call(["systemctl", "is-active", "--quiet", UNIT_FILE]) == 0

    def start(self) -> None:
        run_tool(["systemctl", "start", UNIT_FILE])

    def stop(self) -> None:
        run_tool(["systemctl", "stop", UNIT_FILE])


class BackgroundService:
    """A process in its own session. It outlives the login, but nothing starts it again after a crash or a reboot."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._record = layout.settings / "process.json"
        self._lock_file = layout.settings / "start.lock"
        self.log = layout.state / "node.log"

    @property
    def is_running(self) -> bool:
        return self._running_process() is not None

    def _running_process(self) -> Process | None:
        try:
            process = msgspec.json.decode(self._record.read_bytes(), type=Process)
        except FileNotFoundError:
            return None
        return process if process.is_alive else None

    def start(self) -> None:
        """Return when the node has opened its ports, which it reports as it would to systemd."""
        with self._lock_file.open("a") as lock, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
            fcntl.flock(lock, fcntl.LOCK_EX)  # a concurrent start would overwrite the record
            if self.is_running:
                return
            listener.bind("")  # the kernel chooses an abstract name
            process = self._spawn(f"@{listener.getsockname()[1:].decode()}")
            try:
                replace_file(self._record, msgspec.json.encode(process), 0o644)
            except OSError:
                process.signal(signal.SIGKILL)
                raise
            self._wait_for_start(process, listener)

    def _spawn(self, notify_address: str) -> Process:
        child = subprocess.Popen(
            [*_APPEND_TO_LOG, self.log, *PROGRAM, "node", "run", "--config", self._layout.config_file],
            stdin=subprocess.DEVNULL,
            start_new_session=True,
            **self._layout.process_options(**{SOCKET_VARIABLE: notify_address, BYTES_MAX: str(LOG_BYTES_MAX)}),
        )
        child.returncode = 0  # or Popen warns that it still runs
        facts = facts_of(child.pid)
        assert facts is not None, "a child exists until it is reaped"
        return Process(child.pid, facts.began or 0)

    def _wait_for_start(self, process: Process, listener: socket.socket) -> None:
        listener.settimeout(POLL_S)
        deadline = time.monotonic() + START_S_MAX
        while process.is_alive and time.monotonic() < deadline:
            with suppress(TimeoutError):
                if listener.recv(4096).startswith(STARTED.encode()):
                    return
        _, _, last_line = self.log.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")
        raise ConfigError(f"the node has not started; {self.log} ends with: {last_line}")

    def stop(self) -> None:
        process = self._running_process()
        if process is not None and process.signal(signal.SIGTERM) and not process.wait(STOP_S_MAX):
            raise ConfigError(f"the node (process {process.pid}) still runs after {STOP_S_MAX} s: see {self.log}")


def service_of(layout: Layout) -> SystemdService | BackgroundService:
    if not layout.config_file.exists():
        raise ConfigError(f"no node is installed in {layout.settings}: see `kvstore help node install`")
    return SystemdService() if layout.has_systemd else BackgroundService(layout)
