"""Mutual TLS between nodes, and the transition to it."""

import asyncio
import ssl
from contextlib import suppress
from dataclasses import replace

import pytest

from kvstore.core.errors import ConfigError
from kvstore.node.config import AuthConfig, TlsConfig
from kvstore.node.config.schema import split_address
from kvstore.server.opening import open_runtime
from kvstore.server.peers.joining import join_cluster
from kvstore.server.tls import listener
from kvstore.tls import authority as making
from kvstore.tls.certificates import TlsFiles
from kvstore.wire.frames import encode_greeting
from tests.support.certificate_files import Authority
from tests.support.server.joining import joined, new_node
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, running_cluster, until


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "certificates")


@pytest.fixture
async def cluster(tmp_path, authority):
    """Two members, of which n1 runs."""
    cluster = InProcessCluster(tmp_path, 2, tls=authority.config())
    await cluster.start("n1")
    yield cluster
    await cluster.close()


async def is_admitted(cluster, context):
    """Send the greeting of n2 to n1. Return whether it was read."""
    links, greetings = cluster.one.peer_connections, []
    links.check_greeting = lambda frame: greetings.append(frame) or ("n2", 1)
    reader, writer = await asyncio.open_connection(*split_address(cluster.members[0].peer), ssl=context)
    writer.write(encode_greeting("stage", "n2", 1, ["n1", "n2"], 1))
    closed = asyncio.ensure_future(reader.read())
    await until(lambda: greetings or closed.done(), "neither admitted nor refused")
    writer.transport.abort()
    with suppress(OSError):
        await closed
    return bool(greetings)


@pytest.mark.detects("peers-have-node-certificates", "plain-connections-are-refused")
async def test_only_the_certificate_of_a_node_opens_the_peer_port(cluster, authority, tmp_path, caplog):
    def context(cert):
        return TlsFiles(authority.ca, cert).load().client_context()

    assert await is_admitted(cluster, context(authority.node("n2")))
    for refused, cause in (
        (None, "it does not use TLS"),
        (context(""), "its certificate is missing"),
        (context(authority.client("n2")), "its certificate is not that of a node"),
        (context(Authority(tmp_path / "other").node("n2")), "its certificate was signed by an unknown CA"),
        (context(authority.node("n2", days=-1)), "its certificate has expired"),
    ):
        assert not await is_admitted(cluster, refused)
        await until(lambda: cause in caplog.text, cause)  # noqa: B023


@pytest.mark.parametrize("fault", ["another host", "no node", "plain"])
@pytest.mark.detects("host-names-are-verified")
async def test_a_node_sends_nothing_to_an_impostor(cluster, authority, fault, monkeypatch, caplog):
    if fault == "no node":
        monkeypatch.setattr(making, "NODE_UNIT", "web servers")
    cert = authority.node("n2", ["db2.example" if fault == "another host" else "127.0.0.1"])
    context = None if fault == "plain" else TlsFiles(authority.ca, cert).load().server_context()
    received = bytearray()

    class Impostor(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport

        def data_received(self, data):
            received.extend(data)
            self.transport.abort()

    cause = {"another host": "not valid for '127.0.0.1'", "no node": "not that of a node", "plain": "have [tls]?"}
    loop = asyncio.get_running_loop()
    async with await loop.create_server(Impostor, *split_address(cluster.members[1].peer), ssl=context):
        await until(lambda: cause[fault] in caplog.text, "nothing was logged")
        await cluster.stop("n1")
    assert b"stage" not in received


async def test_silent_connections_do_not_keep_a_peer_out(cluster, authority, monkeypatch):
    monkeypatch.setattr(listener, "HANDSHAKES_MAX", 3)
    silent = [await asyncio.open_connection(*split_address(cluster.members[0].peer)) for _ in range(5)]
    assert await is_admitted(cluster, TlsFiles(authority.ca, authority.node()).load().client_context())
    assert await asyncio.wait_for(silent[0][0].read(), listener.HANDSHAKE_S_MAX / 2) == b""
    for _, writer in silent:
        writer.transport.abort()


async def test_a_transitional_node_works_with_both_kinds_of_peers(tmp_path, authority):
    cluster = InProcessCluster(tmp_path, 2)
    try:
        first = await cluster.start("n1", replace(cluster.config("n1"), tls=authority.config(transitional=True)))
        for tls in (TlsConfig(), authority.config()):
            second = await cluster.start("n2", replace(cluster.config("n2"), tls=tls))
            links = [first.peer_connections.link_to("n2").main, second.peer_connections.link_to("n1").main]
            await until(lambda: second.node.is_ready and all(each.connected for each in links), "apart")  # noqa: B023
            sessions = [each._transport.get_extra_info("ssl_object") for each in links]
            assert [isinstance(each, ssl.SSLObject) for each in sessions] == [tls.is_enabled] * 2
            await cluster.stop("n2")
        assert "tls.transitional is set" in first.node.status.warnings[0]
    finally:
        await cluster.close()


async def test_its_certificate_lets_a_node_join_a_locked_cluster(tmp_path, authority):
    (password := tmp_path / "password").write_text("a long password")
    auth = AuthConfig(root_password_file=str(password))
    async with running_cluster(tmp_path, 1, tls=authority.config(), auth=auth) as cluster:
        await until(cluster.one.is_ready, "not locked")
        for name, tls, cause in (
            ("n2", TlsConfig(), "accepts only TLS"),
            ("n3", Authority(tmp_path / "other").config(), "signed by an unknown CA"),
        ):
            runtime = await cluster.start(name, replace(new_node(cluster, name), tls=tls))
            await asyncio.wait_for(join_cluster(runtime), TIMEOUT_S)
            assert cause in runtime.ended.result()
        await joined(cluster, replace(new_node(cluster, "n4"), tls=authority.config()))
        assert set(cluster.one.node.ring.nodes) == {"n1", "n4"}


async def test_a_node_does_not_start_with_a_certificate_that_peers_would_refuse(tmp_path, authority):
    for cert, cause in (
        (authority.node("old", days=-1), "has expired"),
        (authority.node("elsewhere", ["db9.example"]), "is not valid for '127.0.0.1'"),
        (authority.client(), "wrong extended key usage"),
        (Authority(tmp_path / "other").node(), "unknown CA"),
    ):
        with pytest.raises(ConfigError, match=cause):
            open_runtime(InProcessCluster(tmp_path, 1, tls=TlsConfig(ca=authority.ca, cert=cert)).config("n1"))
