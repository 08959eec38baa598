"""The folder that `kvstore cert` fills. Only the owner can read its keys.

ca.pem, ca.key                      the authority; made once, and never replaced
node-ID.pem, node-ID.key            for each node
client-USER.pem, client-USER.key    for each client
"""

import os
import re
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from kvstore.core.errors import ConfigError
from kvstore.system.files import copy_permissions, create_file
from kvstore.tls.authority import KeyPair, make_authority, make_client_certificate, make_node_certificate, read_hosts

AUTHORITY: Final = "ca"
_NAME: Final = re.compile(r"\w[\w.@+-]*")


def make_certificates(
    folder: Path, nodes: Mapping[str, Sequence[str]], users: Sequence[str], days: int, *, renew: bool = False
) -> dict[str, KeyPair]:
    """Make certificates for these nodes, with their hosts, and users; also the authority, unless the folder has one.

    A renewed certificate keeps its hosts. Return what was made, by the name of its files. Raises ConfigError before
    anything is written, or OSError.
    """
    for name in (*nodes, *users):
        if not _NAME.fullmatch(name):
            raise ConfigError(f"{name!r}: a name has letters, digits and the signs _ . @ + -")

    has_authority = any(map(os.path.lexists, _files(folder, AUTHORITY)))
    if renew and not has_authority:
        raise ConfigError(f"{folder} has no CA, and nothing was renewed: give the directory of ca.key with --dir")
    authority = read_authority(folder) if has_authority else make_authority()

    made = {} if has_authority else {AUTHORITY: authority}
    for node, hosts in nodes.items():
        former, _ = _files(folder, f"node-{node}")
        kept = read_hosts(former) if renew and former.exists() else []
        made[f"node-{node}"] = make_node_certificate(authority, node, [*hosts, *kept, *authority.loopback_hosts], days)
    for user in users:
        made[f"client-{user}"] = make_client_certificate(authority, user, days)

    existing = [file for name in made for file in _files(folder, name) if os.path.lexists(file)]
    if existing and not renew:
        raise ConfigError(f"{existing[0]} exists, and nothing was written: --renew replaces it")
    folder.mkdir(parents=True, exist_ok=True)
    write_pairs(folder, made, replace=renew)
    return made


def read_authority(folder: Path) -> KeyPair:
    """Raises ConfigError."""
    return KeyPair.read(*map(str, _files(folder, AUTHORITY)))


def names_in(folder: Path, kind: str) -> list[str]:
    """Return the names that have a certificate of this kind, `node` or `client`."""
    return sorted(file.stem.removeprefix(f"{kind}-") for file in folder.glob(f"{kind}-*.pem"))


def write_pairs(folder: Path, pairs: Mapping[str, KeyPair], *, replace: bool = False) -> None:
    """Write NAME.pem and NAME.key of each pair. A replaced file keeps its owner and mode. Raises OSError.

    All files are complete before one appears: a full disk must not leave a key without its certificate.
    """
    with tempfile.TemporaryDirectory(dir=folder, prefix=".") as private:
        written: list[Path] = []
        for name, pair in pairs.items():
            certificate, key = _files(Path(private), name)
            create_file(key, pair.key_pem, 0o600)
            create_file(certificate, pair.certificate_pem, 0o644)
            written += [key, certificate]
        for file in written:
            if (folder / file.name).exists():
                copy_permissions(folder / file.name, file)
        publish = os.replace if replace else os.link
        for file in written:
            publish(file, folder / file.name)


def _files(folder: Path, name: str) -> tuple[Path, Path]:
    return folder / f"{name}.pem", folder / f"{name}.key"
