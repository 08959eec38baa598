"""The contract of all targets: a folder, and S3, SFTP and FTP servers on loopback. tests/s3.sh runs it for S3."""

from contextlib import ExitStack, closing, contextmanager, suppress
from math import inf
from random import Random
from uuid import uuid4

import fsspec
import pytest

import kvstore
from kvstore.client.backup import blocks
from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.prune import Prune
from kvstore.client.backup.targets import open_target
from kvstore.errors import BackupError, MissingFile
from tests.support.client.storage_servers import SECRET, Relay, file_server, seaweed

ROWS = {b"key:%d" % number: Random(number).randbytes(400) for number in range(500)}
SERVERS = ["sftp", "ftp", pytest.param("s3", marks=[pytest.mark.heavy, pytest.mark.timeout(900)])]


class Folder:
    def __init__(self, path):
        self.root = path

    @contextmanager
    def outage(self):
        """Every access fails with an error of the operating system, as on a broken mount."""
        moved = self.root.rename(self.root.with_suffix(".moved"))
        self.root.touch()
        try:
            yield
        finally:
            self.root.unlink()
            moved.rename(self.root)


class Server:
    def __init__(self, root, relay):
        self.root = root
        self.relay = relay

    @contextmanager
    def outage(self, after_bytes=0, is_silent=False):
        self.relay.is_silent = is_silent
        self.relay.bytes_left = after_bytes
        try:
            yield
        finally:
            self.relay.disconnect()
            self.relay.bytes_left = inf


@pytest.fixture(scope="module", params=[*SERVERS, "folder"])
def storage(request, tmp_path_factory):
    kind = request.param
    folder = tmp_path_factory.mktemp(kind)
    if kind == "folder":
        yield Folder(folder)
        return
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        if kind == "s3":
            relay = stack.enter_context(closing(Relay(stack.enter_context(seaweed(folder)).port)))
            patch.setitem(fsspec.config.conf, "s3", {"endpoint_url": f"http://127.0.0.1:{relay.port}"})
            patch.setattr("s3fs.S3FileSystem.retries", 1)
            yield Server("s3://backups", relay)
        else:
            relay = stack.enter_context(closing(Relay(stack.enter_context(file_server(kind, folder)))))
            patch.setitem(fsspec.config.conf, "sftp", {"look_for_keys": False, "allow_agent": False})
            yield Server(f"{kind}://ada:{SECRET}@127.0.0.1:{relay.port}", relay)


@pytest.fixture
def url(storage):
    return f"{storage.root}/{uuid4()}/backups"


@pytest.fixture(scope="module")
def database(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("data")) as db:
        db.drop_keyspace("default")
        db.create_keyspace("default", partitions=8)  # a restore reads them on several threads
        yield db


@pytest.fixture
def db(database, monkeypatch):
    monkeypatch.setattr(blocks, "FILE_BYTES", 80_000)
    database.delete("later")
    database.put_many(ROWS)
    return database


@contextmanager
def reported_as_outage():
    with pytest.raises(BackupError, match="cannot be") as raised:
        yield
    assert raised.value.facts["is_outage"]
    assert SECRET not in str(raised.value)


@contextmanager
def outage_in_progress(storage):
    """Yield a progress callback whose first call begins an outage."""
    outages = [storage.outage()]
    with ExitStack() as stack, reported_as_outage():
        yield lambda *_: outages and stack.enter_context(outages.pop())


def test_backup_verify_prune_and_restore(db, url):
    assert kvstore.list_backups(url) == []
    old = db.backup(url)
    full = db.backup(url)
    db.put("later", b"saved")
    incremental = db.backup(url, incremental=True)
    assert kvstore.verify_backups(url) == [old, full, incremental]
    assert kvstore.prune_backups(url, keep="1ms").removed == (old.name,)
    assert open_target(url).names() == [full.name, incremental.name]
    db.put_many({"key:1": b"changed", "later": b"changed"})
    db.restore(url, replace=True)
    assert dict(db.scan()) == ROWS | {b"later": b"saved"}


def test_an_outage_is_no_damage_and_loses_nothing(db, url, storage):
    infos = [db.backup(url), db.backup(url)]
    db.put("later", b"kept")
    with storage.outage(), reported_as_outage():
        kvstore.list_backups(url)
    with outage_in_progress(storage) as progress:
        kvstore.verify_backups(url, progress=progress)
    with outage_in_progress(storage) as progress:
        Prune(Catalog(open_target(url)), keep_ms=1, on_progress=progress).run()
    with outage_in_progress(storage) as progress:
        db.restore(url, replace=True, progress=progress)
    assert dict(db.scan()) == ROWS | {b"later": b"kept"}
    with outage_in_progress(storage) as progress:
        db.backup(url, progress=progress)
    infos.append(db.backup(url, incremental=True))
    assert infos[2].parent == infos[1].name
    assert [info for info in kvstore.verify_backups(url) if info.state != "incomplete"] == infos


def test_missing_and_truncated_files_are_damage(db, url):
    name = db.backup(url).name
    target = open_target(url)
    target.remove(f"{name}/000001.data")
    target.write(f"{name}/000002.data", target.read(f"{name}/000002.data", 0, 100))
    (info,) = kvstore.verify_backups(url)
    assert info.state == "damaged"
    assert "is missing" in info.problems[0] and "is truncated" in info.problems[1]


def test_parts_of_a_large_file_are_read(url):
    data = Random(1).randbytes(3 << 20)
    target = open_target(url)
    target.write("a/file", data)
    for start in (0, 70_000, len(data) - 5):
        assert target.read("a/file", start, 10) == data[start : start + 10]
    with pytest.raises(MissingFile):
        target.read("no/file")


@pytest.mark.parametrize("storage", SERVERS, indirect=True)
def test_a_lost_connection_never_gives_a_partial_result(url, storage):
    target = open_target(url)
    versions = [b"1" * 100_000, b"2" * 100_000]
    target.write("a/file", versions[0])
    for after_bytes in (50, 150, 300, 600, 50_000):
        for check in (
            lambda: target.names("a")[0] == "file",
            lambda: target.read("a/file") in versions,
            lambda: target.write("a/file", versions[1]) is None,
        ):
            with storage.outage(after_bytes):
                try:
                    assert check()
                except BackupError as error:
                    assert error.facts["is_outage"]
            assert target.read("a/file") in versions


@pytest.mark.parametrize("storage", SERVERS[:2], indirect=True)
def test_a_silent_server_ends_the_call(url, storage, monkeypatch):
    monkeypatch.setattr("kvstore.client.backup.url_targets.SILENCE_S", 0.5)
    target = None
    while target is None:
        with suppress(BackupError):  # on a busy machine, connecting may take longer
            target = open_target(url)
    with storage.outage(is_silent=True), reported_as_outage():
        target.names()


@pytest.mark.parametrize("storage", SERVERS[:2], indirect=True)
def test_a_wrong_password_is_reported_without_it(url):
    with reported_as_outage():
        kvstore.list_backups(url.replace(SECRET, f"not-{SECRET}"))
