"""Certificates in files, for tests."""

import shutil
import subprocess
from urllib.parse import urlencode

import pytest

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


AUTHORITY = "basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign\n"
NODE = "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n"


class CompanyPki:
    """Certificates that openssl makes: the root `company`, and below it the intermediate `cluster`."""

    def __init__(self, folder, *, root_days=365, cluster_days=365, constraints=""):
        if shutil.which("openssl") is None:
            pytest.skip("needs openssl")
        self.folder = folder
        self.issue("company", None, AUTHORITY, days=root_days)
        self.issue("cluster", "company", AUTHORITY + constraints, days=cluster_days)

    def issue(self, name, issuer, extensions, *, key="EC -pkeyopt ec_paramgen_curve:P-256", days=365):
        (self.folder / "extensions").write_text(extensions)
        signer = f"-CA {issuer}.pem -CAkey {issuer}.key" if issuer else f"-key {name}.key"
        unit = "/OU=kvstore-node" if name == "node" else ""
        for words in (
            f"genpkey -algorithm {key} -out {name}.key",
            f"req -new -key {name}.key -subj {unit}/CN={name} -out request",
            f"x509 -req -in request -days {days} -extfile extensions {signer} -out {name}.pem",
        ):
            subprocess.run(["openssl", *words.split()], cwd=self.folder, check=True, capture_output=True)

    def bundle(self, *files):
        bundle = self.folder / f"{'+'.join(files)}.bundle"
        bundle.write_bytes(b"".join((self.folder / file).read_bytes() for file in files))
        return str(bundle)

    def config(self, trusted=("cluster.pem",), sent=(), **options):
        """Issue the certificate of a node."""
        self.issue("node", "cluster", NODE, **options)
        return TlsConfig(ca=self.bundle(*trusted), cert=self.bundle("node.pem", "node.key", *sent))
