"""Certificates in files, for tests."""

from urllib.parse import urlencode

from kvstore.node.config import TlsConfig
from kvstore.tls.authority import make_authority, make_client_certificate, make_node_certificate


class Authority:
    """A CA in a folder. The certificates that it makes are in one file with their keys."""

    def __init__(self, folder, days=100):
        folder.mkdir(parents=True, exist_ok=True)
        self.folder, self.pair = folder, make_authority(days)
        self.ca = str(folder / "ca.pem")
        (folder / "ca.pem").write_bytes(self.pair.certificate_pem)

    def _write(self, name, pair):
        file = self.folder / f"{name}.pem"
        file.write_bytes(pair.certificate_pem + pair.key_pem)
        return str(file)

    def node(self, name="node", hosts=("127.0.0.1",), days=90):
        return self._write(name, make_node_certificate(self.pair, name, hosts, days))

    def client(self, user="ada", days=90):
        return self._write(user, make_client_certificate(self.pair, user, days))

    def config(self, **settings):
        return TlsConfig(ca=self.ca, cert=self.node(), **settings)

    def url(self, address, **files):
        return f"kvs://{address}/?{urlencode({'ca': self.ca, **files})}"
