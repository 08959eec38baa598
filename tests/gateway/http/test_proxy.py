"""The page, the API and watches behind a real nginx."""

import io
import json

import pytest

from tests.support.gateway.api_client import Api, api_of
from tests.support.nginx import documented_configuration, needs_nginx, nginx
from tests.support.server.real_nodes import running_cluster

pytestmark = [needs_nginx, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture
def proxy(api, tmp_path):
    with nginx(tmp_path, api.address, documented_configuration()) as address:
        yield Api(api.session, address)


async def test_the_page_loads_and_writes(proxy):
    headers = {"Origin": f"http://{proxy.address}"}
    assert b"main.js" in (await proxy.get("/", headers={"Accept": "text/html"})).body
    for path in ("/page/static/main.js", "/page/overview"):
        assert (await proxy.get(path, headers=headers)).status == 200
    assert (await proxy.put("default/keys/page", b"v", headers=headers)).status == 200
    assert (await proxy.put("default/keys/page", b"v", headers={"Origin": "http://127.0.0.1:1"})).status == 403


async def test_keys_versions_and_large_bodies_pass_unchanged(api, proxy):
    path = "default/keys/a//b%2F%FF/watch"
    await proxy.put(path, bytes(1_000))
    version = (await proxy.get(path)).headers["ETag"]
    assert (await proxy.put(path, b"new", headers={"If-Match": version})).status == 200
    assert await api.db.get(b"a//b/\xff/watch") == b"new"
    writes = [{"op": "put", "key": key, "value": "v" * 600_000} for key in "ab"]
    assert (await proxy.post("default/batch", io.BytesIO(json.dumps({"writes": writes}).encode()))).status == 200


async def test_a_long_cursor_reaches_the_node(proxy):
    answer = await proxy.get("default/watch", headers={"Last-Event-ID": "a" * 40_000})
    assert answer.problem == (422, "InvalidRequest")


async def test_a_watch_resumes_after_a_restart(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        with nginx(tmp_path, api.address, documented_configuration()) as address:
            proxy = Api(api.session, address)
            async with proxy.watch("default/watch") as next_event:
                headers = {"Last-Event-ID": (await next_event())["id"]}
                await cluster.stop("n1")
            down = await proxy.get("default/watch", headers=headers)
            assert (down.status, down.headers["Content-Type"]) == (200, "text/event-stream")
            await cluster.start("n1")
            await cluster.ready()
            await proxy.put("default/keys/missed", b"v")
            async with proxy.watch("default/watch", headers=headers) as next_event:
                assert [(await next_event())["event"] for _ in range(2)] == ["progress", "put"]


async def test_a_wrong_configuration_gets_messages(api, tmp_path):
    plain = "server { listen 127.0.0.1:8080; location / { proxy_pass http://127.0.0.1:7501; } }"
    with nginx(tmp_path, api.address, plain) as address:
        proxy = Api(api.session, address)
        refused = await proxy.put("default/keys/k", headers={"Origin": f"http://{address}"})
        assert refused.status == 403 and "proxy_set_header Host $http_host" in refused.json["detail"]
        await proxy.put("default/keys/k", bytes(1_000))
        version = (await proxy.get("default/keys/k")).headers["ETag"]
        refused = await proxy.put("default/keys/k", headers={"If-Match": version})
        assert refused.status == 412 and "compress" in refused.json["detail"]
