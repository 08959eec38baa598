"""The HTTP port below its routes: bodies, limits, timeouts, errors, and the rules against foreign web pages."""

import asyncio
import json
import os

import pytest
from aiohttp import web

from kvstore.client.api.space import AsyncSpace
from kvstore.core import errors
from kvstore.gateway.http.api import API_ROUTES
from kvstore.server.http import bodies
from kvstore.server.http import connection as http_connection
from tests.support.gateway.api_client import ALLOWED_ORIGIN, api_of
from tests.support.server.real_nodes import running_cluster, until

pytestmark = pytest.mark.asyncio(loop_scope="module")
PUT = b"PUT /v1/keyspaces/default/keys/%s HTTP/1.1\r\nHost: localhost\r\n"
LAST = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"


@pytest.fixture(autouse=True)
def short_lingering(monkeypatch):
    monkeypatch.setattr(http_connection, "LINGER_S", 0.5)


async def test_pipelined_requests_with_chunks(api):
    answers = await api.raw(
        PUT % b"chunks" + b"Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1;x=y\r\nc\r\n0\r\nTrailer: t\r\n\r\n"
        + b"GET http://localhost/v1/keyspaces/default/keys/chunks HTTP/1.1\r\nHost: localhost\r\n\r\n" + LAST
    )  # fmt: skip
    assert answers.count(b"HTTP/1.1 200 OK") == 3 and b"\r\n\r\nabcHTTP" in answers


async def test_an_offer_of_http2_is_ignored(api):
    for value in (b"first", b"second"):
        await api.put("default/keys/upgrade", value, headers={"Connection": "Upgrade", "Upgrade": "h2c"})
        assert await api.db.get("upgrade") == value


async def test_a_probe_of_http_1_0_needs_no_host_and_may_come_line_by_line(api):
    async with api.socket() as (reader, writer):
        writer.write(b"GET /healthz HTTP/1.0\r\n")
        await asyncio.sleep(0.01)
        writer.write(b"\r\n")
        assert (await reader.read()).endswith(b"\r\n\r\nok\n")


async def test_a_client_that_closes_its_side_gets_its_answer(api):
    async with api.socket() as (reader, writer):
        writer.write(PUT % b"half" + b"Content-Length: 1\r\n\r\nv")
        writer.write_eof()
        assert (await reader.read()).startswith(b"HTTP/1.1 200")


async def test_the_headers_of_a_later_request_are_limited_together(api):
    async with api.socket() as (reader, writer):
        writer.write(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readuntil(b"ok\n")
        writer.write(PUT % b"long" + b"Long: %s\r\n" % (b"a" * 20_000) * 3)
        assert await reader.read() == b""


async def test_a_type_with_the_weight_zero_is_not_accepted(api):
    for weight, is_page in (("0", False), ("0.5", True)):
        assert (b"<html" in (await api.get("/", headers={"Accept": f"text/html;q={weight}"})).body) == is_page


async def test_the_files_of_the_page_load_behind_a_proxy_that_rewrites_the_host(api):
    assert (await api.get("/page/static/main.js", headers={"Origin": "http://127.0.0.1:8080"})).status == 200


async def test_the_node_asks_for_a_body_only_if_it_can_take_it(api):
    head = PUT % b"expected" + b"Expect: 100-continue\r\nContent-Length: %d\r\n\r\n"
    async with api.socket() as (reader, writer):
        writer.write(head % 2)
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"ok" + LAST)
        assert (await reader.read()).count(b"200 OK") == 2
    assert (await api.raw(head % (17 << 20))).startswith(b"HTTP/1.1 413")
    assert await api.db.get("expected") == b"ok"


@pytest.mark.parametrize(
    ("rest", "status"),
    [
        (b"Content-Length: 5\r\n\r\nabc", 400),
        (b"Content-Length: -1\r\n\r\n", 400),
        (b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", 400),
        (b"Content-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n", 400),
        (b"Transfer-Encoding: chunked\r\n\r\n1\r\naXX0\r\n\r\n", 400),
        (b"Authorization Bearer secret\r\n\r\n", 400),
        (b"Long: " + b"a" * 50_000 + b"\r\n\r\n", 431),
    ],
    ids=range(8),
)
async def test_a_damaged_request_writes_nothing(api, caplog, rest, status):
    async with api.socket() as (reader, writer):
        writer.write(PUT % b"damaged" + rest)
        writer.write_eof()
        answer = await reader.read()
    assert json.loads(answer.partition(b"\r\n\r\n")[2])["status"] == status and b"secret" not in answer
    assert not await api.db.exists("damaged")
    assert "Traceback" not in caplog.text


@pytest.mark.parametrize(
    ("sent", "advice"),
    [
        (PUT % "é".encode() + b"\r\n", b"not ASCII"),
        (PUT % b"twice" + b"Content-Type: text/plain\r\n" * 2 + b"\r\n", b"each of them once"),
        (b"\x16\x03\x01\x02\x00\x01", b"not valid HTTP/1.1"),
    ],
    ids=["unencoded key", "repeated header", "TLS handshake"],
)
async def test_common_mistakes_are_refused_at_once_with_advice(api, sent, advice):
    assert advice in await api.raw(sent)


async def test_slow_clients_are_disconnected(api, monkeypatch):
    monkeypatch.setattr(http_connection, "WAIT_S_MAX", 0.05)
    assert await api.raw(b"GET /healthz HTTP/1.1\r\n") == b""
    monkeypatch.setattr(http_connection, "WAIT_S_MAX", 60)
    monkeypatch.setattr(bodies, "WAIT_S_MAX", 0.05)
    assert (await api.raw(PUT % b"slow" + b"Content-Length: 2\r\n\r\na")).startswith(b"HTTP/1.1 408")


async def test_bodies_share_a_limited_memory(api, monkeypatch):
    limits, large = api.cluster.listeners["n1"]._http._limits, bytes(200_000)
    await api.db.put("large", large)
    monkeypatch.setattr(limits, "free_bytes", 300_000)
    async with api.socket() as (_, writer):
        writer.write(PUT % b"first" + b"Content-Length: 400000\r\n\r\n" + large)
        await until(lambda: limits.free_bytes == 100_000, "the body was not read")
        for refused in (await api.put("default/keys/second", large), await api.get("default/keys/large")):
            assert (refused.problem, refused.headers["Retry-After"]) == ((429, "Overloaded"), "1")
        assert (await api.put("default/keys/small", b"v")).status == 200
    await until(lambda: limits.free_bytes == 300_000, "the memory was not released")
    assert (await api.get("default/keys/large")).body == large


async def test_a_large_response_is_not_copied_into_the_transport(api, monkeypatch):
    sizes, write, value = [], web.StreamResponse.write, os.urandom(600_000)
    await api.db.put("chunks", value)
    monkeypatch.setattr(web.StreamResponse, "write", lambda self, data: sizes.append(len(data)) or write(self, data))
    assert (await api.get("default/keys/chunks")).body == value and max(sizes) == bodies.CHUNK_BYTES


async def test_a_body_of_unknown_length_ends_at_the_limit(api, monkeypatch):
    monkeypatch.setattr(api.cluster.listeners["n1"]._http._limits, "request_bytes_max", 5)
    answer = await api.raw(PUT % b"endless" + b"Transfer-Encoding: chunked\r\n\r\n" + b"3\r\nabc\r\n" * 2)
    assert answer.startswith(b"HTTP/1.1 413")


@pytest.mark.parametrize(
    ("error", "status", "maybe_applied", "retry_after"),
    [
        (errors.DeadlineExceeded(operation="a-1"), 504, True, "1"),
        (errors.QuorumNotMet(operation="a-1"), 504, True, "1"),
        (errors.NoLeader(operation="a-1"), 503, False, "1"),
        (errors.Overloaded(retry_after_ms=2500), 429, False, "3"),
        (errors.StorageFull(), 507, False, "1"),
        (errors.PermissionDenied(), 403, False, None),
    ],
)
async def test_problems_say_whether_a_write_may_have_happened(
    api, monkeypatch, error, status, maybe_applied, retry_after
):
    async def fail(*arguments, **named):
        raise error

    monkeypatch.setattr(AsyncSpace, "put", fail)
    monkeypatch.setattr(AsyncSpace, "read", fail)
    written, read = await api.put("default/keys/k"), await api.get("default/keys/k")
    assert written.problem == read.problem == (status, error.code)
    assert (written.json["maybe_applied"], read.json["maybe_applied"]) == (maybe_applied, False)
    assert written.json.get("operation") == ("a-1" if maybe_applied else None)
    assert written.headers.get("Retry-After") == retry_after


async def test_a_bug_is_logged_and_its_write_is_indefinite(api, monkeypatch, caplog):
    monkeypatch.setattr(AsyncSpace, "put", lambda *arguments, **named: 1 / 0)
    answer = await api.put("default/keys/k")
    assert (answer.status, answer.json["maybe_applied"]) == (500, True)
    assert "ZeroDivisionError" in caplog.text
    assert b'kvstore_http_request_seconds_count{method="PUT",status="500"} 1.0' in (await api.get("/metrics")).body


async def test_a_node_that_stops_refuses_requests_and_ends_its_watches(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api, api.socket() as (reader, writer):
        writer.write(b"GET /v1/keyspaces/default/watch HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readuntil(b"event: progress")
        await cluster.listeners["n1"].drain(0)
        assert (await api.put("default/keys/late", b"v")).problem == (503, "NotReady")
        await cluster.stop("n1")
        assert b"event: put" not in await reader.read()


# ── browsers ──


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Origin": "https://foreign.example.org"}, 403),
        ({"Origin": "http://127.0.0.1:1"}, 403),
        ({"Origin": "null"}, 403),
        ({"Origin": ALLOWED_ORIGIN + ".example.com"}, 403),
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "script"}, 403),
        ({"Host": "foreign.example.org:7501", "Origin": "http://foreign.example.org:7501"}, 403),
        ({"Host": "127.0.0.1.example.org"}, 403),
        ({"Host": "localhost.example.org"}, 403),
        ({"Host": "foreign.example.org", "Authorization": "Bearer anything"}, 403),
        ({"Host": "localhost:7501", "Origin": "http://localhost:7501"}, 200),
        ({"Origin": "http://127.0.0.1:8080", "Sec-Fetch-Site": "same-origin"}, 200),
        ({"Origin": "http://127.0.0.1:8080", "Sec-Fetch-Site": "same-site"}, 403),
        ({"Host": "foreign.example.org", "Sec-Fetch-Site": "same-origin"}, 403),
        ({"Host": "[::1]:7501"}, 200),
        ({"Host": "KV.example.org:80"}, 200),
        ({"Origin": ALLOWED_ORIGIN, "Sec-Fetch-Site": "cross-site"}, 200),
    ],
)
async def test_foreign_pages_can_neither_read_nor_write(api, headers, status):
    await api.db.put("page", b"before")
    body = json.dumps({"writes": [{"op": "put", "key": "page", "value": "after"}]})
    read, written = await asyncio.gather(
        api.get("default/keys/page", headers=headers), api.post("default/batch", body, headers=headers)
    )
    assert (read.status, written.status) == (status, status)
    assert await api.db.get("page") == (b"after" if status == 200 else b"before")
    is_allowed = headers.get("Origin") == ALLOWED_ORIGIN
    assert read.headers.get("Access-Control-Allow-Origin") == (ALLOWED_ORIGIN if is_allowed else None)


async def test_only_allowed_origins_pass_a_preflight(api):
    for origin, status in ((ALLOWED_ORIGIN, 204), ("https://foreign.example.org", 403)):
        headers = {"Origin": origin, "Access-Control-Request-Method": "PUT"}
        answer = await api.send("OPTIONS", "default/keys/k", headers=headers)
        assert (answer.status, "Access-Control-Allow-Methods" in answer.headers) == (status, status == 204)


async def test_a_preflight_allows_the_headers_of_all_routes(api):
    headers = {"Origin": ALLOWED_ORIGIN, "Access-Control-Request-Method": "POST"}
    answer = await api.send("OPTIONS", "default/queues/mails/jobs", headers=headers)
    allowed = answer.headers["Access-Control-Allow-Headers"].split(", ")
    assert {name for route in API_ROUTES for name in route.headers} <= set(allowed)


@pytest.mark.parametrize("path", ["/metrics", "/api/v1/status"])
async def test_an_unknown_host_name_is_refused_for_every_user_agent(api, path):
    for agent in ("Prometheus/3.0", "Mozilla/5.0"):
        assert (await api.get(path, headers={"Host": "other.example.org", "User-Agent": agent})).status == 403
        assert (await api.get(path, headers={"User-Agent": agent})).status == 200


async def test_a_browser_never_runs_a_stored_value(api):
    await api.put("default/keys/x.html", b"<script>alert(1)</script>", headers={"Content-Type": "text/html"})
    headers = (await api.get("default/keys/x.html", headers={"Accept": "text/html"})).headers
    assert (headers["Content-Type"], headers["X-Content-Type-Options"]) == ("application/octet-stream", "nosniff")
    assert headers["Content-Security-Policy"].startswith("sandbox;")
