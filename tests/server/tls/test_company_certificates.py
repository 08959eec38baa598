"""Certificates that another tool made, with an intermediate CA."""

import asyncio
import shutil
import ssl
import time

import pytest

from kvstore import AsyncClient
from kvstore.core.errors import ConfigError, TlsError
from kvstore.server.preflight import check_startup
from kvstore.server.tls import node_tls
from kvstore.server.tls.node_certificates import NodeCertificates
from kvstore.tls.certificates import TlsFiles
from kvstore.tls.https import http_connection
from tests.support.certificate_files import AUTHORITY, CompanyPki
from tests.support.server.real_nodes import InProcessCluster, running_cluster, until


def config_with(tls, folder):
    return InProcessCluster(folder, 1, tls=tls).config("n1")


async def write(cluster, tls):
    async with AsyncClient(f"kvs://{cluster.members[0].client}", tls_ca=tls.ca, timeout=30) as db:
        await db.put("k", b"v")


def health(cluster, files):
    connection = http_connection(cluster.members[0].http, files, 30)
    try:
        connection.request("GET", "/healthz")
        return connection.getresponse().read()
    finally:
        connection.close()


async def test_a_node_trusts_an_intermediate_and_not_its_sibling(tmp_path):
    pki = CompanyPki(tmp_path)
    tls = pki.config()
    assert check_startup(config_with(tls, tmp_path)) == []
    pki.issue("sibling", "company", AUTHORITY)

    def client_of(issuer):
        pki.issue("root", issuer, "extendedKeyUsage=clientAuth")
        return TlsFiles(tls.ca, pki.bundle("root.pem", "root.key", f"{issuer}.pem", "company.pem"))

    async with running_cluster(tmp_path, 2, tls=tls) as cluster:
        await write(cluster, tls)
        assert await asyncio.to_thread(health, cluster, client_of("cluster")) == b"ok\n"
        with pytest.raises((ssl.SSLError, ConnectionError)):
            await asyncio.to_thread(health, cluster, client_of("sibling"))


def test_a_trusted_root_above_the_intermediate_is_reported(tmp_path):
    tls = CompanyPki(tmp_path).config(trusted=("company.pem", "cluster.pem"))
    (warning,) = check_startup(config_with(tls, tmp_path))
    assert "can issue logins" in warning


@pytest.mark.parametrize(
    ("lifetimes", "trusted", "sent", "days"),
    [
        ({"root_days": 5}, ["company.pem", "cluster.pem"], [], 5),
        ({"cluster_days": 5}, ["company.pem"], ["cluster.pem"], 5),
        ({"root_days": 5}, ["cluster.pem"], ["cluster.pem", "company.pem"], 365),
    ],
)
def test_the_earliest_expiry_of_the_chain_counts(tmp_path, lifetimes, trusted, sent, days):
    tls = CompanyPki(tmp_path, **lifetimes).config(trusted, sent)
    end = NodeCertificates.load(config_with(tls, tmp_path)).expiry["ca"]
    assert round((end - time.time()) / 86_400) == days


@pytest.mark.parametrize("key", ["ed25519", "EC -pkeyopt ec_paramgen_curve:P-521", "RSA-PSS"])
def test_keys_that_grpc_lacks_are_refused(tmp_path, key):
    with pytest.raises(ConfigError, match=r"P-256 or P-384$"):
        check_startup(config_with(CompanyPki(tmp_path).config(key=key), tmp_path))


def test_constraints_that_grpc_lacks_are_refused(tmp_path):
    pki = CompanyPki(tmp_path, constraints="nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0")
    with pytest.raises(ConfigError, match="name constraint"):
        check_startup(config_with(pki.config(), tmp_path))


async def test_a_reload_can_let_clients_in_and_never_locks_them_out(tmp_path, monkeypatch):
    monkeypatch.setenv("KVSTORE_GRPC", "grpcio")  # the channel in Python accepts an Ed25519 key
    monkeypatch.setattr(node_tls, "RELOAD_INTERVAL_S", 0.01)
    pki = CompanyPki(tmp_path)
    tls = pki.config(key="ed25519")
    refused = shutil.copy(tls.cert, tmp_path / "refused")
    async with running_cluster(tmp_path, 1, tls=tls) as cluster:

        def warnings():
            return "".join(cluster.one.tls.warnings())

        assert "gRPC clients cannot connect" in warnings()
        with pytest.raises(TlsError, match="P-256"):
            await write(cluster, tls)
        pki.config()
        await until(lambda: not warnings(), "the usable certificate was not loaded")
        shutil.copy(refused, tls.cert)
        await until(lambda: "stay in use" in warnings() and "P-256" in warnings(), "the reload was not refused")
        await write(cluster, tls)
