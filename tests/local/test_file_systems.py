"""A database works on file systems that cannot allocate in advance, or report no size."""

import errno
import os

import pytest

import kvstore
from kvstore.storage.lmdb_engine.file_space import FileSpace


def unsupported(*_):
    raise OSError(errno.EOPNOTSUPP, "not supported")


def without_size(_):
    return os.statvfs_result((512, 512, 0, 0, 0, 0, 0, 0, 0, 255))


@pytest.mark.parametrize(("call", "replacement"), [("posix_fallocate", unsupported), ("fstatvfs", without_size)])
def test_a_database_grows_and_opens_again(tmp_path, monkeypatch, call, replacement):
    monkeypatch.setattr(os, call, replacement)
    values = {f"key:{number}": bytes([number]) * 100_000 for number in range(30)}
    with kvstore.open(tmp_path) as db:
        db.put_many(values)
    with kvstore.open(tmp_path) as db:
        assert db.get_many(values) == values


def test_zeros_do_not_replace_pages_that_are_written_meanwhile(tmp_path, monkeypatch):
    file = tmp_path / "data"
    file.touch()
    monkeypatch.setattr(os, "posix_fallocate", lambda *_: unsupported(file.write_bytes(b"page")))
    space = FileSpace(file, 0)
    space.allocate(100)
    space.close()
    assert file.read_bytes() == b"page" + bytes(100)
