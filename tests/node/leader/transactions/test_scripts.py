"""Every script of transactions gives its recorded output; see `tests.support.golden`."""

import pytest

from tests.support import golden

SCRIPTS = golden.scripts("transactions")


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
@pytest.mark.detects("reads-are-validated", "transactions-once", "primary-decides", "reads-wait-for-verdicts")
def test_script(path):
    assert golden.played(path) == path.read_text(encoding="utf-8"), "rewrite it and read the difference"
