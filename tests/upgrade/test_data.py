"""Databases that earlier revisions wrote are opened by today's code, and everything is there.

The oldest is of the first revision whose data can be read: before it, log entries had no tag for their form.
"""

import json
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kvstore
from chaos.mixed_versions.revisions import extract
from kvstore.core.errors import VersionSkew
from tests.upgrade.fixtures import FACTS, FEATURES
from tests.upgrade.make_fixture import DATA, ENDS

FIXTURES = sorted(DATA.glob("*.tar.xz"))


@pytest.fixture(scope="module", params=FIXTURES, ids=lambda file: file.name.partition(".")[0])
def unpacked(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("earlier")
    with tarfile.open(request.param) as packed:
        extract(packed, folder)
    yield folder
    shutil.rmtree(folder)


@pytest.mark.parametrize("end", ENDS)
def test_everything_is_there(unpacked: Path, end: str) -> None:
    facts: dict[str, Any] = json.loads((unpacked / end / FACTS).read_text(encoding="utf-8"))
    assert "values" in facts
    with kvstore.open(unpacked / end / "db") as db:
        for name, reported in facts.items():
            FEATURES[name][1](db, reported)


def test_what_cannot_be_read_is_refused(tmp_path: Path) -> None:
    """A revision before the oldest one. Its log is read a moment after the database was opened."""
    with tarfile.open(DATA / "refused" / "d4cf7b9.tar.xz") as packed:
        extract(packed, tmp_path)
    with pytest.raises(VersionSkew, match="start the version"), kvstore.open(tmp_path / "killed" / "db") as db:
        db.get_many(f"row:{i:03}" for i in range(200))


def test_every_feature_was_written_by_some_revision() -> None:
    done = set()
    for file in FIXTURES:
        with tarfile.open(file) as packed:
            facts = packed.extractfile(f"./{ENDS[0]}/{FACTS}")
            assert facts is not None
            done |= json.loads(facts.read()).keys()
    assert done == FEATURES.keys()
