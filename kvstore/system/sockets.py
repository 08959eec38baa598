"""Sockets: options of TCP that not every system has, and names of Unix domain sockets."""

import errno
import os
import shutil
import socket
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kvstore.system import IS_POSIX

if IS_POSIX:
    import fcntl
    import termios

REFUSED: Final = f"[Errno {errno.ECONNREFUSED}]"
"""How the message of a refused connection begins."""
WRITE_ERRORS: Final = (OSError, RuntimeError)
"""What a write to a transport may raise. uvloop raises RuntimeError if it has closed the transport."""
_NAMES_ON_MACOS: Final = {"TCP_KEEPIDLE": "TCP_KEEPALIVE"}


def set_tcp_options(connection: socket.socket, options: Mapping[str, int]) -> None:
    """Set those options that the system has. They are given by their names on Linux, such as `TCP_KEEPIDLE`."""
    for name, value in options.items():
        option = getattr(socket, name, None) or getattr(socket, _NAMES_ON_MACOS.get(name, name), None)
        level = socket.SOL_SOCKET if name.startswith("SO_") else socket.IPPROTO_TCP
        if option is not None:
            with suppress(OSError):  # macOS refuses options once the other end has reset the connection
                connection.setsockopt(level, option, value)


def unacknowledged_bytes(connection: socket.socket | None) -> int:
    """Return the bytes in the kernel's send queue; 0 if the connection is closed or the system does not tell."""
    if IS_POSIX and connection is not None:
        with suppress(OSError, ValueError):
            return int.from_bytes(fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return 0


def is_listener(bound: socket.socket) -> bool:
    """Return whether a socket accepts connections. macOS does not tell, so there any socket without a peer counts."""
    with suppress(OSError):
        return bool(bound.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
    try:
        bound.getpeername()
    except OSError:
        return True
    return False


class UnixSocketNames:
    """A namespace of Unix domain sockets: the abstract one on Linux, and a private folder elsewhere."""

    def __init__(self) -> None:
        # A path may have 104 bytes on macOS, and its $TMPDIR would take half of them.
        self._folder = None if _has_abstract_names() else tempfile.mkdtemp(prefix="kvstore-", dir="/tmp")

    def grpc_address(self, name: str) -> str:
        """Return the address of a socket as gRPC writes it."""
        return f"unix-abstract:{name}" if self._folder is None else f"unix:{self._address(name)}"

    def connect(self, connection: socket.socket, own_name: str, listener_name: str) -> None:
        """Connect so that the listener sees `own_name` as its peer. That succeeds at once, or raises OSError."""
        connection.bind(self._address(own_name))
        try:
            connection.connect(self._address(listener_name))
        finally:
            if self._folder is not None:
                os.unlink(self._address(own_name))

    def close(self) -> None:
        if self._folder is not None:
            shutil.rmtree(self._folder, ignore_errors=True)

    def _address(self, name: str) -> str:
        return f"\0{name}" if self._folder is None else f"{self._folder}/{name}"


def _has_abstract_names() -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        try:
            probe.bind(f"\0kvstore-{os.urandom(16).hex()}")
        except OSError:
            return False
    return True
