"""The certificates of a node, checked as its peers and clients will check them."""

import ssl
from functools import cached_property
from typing import Self

from kvstore.core.errors import ConfigError
from kvstore.node.config import NodeConfig
from kvstore.node.config.schema import split_address
from kvstore.tls.certificates import NODE_UNIT, Certificates, Description, TlsFiles, is_node_certificate
from kvstore.tls.failures import explain
lazy from kvstore.transport.grpc_check import grpc_refusal  # an embedded database does without gRPC


class NodeCertificates(Certificates):
    """Certificates that other nodes with the same CA file accept. Raises ConfigError for any others."""

    def __init__(self, config: NodeConfig, files: TlsFiles, content: tuple[bytes, ...]) -> None:
        super().__init__(files, content)
        member = config.cluster.member(config.node.id)
        assert member is not None, "a node with TLS has listeners"
        self._host, _ = split_address(member.peer)
        try:
            own = self.verify_own()
            if not is_node_certificate(own):
                raise ConfigError(f"{files.cert}: expected the certificate of a node, whose subject has OU={NODE_UNIT}")
            self.verify_own(self._host)
        except ssl.SSLError as error:
            raise ConfigError(f"{files.cert}: {explain(error, 'the certificate', 'the certificate')}") from None
        trusted = _authorities_in(self.authorities)
        self.issuers = _issuers_of(own, trusted, _authorities_in(self.chain))
        """The CAs above the certificate, beginning with the one that signed it."""
        self.expiry = {"node": _end_of(own), "ca": min(map(_end_of, self.issuers or trusted or [own]))}
        """When the certificate and the first of these CAs expire, in seconds since 1970."""

    @classmethod
    def load(cls, config: NodeConfig) -> Self:
        files = TlsFiles(config.tls.ca, config.tls.cert, config.tls.key)
        return cls(config, files, files.read())

    @cached_property
    def grpc_problem(self) -> str:
        """Why gRPC clients refuse these certificates; empty if they accept them. Raises OSError."""
        reason = grpc_refusal(self, self._host)
        return reason and f"{self.files.cert}: gRPC clients cannot connect with this certificate: {reason}"


def _authorities_in(pem: str) -> list[Description]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=pem)
    return [*context.get_ca_certs()]


def _end_of(certificate: Description) -> int:
    return ssl.cert_time_to_seconds(certificate["notAfter"])


def _issuers_of(certificate: Description, trusted: list[Description], sent: list[Description]) -> list[Description]:
    """Build the chain as OpenSSL does: a CA of the CA file is preferred, and above it only that file counts."""
    issuers: list[Description] = []
    while certificate["issuer"] != certificate["subject"]:
        known = trusted if certificate in trusted else trusted + sent
        candidates = [each for each in known if each["subject"] == certificate["issuer"] and each not in issuers]
        if not candidates:
            break
        certificate = max(candidates, key=lambda each: (each in trusted, _end_of(each)))
        issuers.append(certificate)
    return issuers
