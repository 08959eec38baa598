"""Finds clusters that run on this machine, by the registration files of `kvstore local`.

A registration is `NAME.json` in $XDG_RUNTIME_DIR/kvstore or, if that is not set, in a folder of this user in the
directory for temporary files: {"name", "url", "pid", "dir", "created", "timeline"}. `pid` is one of its nodes. If this
process does not exist, the cluster is down, and another one may use its ports. Registrations are only read from a
folder to which no other user can write, because they decide where the client connects.
"""

import os
import tempfile
from pathlib import Path

import msgspec

from kvstore.core.errors import WrongCluster
from kvstore.core.ids import has_same_origin
from kvstore.core.shell_words import shell_word
from kvstore.system import IS_POSIX
from kvstore.system.files import is_private_folder


class RunningCluster(msgspec.Struct, frozen=True):
    """A local cluster, as described by its registration."""

    name: str
    url: str
    pid: int
    dir: str
    """Empty if the cluster is not registered."""
    created: float
    """Seconds since 1970."""
    timeline: int = 0
    """Random number that identifies the cluster since its creation; 0: unknown."""

    @property
    def remedy(self) -> str:
        """The advice to start the cluster again, as part of a message."""
        if not self.dir:
            return f"`kvstore local up --name {self.name}` starts it"
        return f"`kvstore local start -c {self.name}` starts its nodes again, with their data"

    def check(self, cluster: str, timeline: int) -> None:
        """Raise WrongCluster if a node at one of its addresses belongs to another cluster."""
        if cluster != self.name or (timeline and self.timeline and not has_same_origin(timeline, self.timeline)):
            raise WrongCluster(
                f"another cluster, called {cluster}, uses addresses of the local cluster {self.name}: nothing was "
                f"sent. Stop it, then {self.remedy}; or connect to it by its address, as in -c {shell_word(self.url)}"
            )


def registration_folder() -> Path:
    """Return the folder of the registrations; it may not exist."""
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    if runtime and Path(runtime).is_dir():
        return Path(runtime) / "kvstore"
    return Path(tempfile.gettempdir()) / f"kvstore-{os.getuid()}"


def discover(folder: Path | None = None) -> list[RunningCluster]:
    """Return the clusters that run on this machine, newest first."""
    return [cluster for cluster in registered(folder) if is_alive(cluster.pid)]


def registered(folder: Path | None = None) -> list[RunningCluster]:
    """Return the registered clusters, running or not, newest first.

    Clusters without a data folder are left out: a registration may outlive a machine's temporary files.
    """
    if not IS_POSIX:
        return []
    place = registration_folder() if folder is None else folder
    if not is_private_folder(place):
        return []
    found = (_registration(file) for file in sorted(place.glob("*.json")))
    there = [each for each in found if each is not None and (is_alive(each.pid) or Path(each.dir).is_dir())]
    return sorted(there, key=lambda cluster: (-cluster.created, cluster.name))


def _registration(file: Path) -> RunningCluster | None:
    """Read a registration; None if it does not exist or is not valid."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=RunningCluster)
    except OSError, msgspec.MsgspecError:
        return None


def is_alive(pid: int) -> bool:
    """Return whether a process with this id exists, of any user. Not for Windows, where signal 0 is Ctrl-C."""
    if pid <= 0:
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
