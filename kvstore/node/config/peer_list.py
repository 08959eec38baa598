"""Derives the items of `cluster.nodes` from `cluster.peers`, a list of hosts that is the same on every node.

An entry is `[NAME=]HOST[:PORT]`. The name defaults to the first label of the host. The port is that for clients, and
the ports for HTTP and for peers are 100 and 200 above it.
"""

import re
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from kvstore.core.errors import ConfigError
from kvstore.node.config.schema import format_value, split_address

CLIENT_PORT: Final = 7401
PORT_OFFSETS: Final = {"client": 0, "http": 100, "peer": 200}
CLIENT_PORT_MAX: Final = 65_535 - max(PORT_OFFSETS.values())
_ENTRY: Final = re.compile(
    r"(?:(?P<name>\w[\w-]*)=)?(?P<host>\[[0-9A-Fa-f:.]+\]|\w[\w.-]*)(?::(?P<port>\d{1,5}))?", re.ASCII
)


class PeerEntry(NamedTuple):
    """One node of the list."""

    name: str
    host: str
    port: int

    def line(self) -> dict[str, str]:
        """Return its table for `cluster.nodes`."""
        return {"id": self.name} | {kind: f"{self.host}:{self.port + offset}" for kind, offset in PORT_OFFSETS.items()}


def parse_peers(texts: Sequence[str]) -> dict[str, PeerEntry]:
    """Return the entries by their names. Raises ConfigError.

    >>> parse_peers(["db1.example.org"])
    {'db1': PeerEntry(name='db1', host='db1.example.org', port=7401)}
    """
    entries: dict[str, PeerEntry] = {}
    for text in texts:
        entry = _parse_entry(text, "cluster.peers")
        if entry.name in entries:
            raise ConfigError(f"cluster.peers: two entries have the name {entry.name}; name them, as in n1=HOST")
        entries[entry.name] = entry
    return entries


def own_entry(name: str, address: str, listed: dict[str, PeerEntry]) -> PeerEntry:
    """Return the entry of this node. One that is not listed gets the domain and port of the others. Raises ConfigError.

    >>> own_entry("kv-3", "", parse_peers(["kv-0.kv", "kv-1.kv"])).host
    'kv-3.kv'
    """
    if "." in name:
        raise ConfigError(f"node.id: with cluster.peers, expected a name without a dot, got {format_value(name)}")
    if address:
        return _parse_entry(f"{name}={address}", "node.address")
    if name in listed:
        return listed[name]

    # The guess is safe only if all listed nodes have the same domain and port, and are named after their hosts.
    guesses = {PeerEntry(name, name + each.host[len(each.name) :], each.port) for each in listed.values()}
    if len(guesses) > 1 or any(short_name(each.host) != each.name for each in listed.values()):
        raise ConfigError(
            f"this node, {name}, is none of cluster.peers ({', '.join(listed)}). If it is meant to be, set node.id "
            "(--id); if it is a further node, set node.address (--address)"
        )
    return guesses.pop()


def short_name(host: str) -> str:
    """Return the name of the node on a host."""
    return host.partition(".")[0].lower()


def listen_address(address: str) -> str:
    """Return where to listen for an address: for a host name, on all IPv4 interfaces.

    On its own machine a name may resolve late, or to loopback, as on Debian.
    """
    host, port = split_address(address)
    return address if _is_ip_address(host) or host == "localhost" else f"0.0.0.0:{port}"


def _parse_entry(text: str, setting: str) -> PeerEntry:
    found = _ENTRY.fullmatch(text)
    if found is None:
        raise ConfigError(f'{setting}: expected a host as "db1" or "db1.example.org:7401", got {format_value(text)}')
    host = found["host"]
    port = int(found["port"] or CLIENT_PORT)
    if not 1 <= port <= CLIENT_PORT_MAX:
        raise ConfigError(f"{setting}: expected a port from 1 to {CLIENT_PORT_MAX}, got {port}")
    if found["name"] is None and _is_ip_address(host):
        raise ConfigError(f"{setting}: an IP address needs the host name or id of its node, as in db1={text}")
    return PeerEntry(found["name"] or short_name(host), host, port)


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host.strip("[]"))
    except ValueError:
        return False
    return True
