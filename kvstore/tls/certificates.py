"""The certificates of one node or client: the authorities that it trusts, its own certificate, and their contexts."""

import logging
import os
import ssl
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from kvstore.core.errors import ConfigError
from kvstore.system.files import secret_file
from kvstore.tls.pem import blocks_of, read_file

NODE_UNIT: Final = "kvstore-node"
"""The organizational unit (OU) in the subject of a node's certificate. All other certificates belong to clients."""
HTTP2: Final = "h2"
"""The application protocol (ALPN) of gRPC."""

FilePath = str | os.PathLike[str]
Description = Mapping[str, Any]
"""A verified certificate, as `ssl.SSLObject.getpeercert` returns it."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of PEM files. Without `ca` the authorities of the system are trusted. `cert` may also contain the key."""

    ca: str = ""
    cert: str = ""
    key: str = ""

    def overridden(self, ca: FilePath | None, cert: FilePath | None, key: FilePath | None) -> "TlsFiles":
        """Return these files with the given ones in their place. Another certificate does not keep the key."""
        ca, cert, key = (os.path.abspath(os.path.expanduser(path)) if path else "" for path in (ca, cert, key))
        return TlsFiles(ca or self.ca, cert or self.cert, key or ("" if cert else self.key))

    def read(self) -> tuple[bytes, ...]:
        """Return the content of the three files. Raises ConfigError."""
        if self.key and not self.cert:
            raise ConfigError("a TLS key was given without its certificate")
        return tuple(read_file(path) if path else b"" for path in (self.ca, self.cert, self.key or self.cert))

    def load(self) -> "Certificates":
        """Read and check the files. Raises ConfigError."""
        return Certificates(self, self.read())


class Certificates:
    """The content of the files at one time. Raises ConfigError if it cannot be used."""

    def __init__(self, files: TlsFiles, content: tuple[bytes, ...]) -> None:
        self.files = files
        self.content = content
        ca, cert, key = content
        self.authorities = "".join(blocks_of(ca, "CERTIFICATE", files.ca)) if files.ca else ""
        self.chain = self.key = ""
        self._contexts: dict[tuple[int, ssl.VerifyMode, str], ssl.SSLContext] = {}
        if files.cert:
            self.key = blocks_of(key, "PRIVATE KEY", files.key or files.cert)[0]
            self.chain = self._order_chain(blocks_of(cert, "CERTIFICATE", files.cert))
        try:
            self.client_context()
        except ssl.SSLError:
            raise ConfigError(f"{files.ca}: a certificate in the file is damaged") from None

    def _order_chain(self, blocks: list[str]) -> str:
        """Return the certificates, beginning with that of the key."""
        key_file = self.files.key or self.files.cert
        reason = ""
        for first in blocks:
            chain = "".join(dict.fromkeys([first, *blocks]))
            try:
                _load_chain(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), chain, self.key)
                return chain
            except ssl.SSLError as error:
                reason = error.reason or "damaged"
        if reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise ConfigError(f"{key_file}: the key does not belong to the certificate in {self.files.cert}")
        raise ConfigError(f"{self.files.cert}, {key_file}: cannot be used: {reason.lower().replace('_', ' ')}")

    def client_context(self, protocol: str = "") -> ssl.SSLContext:
        """Return the context for connections to nodes. It verifies their certificates and host names."""
        return self._context(ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_REQUIRED, protocol)

    def server_context(self, protocol: str = "", *, needs_certificate: bool = False) -> ssl.SSLContext:
        """Return the context of a listener. It verifies the certificate of a client that has one."""
        mode = ssl.CERT_REQUIRED if needs_certificate else ssl.CERT_OPTIONAL
        return self._context(ssl.PROTOCOL_TLS_SERVER, mode, protocol)

    def _context(self, side: int, mode: ssl.VerifyMode, protocol: str) -> ssl.SSLContext:
        if (side, mode, protocol) not in self._contexts:
            self._contexts[side, mode, protocol] = self._new_context(side, mode, protocol)
        return self._contexts[side, mode, protocol]

    def _new_context(self, side: int, mode: ssl.VerifyMode, protocol: str) -> ssl.SSLContext:
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = mode
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        if side == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # a resumed session would skip the check of the certificate
        if protocol:
            context.set_alpn_protocols([protocol])
        if self.authorities:
            context.load_verify_locations(cadata=self.authorities)
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate is trusted without its root
        else:
            context.load_default_certs()
        if self.chain:
            _load_chain(context, self.chain, self.key)
        return context

    def verify_own(self, host: str | None = None) -> Description:
        """Run a mutual handshake in memory, as two nodes with these files would. Return the certificate.

        Raises ssl.SSLError, also if the certificate is not valid for `host`.
        """
        to_server = ssl.MemoryBIO()
        to_client = ssl.MemoryBIO()
        context = self._new_context(ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_REQUIRED, "")
        context.check_hostname = host is not None
        client = context.wrap_bio(to_client, to_server, server_hostname=host)
        server = self.server_context(needs_certificate=True).wrap_bio(to_server, to_client, server_side=True)
        for side in (client, server) * 4:  # enough turns for a whole handshake
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        return server.getpeercert() or {}


class ClientCertificates:
    """The files of a client, read again for each connection. Raises ConfigError if they cannot be used at first."""

    def __init__(self, files: TlsFiles) -> None:
        self._present = files.load()

    def reload(self) -> Certificates:
        """Return the content of the files; the former one while they cannot be used."""
        files = self._present.files
        try:
            if (content := files.read()) != self._present.content:
                self._present = Certificates(files, content)
        except ConfigError as error:
            logging.getLogger("kvstore.client").warning("the former certificates stay in use: %s", error)
        return self._present


def subject_values(certificate: Description | None, attribute: str) -> list[str]:
    """Return the values of an attribute of the subject, such as `commonName`."""
    return [value for part in (certificate or {}).get("subject", ()) for name, value in part if name == attribute]


def is_node_certificate(certificate: Description | None) -> bool:
    return NODE_UNIT in subject_values(certificate, "organizationalUnitName")


def _load_chain(context: ssl.SSLContext, chain: str, key: str) -> None:
    """The module `ssl` reads keys only from files."""
    with secret_file(chain.encode()) as chain_path, secret_file(key.encode()) as key_path:
        context.load_cert_chain(chain_path, key_path)
