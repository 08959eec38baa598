"""During a test with one of the fixtures, only a client with a deliberate address reaches another cluster."""

import pytest

from kvstore.testing import LocalCluster
from tests.support.user_project import run_pytest

APPLICATION = """
import os, kvstore

URL = os.environ["KVSTORE_URL"]
unused = kvstore.Client()
connected = kvstore.connect(URL, timeout=60)
texts = connected.space(codec=kvstore.codecs.text)
assert texts.get("a") == "real"
asynchronous = kvstore.AsyncClient()

def open_client(url=URL):
    return kvstore.connect(url, timeout=60)

def open_folder(path, url):
    return kvstore.open(path, join=url, keyspace="notes")
"""
TESTS = """
import kvstore, pytest, shop

@pytest.fixture
def early():
    kvstore.connect().put("a", b"early", if_absent=True)

@pytest.fixture(scope="module")
def wide():
    with pytest.raises(RuntimeError, match=r"shop.py:5 .* fixture of function scope"):
        shop.unused.put("a", b"wide")

@pytest.mark.kvstore(nodes=1)
@pytest.mark.parametrize("run", [1, 2])
async def test_simulated(wide, early, kv_sim, run):
    shop.texts.put("a", shop.texts.get("a") + " 1")
    shop.unused.append("a", b"2")
    kvstore.connect().append("a", b"3")
    await shop.asynchronous.append("a", b"4")
    assert kv_sim.client().get("a") == b"early 1234"

@pytest.mark.kvstore(nodes=1)
def test_explicit_address(kv_sim):
    with pytest.raises(RuntimeError, match=r"shop.py:12 .* nothing was sent. Create it without an address"):
        shop.open_client().delete("a")
    with kvstore.connect(shop.URL, timeout=60) as db:
        assert db.get("a") == b"real"

@pytest.mark.parametrize("fixture", ["kv_sim", "kv_db"])
def test_fixture_at_run_time(request, fixture):
    request.getfixturevalue(fixture)
    with pytest.raises(RuntimeError, match="nothing was sent"):
        shop.open_client().delete("a")

@pytest.mark.kvstore(nodes=1, seeds=1)
def test_seeded(kv_sim):
    shop.open_client().put("a", b"simulated", if_absent=True)
    with kvstore.Client(shop.URL, timeout=60) as db:
        assert db.get("a") == b"real"

def test_without_a_fixture():
    assert shop.texts.get("a") == "real"

def test_real_processes(kv_db):
    with pytest.raises(RuntimeError, match=r"shop.py:6 .* nothing was sent"):
        shop.texts.put("a", "test")
    with pytest.raises(RuntimeError, match=r"shop.py:12 .* kv_cluster.url"):
        shop.open_client().delete("a")

def test_another_name_of_the_own_node(kv_cluster, kv_db):
    kv_db.put("a", b"own")
    with shop.open_client(kv_cluster.url.replace("127.0.0.1", "localhost")) as db:
        assert db.keyspace(kv_db.info().name).get("a") == b"own"

def test_own_and_foreign_node(kv_cluster):
    with pytest.raises(RuntimeError, match="nothing was sent"):
        shop.open_client(f"{kv_cluster.url},{shop.URL.removeprefix('kv://')}")

def test_offline_database(kv_cluster, kv_db, tmp_path):
    with pytest.raises(RuntimeError, match=r"shop.py:15 would join .* nothing was sent"):
        shop.open_folder(tmp_path / "foreign", shop.URL)
    kv_db.create_keyspace("notes", mode="multileader")
    shop.open_folder(tmp_path / "own", kv_cluster.url).close()
"""


@pytest.mark.cluster
def test_clients_are_redirected_or_refused(tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(APPLICATION, "utf-8")
    (tmp_path / "test_shop.py").write_text(TESTS, "utf-8")
    with LocalCluster(1) as developers:
        db = developers.client(timeout=60)
        db.put("a", b"real")
        monkeypatch.setenv("KVSTORE_URL", developers.url)

        output = run_pytest(tmp_path, "-o", "kvstore_nodes=1")
        assert "= 11 passed in" in output, output
        assert db.get("a") == b"real"
