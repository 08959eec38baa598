"""The certificates of a node, checked as its peers will check them."""

import ssl
from typing import Self

from kvstore.core.errors import ConfigError
from kvstore.node.config import NodeConfig
from kvstore.node.config.schema import split_address
from kvstore.tls.certificates import NODE_UNIT, Certificates, Description, TlsFiles, is_node_certificate
from kvstore.tls.failures import explain


class NodeCertificates(Certificates):
    """Certificates that other nodes with the same CA file accept. Raises ConfigError for any others."""

    def __init__(self, config: NodeConfig, files: TlsFiles, content: tuple[bytes, ...]) -> None:
        super().__init__(files, content)
        member = config.cluster.member(config.node.id)
        assert member is not None, "a node with TLS has listeners"
        try:
            own = self.verify_own()
            if not is_node_certificate(own):
                raise ConfigError(f"{files.cert}: expected the certificate of a node, whose subject has OU={NODE_UNIT}")
            self.verify_own(split_address(member.peer)[0])
        except ssl.SSLError as error:
            raise ConfigError(f"{files.cert}: {explain(error, 'the certificate', 'the certificate')}") from None
        authorities: list[Description] = [*self.client_context().get_ca_certs()]
        issuers = [each for each in authorities if each["subject"] == own["issuer"]]
        ends = [ssl.cert_time_to_seconds(str(each["notAfter"])) for each in issuers or authorities or [own]]
        self.expiry = {"node": ssl.cert_time_to_seconds(own["notAfter"]), "ca": max(ends) if issuers else min(ends)}
        """When the certificate and its CA expire, in seconds since 1970."""

    @classmethod
    def load(cls, config: NodeConfig) -> Self:
        files = TlsFiles(config.tls.ca, config.tls.cert, config.tls.key)
        return cls(config, files, files.read())
