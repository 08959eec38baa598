"""Free ports on the loopback address, for the nodes of local clusters."""

import random
import socket
from contextlib import ExitStack, suppress
from pathlib import Path

HOST = "127.0.0.1"
LOWEST = 10_000
_EPHEMERAL = Path("/proc/sys/net/ipv4/ip_local_port_range")


def is_free(port: int) -> bool:
    """Return whether a node could listen on the port now."""
    with socket.socket() as probe:
        return _bind(probe, port)


def free_ports(count: int) -> list[int]:
    """Return `count` different free ports. Raises OSError if there are not enough.

    They are below the range from which the kernel takes the ports of outgoing connections. Otherwise such a connection
    could occupy the port of a node that is down for a moment, and prevent its restart.
    """
    with ExitStack() as held:  # ports stay bound until the last one is found, so that none is found twice
        ports: list[int] = []
        for port in random.sample(range(LOWEST, _highest() + 1), _highest() - LOWEST + 1):
            if len(ports) == count:
                return ports
            probe = held.enter_context(socket.socket())
            if _bind(probe, port):
                ports.append(port)
        raise OSError(f"no {count} free ports from {LOWEST} to {_highest()}")


def _bind(probe: socket.socket, port: int) -> bool:
    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as servers do: ignore closed connections
    with suppress(OSError):
        probe.bind((HOST, port))
        return True
    return False


def _highest() -> int:
    try:
        low = int(_EPHEMERAL.read_text().split()[0])
    except (OSError, ValueError, IndexError):
        low = 32_768
    return low - 1 if low > LOWEST + 1_000 else 32_767
