"""The folder of one host. A node can run from it as it is, or `kvstore node install` puts it in place."""

import re
import tomllib
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import msgspec

from kvstore.core.errors import ConfigError
from kvstore.node.config import ClusterConfig, MemberConfig
from kvstore.node.config.schema import split_address
from kvstore.server.config_file import read_config, read_text
from kvstore.system.files import replace_file

CONFIG_FILE: Final = "node.toml"
CA_FILE: Final = "ca.pem"
CERTIFICATE_FILE: Final = "node.pem"
KEY_FILE: Final = "node.key"
PASSWORD_FILE: Final = "root-password"
"""Only founders have it. A node that joins gets the users from the cluster."""
UNIT_FILE: Final = "kvstore.service"
ENVIRONMENT_FILE: Final = "environment"
"""Optional: variables of the node's process, such as the credentials of a backup target."""
FILES: Final = (CA_FILE, KEY_FILE, CERTIFICATE_FILE, PASSWORD_FILE, ENVIRONMENT_FILE, CONFIG_FILE, UNIT_FILE)
DATA_FOLDER: Final = "data"

HTTP_OFFSET: Final = 100
PEER_OFFSET: Final = 200
FRAMED_OFFSET: Final = 300
"""Distances from the client port. They leave room for the further ports of `node run --nodes`."""
_HOST_NAME: Final = re.compile(r"\w[\w-]*(\.[\w-]+)*", re.ASCII)
_OWN_SETTING: Final = re.compile(
    r"node\.(id|zone|address)|listen\.(client|http|peer)|tls\.(ca|cert|key)"
    r"|cluster\.(nodes|join)|auth\.root_password_file"
)
_CLUSTER_HEADER: Final = re.compile(r"^\[cluster\].*\n", re.MULTILINE)

Settings = Mapping[str, object]
"""By names such as `node.data`."""


class HostFolder:
    """A folder that exists. Raises ConfigError if its configuration is not valid."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.config = read_config(path / CONFIG_FILE)
        member = self.config.cluster.member(self.config.node.id)
        assert member is not None, "a file describes a node with addresses"
        self.member = member
        self.host, self.port = split_address(member.client)

    @property
    def files(self) -> list[Path]:
        return [self.path / name for name in FILES if (self.path / name).exists()]

    @property
    def is_founder(self) -> bool:
        return not self.config.cluster.join

    def general_settings(self) -> Settings:
        """Return the settings in the file that would suit another host, too."""
        settings: dict[str, object] = {}
        for name, content in tomllib.loads(read_text(self.path / CONFIG_FILE)).items():
            if isinstance(content, dict):
                settings |= {f"{name}.{key}": value for key, value in content.items()}
            else:
                settings[name] = content
        return {name: value for name, value in settings.items() if not _OWN_SETTING.fullmatch(name)}

    def environment(self) -> str:
        file = self.path / ENVIRONMENT_FILE
        return read_text(file) if file.exists() else ""

    def add_join(self, addresses: Sequence[str]) -> None:
        """Insert `cluster.join`, and keep the rest of the file as it is. Raises ConfigError or OSError."""
        file = self.path / CONFIG_FILE
        text = read_text(file)
        line = f"join = {toml_value(addresses)}"
        header = _CLUSTER_HEADER.search(text)
        if header is None or "join" in tomllib.loads(text)["cluster"]:
            raise ConfigError(f"{file}: set `{line}` in the table [cluster], and install it again")
        replace_file(file, f"{text[: header.end()]}{line}\n{text[header.end() :]}".encode(), 0o644)
        self.config = read_config(file)


def member_for(word: str, port: int, taken: Collection[str], node_id: str | None = None) -> MemberConfig:
    """Describe the node for `HOST` or `HOST=ZONE`. Its default id is the short host name, if free. Raises ConfigError.

    >>> member_for("db1.example.com", 7401, ()).id, member_for("fd00::1=east", 7401, ()).peer
    ('db1', '[fd00::1]:7601')
    """
    host, _, zone = word.partition("=")
    host = host.strip("[]").lower()
    try:
        ip_address(host)
        node = host.replace(":", "_")
    except ValueError:
        if not _HOST_NAME.fullmatch(host):
            raise ConfigError(f"{word!r}: expected a host name or an IP address, without a user or a port") from None
        short, _, _ = host.partition(".")
        node = host if short in taken else short
    node = node_id or node
    if node in taken:
        raise ConfigError(f"{word!r}: the name {node} is in use in this cluster")
    return MemberConfig(id=node, zone=zone or "default", **_addresses(host, port))


def _addresses(host: str, port: int) -> dict[str, str]:
    if ":" in host:
        host = f"[{host}]"
    return {"client": f"{host}:{port}", "http": f"{host}:{port + HTTP_OFFSET}", "peer": f"{host}:{port + PEER_OFFSET}"}


def _listen_host(host: str) -> str:
    """Listen on all interfaces: Debian resolves a host's own name to loopback, and a public address may be a NAT's."""
    with suppress(ValueError):
        if host == "localhost" or ip_address(host).is_loopback:
            return host
    return "::" if ":" in host else "0.0.0.0"


def config_text(member: MemberConfig, cluster: ClusterConfig, shared_hosts: Sequence[str], inherited: Settings) -> str:
    """Return the content of node.toml. `shared_hosts` are names of all nodes, such as that of a load balancer."""
    host, port = split_address(member.client)
    settings = {
        "node.id": member.id,
        "node.data": DATA_FOLDER,
        **{f"listen.{kind}": address for kind, address in _addresses(_listen_host(host), port).items()},
        "framed.port": port + FRAMED_OFFSET,
        "http.hosts": [name for name in shared_hosts if _HOST_NAME.fullmatch(name)],
        "tls.ca": CA_FILE,
        "tls.cert": CERTIFICATE_FILE,
        "tls.key": KEY_FILE,
        "cluster.id": cluster.id,
        **inherited,
    }
    if cluster.join:
        settings["cluster.join"] = cluster.join
    else:
        settings["auth.root_password_file"] = PASSWORD_FILE
    tables = {"": "# Paths are relative to this file. `kvstore node show-config` prints all settings.\n"}
    for name, value in settings.items():
        table, _, key = name.rpartition(".")
        tables.setdefault(table, f"[{table}]\n")
        tables[table] += f"{key} = {toml_value(value)}\n"
    nodes = "".join(f"  {_inline_table(node)},\n" for node in cluster.nodes)
    tables["cluster"] += f"nodes = [\n{nodes}]\n"
    return "\n".join(tables.values())


def _inline_table(member: MemberConfig) -> str:
    return "{" + ", ".join(f"{key} = {toml_value(value)}" for key, value in asdict(member).items() if value) + "}"


def toml_value(value: object) -> str:
    """Strings, numbers, booleans and their lists are written alike in JSON and TOML."""
    return msgspec.json.encode(value).decode()
