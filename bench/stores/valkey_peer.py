"""A Valkey primary and two replicas on this machine, which sync their append-only files before they acknowledge.

Valkey is not a dependency: `valkey-server` must be on the PATH. `rmw` needs version 8.1, for `SET … IFEQ`.
"""

import re
import shutil
import socket
import subprocess
import time
from pathlib import Path

from bench.harness.processes import free_ports, last_lines, spawn
from bench.harness.store import PeerServers, StoreAbsent, StoreFailed

REPLICAS = 2
START_S_MAX = 30.0
SETTINGS = {
    "bind": "127.0.0.1",
    "appendonly": "yes",
    "appendfsync": "always",  # with `everysec`, WAITAOF waits up to a second for the next sync
    "save": "",  # the append-only file makes snapshots unnecessary
    "repl-diskless-sync-delay": "0",  # only shortens the start
    "loglevel": "warning",
}
_POLL_S = 0.05


class ValkeyServers(PeerServers):
    """Three servers. The first is the primary."""

    name = "valkey"
    generator = "bench.stores.valkey_load"
    loads_first = False

    def __init__(self, folder: Path | None = None) -> None:
        """Raises StoreAbsent."""
        super().__init__(folder)
        program = shutil.which("valkey-server")
        if program is None:
            raise StoreAbsent("Valkey is not installed; on Debian or Ubuntu: apt-get install valkey-server")
        self._program = program
        self._ports: list[int] = []

    @property
    def version(self) -> str:
        """The version, for example `8.1.1`."""
        output = subprocess.run([self._program, "--version"], capture_output=True, text=True, check=True).stdout
        found = re.search(r"v=(\S+)", output)
        return found[1] if found else "unknown"

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(f"127.0.0.1:{port}" for port in self._ports)

    def lags(self) -> None:
        """None: a replica has a write before it is acknowledged."""

    def settle(self) -> None:
        """Do nothing: Valkey reads at full speed right after loading."""

    def _start(self) -> None:
        self._ports = free_ports(1 + REPLICAS)
        for number, port in enumerate(self._ports, 1):
            home = self._folder / f"v{number}"
            home.mkdir()
            command = [self._program, "--port", str(port), "--dir", str(home)]
            command += [word for name, value in SETTINGS.items() for word in (f"--{name}", value)]
            if number > 1:
                command += ["--replicaof", "127.0.0.1", str(self._ports[0])]
            self._servers.append(spawn(command, self._log(number)))
        self._wait_for_replicas()

    def _wait_for_replicas(self) -> None:
        """Wait until a write is in the append-only files of all servers. Raises StoreFailed."""
        deadline = time.monotonic() + START_S_MAX
        while not _is_replicating(self._ports[0]):
            for number, server in enumerate(self._servers, 1):
                if server.poll() is not None:
                    raise StoreFailed(f"Valkey server {number} ended: {last_lines(self._log(number))}")
            if time.monotonic() > deadline:
                raise StoreFailed(f"Valkey did not replicate within {START_S_MAX:.0f} s: {last_lines(self._log(2))}")
            time.sleep(_POLL_S)


def _is_replicating(port: int) -> bool:
    expected = b"+OK\r\n:%d\r\n*2\r\n:1\r\n:%d\r\n" % (REPLICAS, REPLICAS)
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=2) as connection:
            connection.sendall(b"SET started 1\r\nWAIT %d 100\r\nWAITAOF 1 %d 100\r\n" % (REPLICAS, REPLICAS))
            with connection.makefile("rb") as replies:
                return replies.read(len(expected)) == expected
    except OSError:
        return False
