"""Refuses to start a node that anyone on the network could use: one that listens beyond loopback without TLS and users.

The rule holds for new data directories, which get a marker file. A directory of an earlier version has none: its node
starts with a warning, and the directory gets the marker file when the node starts with TLS and users.
"""

import logging
import socket
from collections.abc import Iterator
from dataclasses import asdict
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from kvstore.core.errors import ConfigError
from kvstore.node.config import NodeConfig
from kvstore.node.config.schema import split_address

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime

log = logging.getLogger("kvstore.server")

_REMEDIES: Final = {
    "TLS": "add [tls] with the files that `kvstore cert` makes, and without `transitional`",
    "users": "set auth.root_password_file",
}


def check_new_node(config: NodeConfig) -> None:
    """Check a node that has no data yet, before any file is created. Raises ConfigError."""
    _refuse(config, _exposed_address(config), has_users=False)


def check_protected_node(config: NodeConfig) -> None:
    """Check a node whose directory has the marker file, without opening its data to look for users.
    Raises ConfigError.
    """
    _refuse(config, _exposed_address(config), has_users=True)


class Exposure:
    """What protects the listeners of a running node."""

    def __init__(self, runtime: "NodeRuntime") -> None:
        self._runtime = runtime
        self._config = runtime.config
        self._address = _exposed_address(runtime.config)

    def check(self, *, is_new: bool) -> None:
        """Check the node before its listeners open. Raises ConfigError or StorageFull."""
        directory = self._runtime.directory
        has_users = self._runtime.node.replicas.metadata.access.enabled
        if is_new or not _missing(self._config, has_users):
            directory.mark_protected()
        if directory.is_protected:
            _refuse(self._config, self._address, has_users)
        if self._address and self._config.insecure:
            log.warning("insecure = true: %s may be used without TLS or users", self._address)

    def warnings(self) -> Iterator[str]:
        """Yield a warning for protection that is missing."""
        if self._config.tls.transitional:
            yield "tls.transitional is set: the node also accepts connections without TLS"
        access = self._runtime.gate.authenticator.access  # None: no client is admitted yet
        missing = _missing(self._config, access is None or access.enabled)
        if missing and self._address and not self._config.insecure:
            yield f"the node listens beyond loopback without {' and '.join(missing)}: see docs/operate/tls.md"


def _missing(config: NodeConfig, has_users: bool) -> list[str]:
    has_tls = config.tls.is_enabled and not config.tls.transitional
    return [name for name, has in (("TLS", has_tls), ("users", has_users)) if not has]


def _refuse(config: NodeConfig, address: str, has_users: bool) -> None:
    """Raise ConfigError if protection is missing. A node that joins gets its users from the cluster."""
    missing = _missing(config, has_users or bool(config.auth.root_password_file or config.cluster.join))
    if address and missing and not config.insecure:
        raise ConfigError(
            f"{address} is beyond loopback, and the node has no {' and no '.join(missing)}: "
            f"{'; '.join(_REMEDIES[each] for each in missing)}. On a network that you trust, write `insecure = true` "
            "in the first line of the configuration instead, or set KVSTORE_NODE_INSECURE=true"
        )


def _exposed_address(config: NodeConfig) -> str:
    """Return the first listener that is not on loopback, as `listen.client = "…"`; empty if there is none."""
    for name, address in asdict(config.listen).items() if config.listen is not None else ():
        if address and not is_loopback(split_address(address)[0]):
            return f'listen.{name} = "{address}"'
    return ""


def is_loopback(host: str) -> bool:
    """Return whether all addresses of the host are on loopback. An unknown name is not."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return False
    return all(ip_address(each[4][0]).is_loopback for each in found)
