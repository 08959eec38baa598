"""The Redis and HTTP ports during a flood. `tests/server/test_call_queue.py` tests when there is one."""

import json
import ssl
import threading
from contextlib import contextmanager
from http.client import HTTPResponse

import pytest

from kvstore.gateway.redis import server as redis_server
from kvstore.node.config.schema import split_address
from kvstore.server import call_queue
from kvstore.server.http import server as http_server
from tests.support.certificate_files import Authority
from tests.support.gateway.redis_nodes import RedisNodes, packed

CALLERS = range(8)


@pytest.fixture(scope="module", params=["plain", "tls"])
def node(request, tmp_path_factory):
    """A node that runs one of the calls that arrive together, and refuses the others."""
    folder = tmp_path_factory.mktemp("flood")
    authority = Authority(folder)
    parts = {"tls": authority.config()} if request.param == "tls" else {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(redis_server, "RUNNING_MAX", 0)
        patch.setattr(redis_server, "SCRIPTS_RUNNING_MAX", 1)
        patch.setattr(http_server, "RUNNING_MAX", 0)
        patch.setattr(call_queue, "LATE_S", 0)
        patch.setattr(call_queue, "FLOOD_WAIT_S", 0)
        patch.setattr(call_queue, "GROWTHS_OF_FLOOD", 0)
        patch.setattr(call_queue.CallQueue, "is_swamped", lambda _: False)
        with RedisNodes(folder, 1, **parts) as node:
            node.ports["http"] = split_address(node.members[0].http)[1]
            node.context = ssl.create_default_context(cafile=authority.ca) if parts else None
            yield node


@contextmanager
def paused(node):
    barrier = threading.Barrier(2)
    node._loop.call_soon_threadsafe(lambda: (barrier.wait(), barrier.wait()))
    barrier.wait()
    try:
        yield
    finally:
        barrier.wait()


@pytest.mark.parametrize(
    "commands",
    [
        ["SET {} 1"],
        ["GET a", "GET b", "INCR {}"],
        ["MULTI", "INCR {}", "EXEC"],
        ["SELECT 1", "INCR {}"],
        ["EVAL return(redis.call('incr',KEYS[1])) 1 {}"],
    ],
)
def test_a_refused_redis_command_has_no_effect_and_its_connection_goes_on(node, commands):
    connections = [node.connect(tls=node.context) for _ in CALLERS]
    for key, redis in enumerate(connections):
        assert redis("DEL", key) in (0, 1)
    with paused(node):
        for key, redis in enumerate(connections):
            redis.send(b"".join(packed(*each.format(key).split()) for each in commands))

    replies = [[redis.reply() for _ in commands] for redis in connections]
    refused = [str(each[-1]).startswith("TRYAGAIN") for each in replies]
    assert set(refused) == {False, True}
    assert [redis("GET", key) for key, redis in enumerate(connections)] == [None if no else b"1" for no in refused]
    if commands[0] in ("MULTI", "SELECT 1"):
        assert {each[0] for each in replies} == {b"OK"}


def test_a_refused_watch_fails_its_transaction(node):
    connections = [node.connect(tls=node.context) for _ in CALLERS]
    assert {redis("PING") for redis in connections} == {b"PONG"}
    with paused(node):
        for redis in connections:
            redis.send(packed("WATCH", "guarded"))

    refused = [redis for redis in connections if str(redis.reply()).startswith("TRYAGAIN")]
    assert refused
    for redis in refused:
        assert redis.pipeline(["MULTI", "INCR guarded", "EXEC"]) == [b"OK", b"QUEUED", None]
        assert redis("GET", "guarded") is None


def test_a_swamped_redis_port_closes_refused_connections_unless_they_have_tls(node, monkeypatch):
    monkeypatch.setattr(call_queue.CallQueue, "is_swamped", lambda _: True)
    connections = [node.connect(tls=node.context) for _ in CALLERS]
    assert {redis("PING") for redis in connections} == {b"PONG"}
    with paused(node):
        for redis in connections:
            redis.send(packed("GET", "a"))

    refused = [redis for redis in connections if str(redis.reply()).startswith("TRYAGAIN")]
    assert refused and all(redis("PING") == b"PONG" if node.context else redis.is_closed() for redis in refused)


def test_a_swamped_redis_port_answers_the_rest_of_a_refused_pipeline(node, monkeypatch):
    monkeypatch.setattr(call_queue.CallQueue, "is_swamped", lambda _: True)
    commands = ["DBSIZE", *["UNKNOWN"] * 100, "PING"]
    connections = [node.connect(tls=node.context) for _ in CALLERS]
    assert {redis("PING") for redis in connections} == {b"PONG"}
    with paused(node):
        for redis in connections:
            redis.send(b"".join(map(packed, commands)))

    replies = [[redis.reply() for _ in commands] for redis in connections]
    assert any(str(each[0]).startswith("TRYAGAIN") for each in replies)
    assert {each[-1] for each in replies} == {b"PONG"}


def test_a_long_pipeline_is_no_flood(node):
    assert node.connect(tls=node.context).pipeline([f"SET long{n} 1" for n in range(1_000)]) == [b"OK"] * 1_000


def send(connection, method, key):
    path = key if key == "/healthz" else f"/v1/keyspaces/default/keys/{key}"
    body = "1" if method == "PUT" else ""
    connection.send(
        f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    )
    return connection


def status_of(connection):
    with HTTPResponse(connection.socket) as response:
        response.begin()
        body = response.read()
    if response.status == 429:
        assert response.headers["Retry-After"] == "1" and json.loads(body)["maybe_applied"] is False
    return response.status


def test_a_refused_http_call_has_no_effect_and_its_connection_goes_on(node):
    connections = [node.connect("http", node.context) for _ in CALLERS]
    assert {status_of(send(each, "GET", "/healthz")) for each in connections} == {200}
    with paused(node):
        for key, each in enumerate(connections):
            send(each, "PUT", key)

    refused = [status_of(each) == 429 for each in connections]
    assert set(refused) == {False, True}
    found = [status_of(send(each, "GET", key)) for key, each in enumerate(connections)]
    assert found == [404 if no else 200 for no in refused]


def test_an_http_call_is_refused_on_arrival_and_health_checks_pass(node, monkeypatch):
    connection = node.connect("http", node.context)
    assert status_of(send(connection, "GET", "early")) == 404
    monkeypatch.setattr(call_queue.CallQueue, "turns_away", lambda *_: True)
    for _ in range(2):
        assert status_of(send(connection, "PUT", "early")) == 429
        assert status_of(send(connection, "GET", "/healthz")) == 200

    monkeypatch.undo()
    assert status_of(send(connection, "GET", "early")) == 404


@pytest.mark.parametrize("node", ["plain"], indirect=True)
def test_new_connections_are_refused_except_those_of_health_checks(node, monkeypatch):
    monkeypatch.setattr(call_queue.CallQueue, "turns_away", lambda *_: True)
    with paused(node):
        redis = node.connect()
        call = send(node.connect("http"), "PUT", "new")
        probe = send(node.connect("http"), "GET", "/healthz")

    assert redis.reply().startswith("TRYAGAIN") and redis.is_closed()
    assert status_of(call) == 429 and call.is_closed()
    assert status_of(probe) == 200
