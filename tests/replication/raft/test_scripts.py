"""Every script in tests/scripts/raft gives its recorded output; see `tests.support.golden`."""

from pathlib import Path

import pytest

from tests.support import golden


@pytest.mark.parametrize("path", golden.scripts("raft"), ids=lambda path: path.stem)
@pytest.mark.detects(
    "own-term-commits",
    "learner-wakes-its-group",
    "lease-after-own-entry",
    "reads-ask-anew",
    "reads-after-own-entry",
    "loyal-after-restart",
    "voters-are-loyal",
    "vote-for-longer-logs",
)
def test_script(path: Path) -> None:
    assert golden.played(path) == path.read_text(encoding="utf-8"), "rewrite it and read the difference"


def test_there_are_scripts() -> None:
    assert len(golden.scripts("raft")) > 20
