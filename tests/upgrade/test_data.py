"""Embedded databases of all releases are opened by today's code, and equal what was stored."""

import lzma
import re

import pytest

import kvstore
from kvstore.core.errors import VersionSkew
from kvstore.core.format_levels import NEWEST_LEVEL
from tests.upgrade.archives import DATA, ENDS, RELEASES, facts_in
from tests.upgrade.fixtures import FEATURES, content_of, differences, find_features, is_at_least

EARLY_REVISIONS = ("94954c0", "d08f55f", "8bd3eba")
"""Revisions before 0.1. Before the first of them, log entries had no tag for their form."""


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("release", RELEASES)
def test_a_database_of_a_release_rises_and_equals_what_was_stored(release, end, unpacked):
    folder = unpacked(f"releases/{release}") / end
    facts = facts_in(folder)
    assert facts["features"].keys() == {name for name, each in FEATURES.items() if is_at_least(release, each.since)}

    with kvstore.open(folder / "db") as db:
        assert not differences(content_of(db), facts["content"])
        find_features(db, facts["features"], release)
        assert db.status().nodes[0]["format_level"]["level"] == NEWEST_LEVEL


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("revision", EARLY_REVISIONS)
def test_a_database_from_before_the_first_release_opens(revision, end, unpacked):
    folder = unpacked(f"revisions/{revision}") / end
    facts = facts_in(folder)
    assert "values" in facts
    with kvstore.open(folder / "db") as db:
        find_features(db, facts, "0.0")


def test_what_cannot_be_read_is_refused(unpacked):
    """A revision before the oldest one. Its log is read a moment after the database was opened."""
    folder = unpacked("revisions/d4cf7b9")
    with pytest.raises(VersionSkew, match="start the version"), kvstore.open(folder / "killed" / "db") as db:
        db.get_many(f"row:{i:03}" for i in range(200))


def test_no_archive_has_a_path_of_a_machine():
    archives = sorted(DATA.glob("*/*.tar.xz"))
    path = re.compile(rb"/(tmp|home|root|run|var|work|dev)/")
    assert archives and [file.name for file in archives if path.search(lzma.decompress(file.read_bytes()))] == []
