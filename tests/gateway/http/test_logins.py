"""The HTTP port of a cluster with TLS and users."""

import asyncio
import os
import ssl
from base64 import b64encode
from collections import defaultdict
from types import SimpleNamespace

import aiohttp
import pytest
import pytest_asyncio

from kvstore.access.actions import AddToken, AlterRole, DeleteToken
from kvstore.access.state import Token
from kvstore.access.tokens import RANDOM_BYTES, format_token, token_id
from kvstore.gateway.http import watch
from kvstore.gateway.http.api import API_ROUTES
from kvstore.gateway.http.routing import Call
from kvstore.server.access import authentication, limits
from kvstore.server.access.passwords import hash_token
from tests.support.certificate_files import Authority
from tests.support.gateway.api_client import Api
from tests.support.server.locked_cluster import MODES, PASSWORD, SECRET, add_user, change, locked_cluster, may
from tests.support.server.real_nodes import until

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory, authority):
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=authority.ca), force_close=True)
    async with (
        locked_cluster(tmp_path_factory.mktemp("locked"), 1, tls=authority.config()) as cluster,
        aiohttp.ClientSession(connector=connector) as session,
    ):
        yield Api(session, cluster.config("n1").listen.http, cluster, cluster.root, scheme="https")


def basic(name, password=PASSWORD):
    return {"Authorization": "Basic " + b64encode(f"{name}:{password}".encode()).decode()}


async def bearer(api, name):
    token = format_token(os.urandom(RANDOM_BYTES))
    await change(api.cluster, AddToken(token_id(token), Token(user=name, digest=hash_token(token), created_ms=0)))
    return {"Authorization": f"Bearer {token}"}


async def test_a_stranger_gets_only_health_and_the_document(api):
    for route in API_ROUTES:
        path = route.path.format_map(defaultdict(lambda: "1-1", keyspace="leader", key="theirs:key"))
        assert (await api.send(route.method, path)).problem == (401, "Unauthenticated"), path
    for path in ("/metrics", "/api/v1/status"):
        assert (await api.get(path)).headers["WWW-Authenticate"].startswith("Basic ")
        assert (await api.get(path, headers={"X-Requested-With": "x"})).headers["WWW-Authenticate"].startswith("Bearer")
        assert (await api.get(path, headers=basic("root"))).status == 200
    for path in ("/", "/healthz", "/readyz", "/v1/openapi.json"):
        assert (await api.get(path)).status == 200


async def test_passwords_tokens_and_certificates(api, authority, monkeypatch):
    monkeypatch.setattr(authentication, "FAILURE_DELAY_S", 0)
    name = (await add_user(api.cluster, *may("r"))).name
    certificate = ssl.create_default_context(cafile=authority.ca)
    certificate.load_cert_chain(authority.client(name))
    for login in ({"headers": basic(name)}, {"headers": await bearer(api, name)}, {"ssl": certificate}):
        assert (await api.get("leader/keys/theirs:key", **login)).body == b"secret"
        assert (await api.put("leader/keys/theirs:key", b"v", **login)).problem == (403, "PermissionDenied")
    for wrong in (basic(name, "mistyped")["Authorization"], "Bearer mistyped", "Basic mistyped", "Digest mistyped"):
        answer = await api.get("leader/keys/theirs:key", headers={"Authorization": wrong}, ssl=certificate)
        assert answer.problem == (401, "Unauthenticated") and b"mistyped" not in answer.body
    foreign = await api.get("leader/keys/theirs:key", headers={"Origin": "https://a.example.org"}, ssl=certificate)
    assert foreign.status == 403  # a browser sends its certificate by itself


@pytest.mark.parametrize("mode", MODES)
async def test_no_route_leads_beyond_the_prefix_of_a_user(api, mode):
    login = basic((await add_user(api.cluster, *may("rw", mode, b"mine:"))).name)
    assert (await api.put(f"{mode}/keys/mine:1", b"v", headers=login)).status == 200
    assert len((await api.get(f"{mode}/keys?prefix=mine:", headers=login)).json["records"]) == 1
    theirs = {"key": "theirs:key"}
    requests = [
        *((method, f"{mode}/keys/theirs:key", None) for method in ("GET", "PUT", "DELETE")),
        *(("GET", f"{mode}/{path}", None) for path in ("keys", "keys?start=mine:", "watch", "watch?key=theirs:key")),
        ("POST", f"{mode}/read", {"keys": ["mine:1", "theirs:key"]}),
        ("POST", f"{mode}/batch", {"atomic": True, "writes": [{"op": "put", "value": "v", **theirs}]}),
        ("DELETE", mode, None),
        ("PUT", "another", None),
    ]
    if mode == "leader":
        requests += [
            ("GET", "leader/history/theirs:key", None),
            ("GET", "leader/keys/theirs:key?as_of=1ms", None),
            ("POST", "leader/transaction", {"if": [{"value": "secret", **theirs}]}),
            ("POST", "leader/transaction", {"else": [{"op": "get", **theirs}], "if": [{"key": "mine:1", "value": ""}]}),
            ("POST", "leader/transaction", {"then": [{"op": "delete", "keyspace": SECRET, **theirs}]}),
        ]
    for method, path, body in requests:
        answer = await api.send(method, path, json=body, headers=login)
        assert answer.problem == (403, "PermissionDenied") and b"secret" not in answer.body, (method, path, body)
    assert await api.db.keyspace(mode).get("theirs:key") == b"secret"
    for path in ("/v1/keyspaces", "/metrics", "/api/v1/status"):
        assert SECRET.encode() not in (await api.get(path, headers=login)).body


async def test_documents_have_the_rights_of_their_caller(api):
    owner = basic((await add_user(api.cluster, *may("rw", "leader", b"team/"))).name)
    reader = basic((await add_user(api.cluster, *may("r", "leader", b"team/"))).name)
    other = basic((await add_user(api.cluster, *may("rw", "leader", b"mine:"))).name)
    writer = basic((await add_user(api.cluster, *may("w", "leader", b"team/"))).name)
    writes = [("PUT", "keys/1", {"name": "secret"}), ("POST", "indexes", {"fields": "name"})]
    reads = [("GET", "keys/1", None), ("POST", "page", {}), ("POST", "count", {}), ("GET", "indexes", None)]
    deletes = [("DELETE", "keys/1", None), ("DELETE", "indexes/name", None)]

    async def statuses(login, requests):
        path = "leader/documents/team"
        return {
            (await api.send(verb, f"{path}/{end}", json=body, headers=login)).status for verb, end, body in requests
        }

    assert await statuses(owner, writes) == {204}
    assert await statuses(reader, reads) == {200}
    assert await statuses(reader, [writes[0], ("POST", "indexes", {"fields": "age"}), *deletes]) == {403}
    for login in (other, writer):
        assert await statuses(login, writes + reads + deletes) == {403}
    assert await statuses(owner, deletes) == {200}


async def test_a_failed_condition_shows_no_value_to_a_user_who_only_writes(api):
    login = basic((await add_user(api.cluster, *may("w"))).name)
    for condition in ({"If-None-Match": "*"}, {"If-Match": '"other"'}):
        answer = await api.put("leader/keys/theirs:key", b"v", headers=login | condition)
        assert answer.status in (403, 412) and b"secret" not in answer.body


@pytest.mark.parametrize("code", ["PermissionDenied", "Unauthenticated"])
async def test_a_watch_ends_with_its_right_or_its_login(api, monkeypatch, code):
    monkeypatch.setattr(watch, "CHECK_S", 0.05)
    name = (await add_user(api.cluster, *may("r"))).name
    login = await bearer(api, name)
    async with api.watch("leader/watch?prefix=w:", headers=login) as next_event:
        await api.db.keyspace("leader").put("w:1", b"before")
        assert [(await next_event())["event"] for _ in range(2)] == ["progress", "put"]
        ended = DeleteToken(token_id(login["Authorization"].split()[1]))
        await change(api.cluster, ended if code == "Unauthenticated" else AlterRole(name, revoke=may("r")))
        await api.db.keyspace("leader").put("w:1", b"after")
        assert (await next_event())["data"]["code"] == code
        assert await next_event() is None


async def test_a_slow_watch_drops_the_events_that_wait_when_its_right_is_taken_away(api):
    await api.db.keyspace("leader").put_many({f"slow:{i}": bytes(watch.CHUNK_BYTES) for i in range(2)})
    user = await add_user(api.cluster, *may("r"))
    call = Call(SimpleNamespace(headers={}), api.cluster.one, await user.caller(), None, await user.client())
    chunks = (await watch.watch_keys(call, "leader", watch.WatchQuery(prefix="slow:", snapshot=True))).body
    assert b"progress" in await anext(chunks) and b"slow:0" in await anext(chunks)
    await change(api.cluster, AlterRole(user.name, revoke=may("r")))
    assert [chunk.partition(b"\n")[0] async for chunk in chunks] == [b"event: problem"]


async def test_connections_are_limited_for_users_and_nodes_but_health_checks_pass(api, monkeypatch):
    connections, login = (
        api.cluster.one.gate.connections,
        basic((await add_user(api.cluster, *may("r"), connections=1)).name),
    )
    async with api.watch("leader/watch", headers=login):
        refused = await api.get("leader/keys/theirs:key", headers=login)
        assert (refused.problem, refused.headers["Retry-After"]) == ((429, "Overloaded"), "1")
    await until(lambda: not connections.by_protocol["http"], "a connection is still counted")
    assert (await api.get("leader/keys/theirs:key", headers=login)).status == 200
    monkeypatch.setattr(connections, "_connections_max", 0)
    assert "limits.connections_max" in (await api.get("leader", headers=login)).json["detail"]
    assert (await api.get("/healthz")).status == 200


async def test_idle_connections_without_a_login_give_way_to_users(api, monkeypatch, authority):
    connections, tls = api.cluster.one.gate.connections, ssl.create_default_context(cafile=authority.ca)
    await until(lambda: not connections.by_protocol["http"], "a connection is still counted")
    monkeypatch.setattr(connections, "_connections_max", connections.by_protocol.total() + 1)
    monkeypatch.setattr(limits, "LOGIN_GRACE_S", 0)
    reader, writer = await asyncio.open_connection(*api.address.split(":"), ssl=tls)
    await until(lambda: connections.without_login, "the connection is not counted")
    async with api.watch("leader/watch", headers=basic("root")):
        await until(reader.at_eof, "the idle connection stays open")
        assert (await api.get("leader", headers=basic("root"))).problem == (429, "Overloaded")  # a user keeps its place
    writer.close()


async def test_administration_is_audited_with_user_and_address(api, caplog):
    assert (await api.put("audited", json={"partitions": 1}, headers=basic("root"))).status == 201
    (line,) = (line for line in caplog.messages if "user=root" in line)
    assert "audited" in line and "127.0.0.1:" in line and PASSWORD not in caplog.text


async def test_a_user_beyond_its_rate_learns_when_to_come_back(api):
    login = basic((await add_user(api.cluster, *may("rw"), operations_per_s=1)).name)
    await api.post("leader/read", json={"keys": [f"k{i}" for i in range(60)]}, headers=login)
    answer = await api.put("leader/keys/k?timeout=200ms", b"v", headers=login)
    assert (answer.problem, answer.json["maybe_applied"]) == ((429, "Overloaded"), False)
    assert int(answer.headers["Retry-After"]) > 1
