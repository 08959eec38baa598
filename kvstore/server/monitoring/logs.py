"""Structured logs: one line per event, as text or JSON, always with the node's name.

A node logs to stderr. If stderr is a file, `reopen_logs` opens it again by its name, as logrotate requires. With
KVSTORE_LOG_BYTES_MAX the node rotates the file itself. If it is a pipe that is not read, or a file on a full disk,
lines are dropped and counted.
"""

import logging
import os
import select
import stat
import sys
from contextlib import suppress
from typing import TextIO

import msgspec

from kvstore.node.config import LogConfig
from kvstore.system.files import path_of

BYTES_MAX = "KVSTORE_LOG_BYTES_MAX"
"""Environment variable that `kvstore local` sets for its nodes: the size at which a log file is rotated."""
STDOUT = 1
STDERR = 2
READER_WAIT_MS = 50
"""How long the node waits for the reader of a full pipe before it begins to drop lines."""

log = logging.getLogger("kvstore.server")


class JsonFormatter(logging.Formatter):
    """Formats a record as {"at", "level", "logger", "node", "message", "error"?}."""

    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        line = {
            "at": self.formatTime(record, "%Y-%m-%dT%H:%M:%S") + f".{int(record.msecs):03d}",
            "level": record.levelname.lower(),
            "logger": record.name,
            "node": self._node,
            "message": record.getMessage(),
        }
        if record.exc_info:
            line["error"] = self.formatException(record.exc_info)
        return msgspec.json.encode(line).decode()


class StderrHandler(logging.StreamHandler[TextIO]):
    """Logs to stderr. If that is a file, it can be reopened by name, and gRPC's output follows to the new file."""

    def __init__(self, bytes_max: int = 0) -> None:
        """With `bytes_max`, a file that reaches this size is renamed to FILE.1 and a new one is begun."""
        super().__init__(sys.stderr)
        self._bytes_max = bytes_max
        self._path = _path_of(STDERR)
        self._descriptors = [end for end in (STDOUT, STDERR) if self._path is not None and _path_of(end) == self._path]
        self._dropped = 0
        self._drop_reason = ""
        self._is_line_cut = False
        self._room = select.poll()
        self._room.register(STDERR, select.POLLOUT)

    def emit(self, record: logging.LogRecord) -> None:
        if self._dropped:
            text = f"{self._dropped} lines were dropped, because {self._drop_reason}"
            if self._write(log.makeRecord(log.name, logging.WARNING, "", 0, text, (), None), wait_ms=0):
                self._dropped = 0
        if self._dropped or not self._write(record, READER_WAIT_MS):
            self._dropped += 1
        if self._path is not None and 0 < self._bytes_max <= os.fstat(STDERR).st_size:
            with suppress(OSError):  # continue with the open file
                with suppress(FileNotFoundError):  # it was renamed last time, and the new file could not be opened
                    os.replace(self._path, f"{self._path}.1")
                self.reopen()

    def _write(self, record: logging.LogRecord, wait_ms: int) -> bool:
        """Write a line, or as much as stderr takes. Return False if it did not take all.

        The buffer of `sys.stderr` is not used: if it cannot be written at the end, Python's exit status is 120.
        """
        try:
            rest = ("\n" * self._is_line_cut + self.format(record) + "\n").encode(errors="backslashreplace")
        except Exception:  # as in the base class
            self.handleError(record)
            return True
        # a pipe that has room may have it for only PIPE_BUF bytes
        part_bytes = select.PIPE_BUF if self._path is None else len(rest)
        try:
            while rest and self._room.poll(wait_ms):  # without room a write would block the event loop
                written = os.write(STDERR, rest[:part_bytes])
                self._is_line_cut = not rest.endswith(b"\n", 0, written)
                rest = rest[written:]
                wait_ms = READER_WAIT_MS
            self._drop_reason = "stderr was not read"
        except OSError as error:
            self._drop_reason = f"stderr could not be written: {error.strerror}"
        return not rest

    def reopen(self) -> bool:
        """Open the log file again by its name. Return False if stderr is not a file.

        Raises OSError if the file cannot be opened; the handler then continues with the open one.
        """
        if self._path is None:
            return False
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        fresh = os.open(self._path, flags, stat.S_IMODE(os.fstat(STDERR).st_mode))
        for end in self._descriptors:
            os.dup2(fresh, end)
        os.close(fresh)
        return True


def _path_of(descriptor: int) -> str | None:
    """Return the path of an open file, or None for a terminal, a pipe or a file that was removed."""
    try:
        path = path_of(descriptor)
        info = os.fstat(descriptor)
        return path if stat.S_ISREG(info.st_mode) and os.path.samestat(info, os.stat(path)) else None
    except OSError:
        return None


def set_up_logs(config: LogConfig, node: str) -> None:
    """Log to stderr, in the configured format and from the configured level."""
    bytes_max = os.environ.get(BYTES_MAX, "")
    handler = StderrHandler(int(bytes_max) if bytes_max.isdecimal() else 0)
    if config.format == "json":
        handler.setFormatter(JsonFormatter(node))
    else:
        handler.setFormatter(logging.Formatter(f"%(asctime)s %(levelname)-7s {node} %(name)s  %(message)s"))
    root = logging.getLogger("kvstore")
    root.handlers[:] = [handler]
    root.setLevel(config.level.upper())
    root.propagate = False
    logging.lastResort = handler  # for asyncio and other libraries


def reopen_logs() -> None:
    """Reopen the log file by its name, after logrotate has renamed it. Do nothing if stderr is not a file."""
    for handler in logging.getLogger("kvstore").handlers:
        if isinstance(handler, StderrHandler):
            try:
                done = "the log file was opened again" if handler.reopen() else "stderr is not a file: it stays open"
                log.info(done)
            except OSError as error:
                log.warning("the log file cannot be opened again, the node writes to the old one: %s", error)
