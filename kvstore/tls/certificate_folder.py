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
from kvstore.system.files import fsync
from kvstore.tls.authority import KeyPair, make_authority, make_client_certificate, make_node_certificate

AUTHORITY: Final = "ca"
LOOPBACK_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
"""Part of the certificate of every node, for tools on its own machine."""
_NAME: Final = re.compile(r"\w[\w.@+-]*")


def make_certificates(
    folder: Path, nodes: Mapping[str, Sequence[str]], users: Sequence[str], days: int, *, renew: bool = False
) -> dict[str, KeyPair]:
    """Make certificates for these nodes, with their hosts, and users; also the authority, unless the folder has one.

    Return what was made, by the name of its files. Raises ConfigError before anything is written, or OSError.
    """
    for name in (*nodes, *users):
        if not _NAME.fullmatch(name):
            raise ConfigError(f"{name!r}: a name has letters, digits and the signs _ . @ + -")
    has_authority = any(map(os.path.lexists, _files(folder, AUTHORITY)))
    authority = KeyPair.read(*map(str, _files(folder, AUTHORITY))) if has_authority else make_authority()
    made = {} if has_authority else {AUTHORITY: authority}
    for node, hosts in nodes.items():
        made[f"node-{node}"] = make_node_certificate(authority, node, [*hosts, *LOOPBACK_HOSTS], days)
    for user in users:
        made[f"client-{user}"] = make_client_certificate(authority, user, days)
    existing = [file for name in made for file in _files(folder, name) if os.path.lexists(file)]
    if existing and not renew:
        raise ConfigError(f"{existing[0]} exists, and nothing was written: --renew replaces it")
    folder.mkdir(parents=True, exist_ok=True)
    # All files are complete before one appears: a full disk must not leave a key without its certificate.
    with tempfile.TemporaryDirectory(dir=folder, prefix=".") as private:
        for name, pair in made.items():
            certificate, key = _files(Path(private), name)
            _write(key, pair.key_pem, 0o600)
            _write(certificate, pair.certificate_pem, 0o644)
        for name in made:
            publish = os.replace if renew and name != AUTHORITY else os.link
            for file in reversed(_files(folder, name)):
                publish(Path(private) / file.name, file)
    return made


def _files(folder: Path, name: str) -> tuple[Path, Path]:
    return folder / f"{name}.pem", folder / f"{name}.key"


def _write(file: Path, content: bytes, mode: int) -> None:
    with file.open("wb") as opened:
        file.chmod(mode)
        opened.write(content)
        opened.flush()
        fsync(opened.fileno())
