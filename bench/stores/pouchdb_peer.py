"""Two PouchDB servers on this machine with continuous replication in both directions.

PouchDB is not a dependency: `pouchdb-server` on the PATH is used, or else npm installs it for the run, into a folder
that is removed. It does not call fsync: a write is acknowledged when the operating system has it.
"""

import json
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from pathlib import Path

from bench.harness.processes import free_ports, last_lines, spawn
from bench.harness.replication_lag import between_databases
from bench.harness.store import PeerServers, Sampler, StoreAbsent, StoreFailed, request_json

PACKAGE, VERSION = "pouchdb-server", "4.2.0"
DATABASE = "bench"
INSTALL_S_MAX = 600.0
START_S_MAX = 60.0
ANSWER_S_MAX = 30.0
_POLL_S = 0.1


@contextmanager
def pouchdb(folder: Path | None) -> Iterator[Path]:
    """Yield the path of the program: the installed one, or a temporary installation. Raises StoreAbsent or
    StoreFailed.
    """
    found = shutil.which(PACKAGE)
    if found is not None:
        yield Path(found)
        return
    npm = shutil.which("npm")
    if npm is None or shutil.which("node") is None:
        raise StoreAbsent(
            "PouchDB needs node and npm, which are not installed; on Debian or Ubuntu: apt-get install npm"
        )
    with tempfile.TemporaryDirectory(prefix="bench-npm-", dir=folder) as home:
        _install(npm, home)
        yield Path(home, "node_modules", ".bin", PACKAGE)


def _install(npm: str, home: str) -> None:
    """Install the package without running its scripts, which are not needed: the database contains its binary."""
    command = [npm, "install", "--prefix", home, "--ignore-scripts", "--omit=dev", "--no-audit", "--no-fund"]
    try:
        done = subprocess.run(
            [*command, f"{PACKAGE}@{VERSION}"], capture_output=True, text=True, timeout=INSTALL_S_MAX, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise StoreFailed(f"npm did not install {PACKAGE} within {INSTALL_S_MAX:.0f} s") from error
    if done.returncode != 0:
        raise StoreFailed(f"npm cannot install {PACKAGE}; can the registry be reached? {done.stderr.strip()[-500:]}")


class PouchdbPair(PeerServers):
    """Two servers."""

    name = "pouchdb"
    generator = "bench.stores.pouchdb_load"
    loads_first = True
    version = VERSION

    def __init__(self, program: Path, folder: Path | None = None) -> None:
        super().__init__(folder)
        self._program = program
        self.endpoints: tuple[str, ...] = ()

    def _start(self) -> None:
        self.endpoints = tuple(f"127.0.0.1:{port}" for port in free_ports(2))
        for number, endpoint in enumerate(self.endpoints, 1):
            home = self._folder / f"p{number}"
            home.mkdir()
            config = home / "config.json"
            config.write_text(json.dumps({"log": {"file": str(home / "requests.log"), "level": "error"}}))
            command = [str(self._program), "--host", "127.0.0.1", "--port", endpoint.rpartition(":")[2]]
            command += ["--dir", str(home), "--config", str(config), "--no-stdout-logs"]
            self._servers.append(spawn(command, self._log(number)))
        for number, endpoint in enumerate(self.endpoints, 1):
            self._wait_for(endpoint, number)
            _http_request(endpoint, "PUT", f"/{DATABASE}")
        one, other = (f"http://{endpoint}/{DATABASE}" for endpoint in self.endpoints)
        for endpoint, source, target in zip(self.endpoints, (one, other), (other, one), strict=True):
            if not _http_request(
                endpoint, "POST", "/_replicate", {"source": source, "target": target, "continuous": True}
            ):
                raise StoreFailed(f"{endpoint} does not replicate: {last_lines(self._log(1))}")

    def _wait_for(self, endpoint: str, number: int) -> None:
        deadline = time.monotonic() + START_S_MAX
        while not _http_request(endpoint, "GET", "/"):
            if self._servers[number - 1].poll() is not None or time.monotonic() > deadline:
                raise StoreFailed(f"PouchDB server {number} did not start: {last_lines(self._log(number))}")
            time.sleep(_POLL_S)

    def lags(self) -> AbstractAsyncContextManager[Sampler]:
        """Sample the lag from each server to the other."""
        return between_databases([f"http://{endpoint}/{DATABASE}" for endpoint in self.endpoints])

    def settle(self) -> None:
        """Wait until both servers have all documents that were loaded."""
        deadline = time.monotonic() + START_S_MAX * 10
        while len({_http_request(endpoint, "GET", f"/{DATABASE}").get("doc_count") for endpoint in self.endpoints}) > 1:
            if time.monotonic() > deadline:
                raise StoreFailed("the PouchDB servers did not become equal in time")
            time.sleep(_POLL_S)


def _http_request(endpoint: str, verb: str, path: str, body: object = None) -> dict[str, object]:
    return request_json(endpoint, verb, path, body, wait_s=ANSWER_S_MAX)
