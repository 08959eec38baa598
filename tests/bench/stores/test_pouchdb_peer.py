"""Two real PouchDB servers, skipped if there are none; and the errors when they cannot be installed."""

import shutil
from pathlib import Path

import pytest

from bench.harness.store import StoreAbsent, StoreFailed
from bench.load import Measurement, measure
from bench.stores.pouchdb_peer import PouchdbPair, pouchdb

needs_pouchdb = pytest.mark.skipif(
    shutil.which("pouchdb-server") is None, reason="PouchDB is not installed (npm install -g pouchdb-server)"
)


@needs_pouchdb
@pytest.mark.cluster
def test_a_write_to_one_server_reaches_the_other(tmp_path: Path) -> None:
    with pouchdb(tmp_path) as program:
        measurement = Measurement(op="put", outstanding=4, seconds=0.5, warmup_s=0.0, key_count=100)
        row = measure(PouchdbPair(program, tmp_path), measurement)
    assert (row.store, row.errors, row.ops > 0) == ("pouchdb", 0, True)
    assert row.lag_p50_ms and row.lag_p99_ms and row.lag_p50_ms <= row.lag_p99_ms
    assert list(tmp_path.iterdir()) == []


def program(folder: Path, name: str, text: str) -> None:
    path = folder / name
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def test_a_missing_node_js_is_reported_with_advice(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(StoreAbsent, match=r"needs node and npm.*apt-get install npm") as reported, pouchdb(None):
        raise AssertionError("there is none")
    assert reported.value.exit_code == 2


def test_an_unreachable_registry_is_an_error_with_its_output(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", f"{tmp_path}:/bin")
    program(tmp_path, "node", "true")
    program(tmp_path, "npm", 'echo "getaddrinfo EAI_AGAIN" >&2; exit 1')
    (tmp_path / "data").mkdir()
    with pytest.raises(StoreFailed, match=r"can the registry be reached\? getaddrinfo"), pouchdb(tmp_path / "data"):
        raise AssertionError("it is not installed")
    assert list((tmp_path / "data").iterdir()) == [], "what was installed is gone"


def test_a_server_that_exits_is_an_error_with_the_end_of_its_log(tmp_path: Path) -> None:
    program(tmp_path, "pouchdb-server", "echo no disk left >&2; exit 1")
    (tmp_path / "data").mkdir()
    with (
        pytest.raises(StoreFailed, match="no disk left"),
        PouchdbPair(tmp_path / "pouchdb-server", tmp_path / "data"),
    ):
        raise AssertionError("it must not have started")
    assert list((tmp_path / "data").iterdir()) == []
