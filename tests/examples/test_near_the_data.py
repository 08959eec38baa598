"""The scripts photo_sql and access_log, and tables that other processes read, on real nodes."""

import multiprocessing
import pickle

import pytest

import kvstore
from kvstore import codecs, errors
from kvstore.client.arrow import portable
from kvstore.client.rpc import scan
from kvstore.testing import LocalCluster
from tests.support.examples.scripts import modes_of, run_script

pytestmark = [pytest.mark.heavy, pytest.mark.cluster]
pa = pytest.importorskip("pyarrow")


@pytest.mark.parametrize("mode", modes_of("photo_sql"))
def test_photo_sql(mode):
    pytest.importorskip("duckdb"), pytest.importorskip("polars")
    assert "All agree with plain Python" in run_script("photo_sql", "--photos", 500, "--mode", mode)


@pytest.mark.parametrize("mode", modes_of("access_log"))
def test_access_log(mode):
    pytest.importorskip("duckdb"), pytest.importorskip("distributed")
    kill = [] if mode == "multileader" else ["--kill"]
    printed = run_script("access_log", "--lines", 30_000, "--photos", 100, "--workers", 1, "--mode", mode, *kill)
    assert "All 100 counts in the store equal those of DuckDB" in printed


def count_rows(source, results):
    results.put(pa.table(source).num_rows)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_rights_copies_forks_and_a_node_that_is_killed(tmp_path, monkeypatch):
    (file := tmp_path / "password").write_text("root-secret\n")
    with LocalCluster(
        3, settings={"auth": {"root_password_file": str(file)}}, partitions=2, history_seconds=600
    ) as cluster:
        root = cluster.client(timeout=60)
        root.put_many({f"a:{number}": b"1" for number in range(300)} | {"b": b"1"})
        root.access.add_role("analyst")
        root.access.grant("analyst", "read", "default", "a:")
        root.access.add_user("ada", "ada-secret", roles=["analyst"])
        ada = cluster.client(near="n2", user="ada", password="ada-secret", timeout=60)
        with pytest.raises(errors.PermissionDenied):
            ada.to_arrow()
        with pytest.raises(errors.PermissionDenied):
            ada.write_arrow(pa.table({"key": ["a:1"], "value": ["2"]}))

        with kvstore.connect(cluster.url, user="ada", password="ada-secret", timeout=60) as db:
            source = db.space(codec=codecs.typed_json(int)).to_arrow("a:")
            root.put("a:later", b"2")
            pickled = pickle.dumps(source)
            assert b"secret" not in pickled
            with pytest.raises(errors.ConfigError, match="'ada' needs a password"):
                pickle.loads(pickled).reader().read_all()
            monkeypatch.setenv("KVSTORE_PASSWORD", "ada-secret")
            copy = pickle.loads(pickled)
            with portable._client_of(*copy._space._address[:2]):
                assert pa.table(copy) == pa.table(source)

            target, timeline = copy._space._address[:2]
            with portable._client_of(target, timeline ^ 1) as of_another_cluster, pytest.raises(errors.WrongTimeline):
                of_another_cluster.get("a:1")

            fork = multiprocessing.get_context("fork")
            results = fork.Queue()
            child = fork.Process(target=count_rows, args=(source, results))
            child.start()
            assert results.get(timeout=60) == 300
            child.join()

        monkeypatch.setattr(scan, "PAGE_BYTES_MAX", 500)
        reader = ada.to_arrow("a:").reader()
        first = reader.read_next_batch()
        cluster.kill("n2")
        assert len(first) < 100 and len(first) + len(reader.read_all()) == 301
