"""An embedded database rises when it is opened, unless its user has held its level.

Release 0.9 makes the folders here, at level 6: it writes every earlier level as that release did.
"""

import json
import logging
import re
from contextlib import closing

import pytest

import kvstore
from chaos.migration.writer import WRITING_REVISION
from kvstore.core.errors import Corruption, InvalidRequest, VersionSkew
from kvstore.core.format_levels import NEWEST_LEVEL, SERVED_LEVEL
from kvstore.local.process import wait_until
from kvstore.server.storage.data_directory import MANIFEST_FILE
from tests.support.releases import ReleasedProgram, released_tree

BALANCES = {f"account:{number:04}": b"100" for number in range(0, 500, 5)}


@pytest.fixture(scope="module")
def older():
    with closing(ReleasedProgram(released_tree(WRITING_REVISION))) as program:
        program.run("import kvstore.core.format_levels as levels", "levels.NEWEST_LEVEL = 6")
        yield program


@pytest.fixture
def folder(older, tmp_path):
    older.run(f"with kvstore.open({str(tmp_path)!r}) as db: db.put_many({BALANCES})")
    assert level_of(tmp_path) == 6
    return tmp_path


def level_of(folder):
    return json.loads((folder / MANIFEST_FILE).read_bytes())["format"]


def test_a_folder_rises_and_then_notices_a_damaged_key(folder, caplog):
    with kvstore.open(folder) as db:
        assert level_of(folder) == NEWEST_LEVEL and db.get_many(BALANCES) == BALANCES
        engine = db.embedded.transport.direct_channel.runtime.engine
        assert wait_until(lambda: not engine.needs_key_checksums, 60)
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING and "level" in record.message]

    # In a log entry the type of the value follows the key. Those stay intact.
    file = folder / "data" / "data.mdb"
    file.write_bytes(re.sub(rb"account:0250(?!\xc4)", b"account:0251", file.read_bytes()))
    with pytest.raises(Corruption), kvstore.open(folder) as db:
        db.get("account:0250")


def test_a_held_folder_keeps_its_way_back_until_its_user_gives_it_up(older, folder):
    older.run(f"with kvstore.open({str(folder)!r}) as db: db.hold_level()")
    with pytest.raises(VersionSkew, match=r"held at format level 6.*migrate=True"):
        kvstore.open(folder)
    assert level_of(folder) == 6
    older.run(f"with kvstore.open({str(folder)!r}) as db: db.put('later', b'by the older release')")

    kvstore.open(folder, migrate=True).close()
    with kvstore.open(folder) as db:
        assert level_of(folder) == SERVED_LEVEL and db.get_many(BALANCES) == BALANCES
        assert db.get("later") == b"by the older release"


@pytest.fixture(scope="module")
def last():
    with closing(ReleasedProgram(released_tree())) as program:
        yield program


def test_a_folder_goes_back_to_the_last_release_until_its_hold_is_released(last, tmp_path):
    opening = f"with kvstore.open({str(tmp_path)!r}) as db:"
    last.run(f"{opening} db.hold_level()")
    with kvstore.open(tmp_path) as db:
        db.put_many(BALANCES)
    last.run(f"{opening} assert db.get_many({list(BALANCES)}) == {BALANCES}")

    with kvstore.open(tmp_path) as db:
        db.hold_level(False)
        assert wait_until(lambda: level_of(tmp_path) == NEWEST_LEVEL, 60)
    assert f"is of format {NEWEST_LEVEL}" in last.error_of(f"{opening} pass")


def test_a_hold_with_an_end_is_stored_and_the_last_release_keeps_it(last, tmp_path):
    opening = f"with kvstore.open({str(tmp_path)!r}) as db:"
    last.run(f"{opening} db.hold_level()")
    with kvstore.open(tmp_path) as db:
        with pytest.raises(InvalidRequest, match="ends_after"):
            db.hold_level(False, ends_after="1h")
        db.hold_level(ends_after="1h")

    last.run(f"{opening} assert db.status().nodes[0]['format_level']['held']")
    with kvstore.open(tmp_path) as db:
        assert db.status().nodes[0]["format_level"]["hold_left_ms"] == 3_600_000


def test_a_folder_that_is_held_at_level_8_is_migrated_only_on_request(tmp_path):
    opening = f"with kvstore.open({str(tmp_path)!r}) as db:"
    with closing(ReleasedProgram(released_tree(WRITING_REVISION))) as release_0_9:
        release_0_9.run(f"{opening} db.put_many({BALANCES}); db.hold_level()")
    with pytest.raises(VersionSkew, match=r"held at format level 8.*migrate=True"):
        kvstore.open(tmp_path)
    assert level_of(tmp_path) == 8

    with kvstore.open(tmp_path, migrate=True) as db:
        assert level_of(tmp_path) == SERVED_LEVEL and db.get_many(BALANCES) == BALANCES
