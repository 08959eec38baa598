"""Every script of leaderless replication gives its recorded output; see `tests.support.golden`."""

import pytest

from tests.support import golden

SCRIPTS = golden.scripts("leaderless") + golden.scripts("anti_entropy")


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
@pytest.mark.detects("coordinators-disk-counts-later", "stores-merge", "taken-if-alike", "read-repair")
def test_script(path):
    assert golden.played(path) == path.read_text(encoding="utf-8"), "rewrite it and read the difference"
