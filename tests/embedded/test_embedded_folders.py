"""An embedded database in the home folder, and in a folder that cannot be written."""

import os

import pytest

import kvstore
from kvstore.cli.connection import connect
from kvstore.embedded.read_only import open_copy
from tests.support.cli.fake_client import CommandLine


def test_a_tilde_is_the_home_folder_unless_the_database_is_in_a_folder_of_that_name(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    with kvstore.open("~/db") as db:
        db.put("a", b"1")
    assert os.listdir() == ["home"]
    os.rename("home", "~")
    with pytest.raises(kvstore.errors.InvalidRequest, match="move it, or pass the absolute path"):
        kvstore.open("~/db")
    with kvstore.open(tmp_path / "~" / "db") as db:
        assert db.get("a") == b"1"


@pytest.mark.parametrize(
    ("path", "options"),
    [("", {}), ("db", {"keyspace": ""}), ("db", {"keyspace": "", "join": "kv://127.0.0.1:1/notes"})],
)
async def test_an_empty_path_or_keyspace_opens_nothing(tmp_path, monkeypatch, path, options):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(kvstore.errors.InvalidRequest, match="is empty"):
        kvstore.open(path, **options)
    with pytest.raises(kvstore.errors.InvalidRequest, match="is empty"):
        await kvstore.open_async(path, **options)
    assert os.listdir() == []


def test_a_read_only_database_is_read_from_a_copy_that_takes_no_writes(tmp_path, monkeypatch):
    folder = tmp_path / "db"
    access = os.access
    monkeypatch.setattr(
        os, "access", lambda path, mode: access(path, mode) and not (mode == os.W_OK and "manifest" in str(path))
    )
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    line = CommandLine()
    line.connect = connect
    with kvstore.open(folder) as db:
        db.put("a", b"1")
        assert "in use" in line("-c", str(folder), "get", "a").err
    assert line("-c", str(folder), "put", "a", "2").code == 0  # the folder only appears to be read-only
    with open_copy(folder) as copy, pytest.raises(kvstore.errors.Unavailable):
        copy.sync_status()  # the copy must never connect to a cluster
    times = {file: file.stat().st_mtime_ns for file in tmp_path.rglob("*")}
    assert line("-c", str(folder), "export").out == b'{"key":"a","value":"2"}\n'
    assert {file: file.stat().st_mtime_ns for file in tmp_path.rglob("*")} == times
