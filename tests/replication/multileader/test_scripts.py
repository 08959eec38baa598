"""Every script in tests/scripts/multileader gives its recorded output; see `tests.support.golden`."""

from pathlib import Path

import pytest

from tests.support import golden


@pytest.mark.parametrize("path", golden.scripts("multileader"), ids=lambda path: path.stem)
def test_script(path: Path) -> None:
    assert golden.played(path) == path.read_text(encoding="utf-8"), "rewrite it and read the difference"
