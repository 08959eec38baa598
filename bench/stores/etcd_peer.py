"""Three etcd members on this machine, with etcd's default settings: fsync on, consensus on loopback.

etcd is not a dependency. Debian's package `etcd-server` must be installed by hand for the comparison.
"""

import os
import shutil
import subprocess
import time
from pathlib import Path

from bench.harness.processes import free_ports, last_lines, spawn, stop
from bench.harness.store import PeerServers, StoreAbsent, StoreFailed, request_json

MEMBERS = 3
START_S_MAX = 30.0
START_TRIES = 3
ANSWER_S_MAX = 2.0
_POLL_S = 0.05


def find_etcd() -> str:
    """Return the path of the etcd program. Raises StoreAbsent, whose message says how to install it."""
    path = shutil.which("etcd")
    if path is None:
        raise StoreAbsent("etcd is not installed; on Debian or Ubuntu: apt-get install etcd-server")
    return path


class EtcdCluster(PeerServers):
    """A cluster of etcd members."""

    name = "etcd"
    generator = "bench.stores.etcd_load"
    loads_first = False

    def __init__(self, nodes: int = MEMBERS, folder: Path | None = None) -> None:
        super().__init__(folder)
        self._program = find_etcd()
        self._nodes = nodes
        self._client_ports: list[int] = []
        self._peer_ports: list[int] = []

    @property
    def version(self) -> str:
        """The version, for example `3.4.23`."""
        output = subprocess.run(
            [self._program, "--version"], capture_output=True, text=True, check=True, env=_environment()
        )
        return output.stdout.split("\n", 1)[0].removeprefix("etcd Version: ").strip()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """`host:port` of every member, the leader first, because a request to another member takes one more hop."""
        leader = self._leader()
        return (f"127.0.0.1:{leader}", *(f"127.0.0.1:{port}" for port in self._client_ports if port != leader))

    def lags(self) -> None:
        """None: a majority has a write before it is acknowledged."""

    def settle(self) -> None:
        """Restart all members on their data. etcd 3.4 copies a write buffer for every read, and the buffer stays
        large after loading: reads measured at once would show etcd at a third of its speed.
        """
        self._stop()
        self._run_members()
        self._wait_until_healthy()

    def _stop(self) -> None:
        """Stop the followers first: otherwise the leader spends seconds on transferring leadership to members that
        stop, too.
        """
        leader = self._leader_known()
        by_port = zip(self._client_ports, self._servers, strict=False)  # fewer members if starting failed
        stop(member for port, member in by_port if port != leader)
        stop(self._servers)

    def _start(self) -> None:
        """Start on free ports; if another process takes one of them first, try others."""
        for attempt in range(1, START_TRIES + 1):
            try:
                ports = free_ports(2 * self._nodes)
                self._client_ports, self._peer_ports = ports[: self._nodes], ports[self._nodes :]
                self._run_members()
                self._wait_until_healthy()
                return
            except StoreFailed:
                self._stop()
                if attempt == START_TRIES:
                    raise
                shutil.rmtree(self._folder)
                self._folder.mkdir()

    def _run_members(self) -> None:
        peers = [f"http://127.0.0.1:{port}" for port in self._peer_ports]
        cluster = ",".join(f"n{number}={peer}" for number, peer in enumerate(peers, 1))
        self._servers = []
        for number, (client_port, peer) in enumerate(zip(self._client_ports, peers, strict=True), 1):
            client = f"http://127.0.0.1:{client_port}"
            command = [self._program, "--name", f"n{number}", "--data-dir", str(self._folder / f"n{number}")]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", cluster]
            command += ["--logger", "zap", "--log-level", "error"]
            self._servers.append(spawn(command, self._log(number), _environment()))

    def _wait_until_healthy(self) -> None:
        """Wait until every member responds, and all agree on a leader. Raises StoreFailed."""
        deadline = time.monotonic() + START_S_MAX
        while time.monotonic() < deadline:
            for number, member in enumerate(self._servers, 1):
                if member.poll() is not None:
                    raise StoreFailed(f"etcd member n{number} ended: {last_lines(self._log(number))}")
            if all(_healthy(port) for port in self._client_ports) and self._leader_known() is not None:
                return
            time.sleep(_POLL_S)
        raise StoreFailed(f"etcd was not healthy within {START_S_MAX:.0f} s: {last_lines(self._log(1))}")

    def _leader(self) -> int:
        leader = self._leader_known()
        if leader is None:
            raise StoreFailed("the etcd members do not agree on a leader")
        return leader

    def _leader_known(self) -> int | None:
        """Return the client port of the leader; None if the members do not agree on one."""
        statuses = {port: _status(port) for port in self._client_ports}
        leaders = {status.get("leader") for status in statuses.values()}
        if len(leaders) != 1:
            return None
        leader = leaders.pop()
        return next((port for port, status in statuses.items() if leader and _member_id(status) == leader), None)


def _environment() -> dict[str, str]:
    """Return the environment without settings for etcd, so that only the flags count. One is required on some
    machines.
    """
    kept = ("ETCD_UNSUPPORTED_ARCH",)
    return {name: value for name, value in os.environ.items() if not name.startswith("ETCD_") or name in kept}


def _healthy(port: int) -> bool:
    return _http_request(port, "GET", "/health").get("health") in ("true", True)


def _status(port: int) -> dict[str, object]:
    return _http_request(port, "POST", "/v3/maintenance/status", {})


def _member_id(status: dict[str, object]) -> object:
    header = status.get("header")
    return header.get("member_id") if isinstance(header, dict) else None


def _http_request(port: int, verb: str, path: str, body: object = None) -> dict[str, object]:
    return request_json(f"127.0.0.1:{port}", verb, path, body, wait_s=ANSWER_S_MAX)
