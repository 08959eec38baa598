"""The example of documents checks its own results."""

import pytest

from tests.support.examples.scripts import run_script


@pytest.mark.heavy
@pytest.mark.cluster
def test_on_real_processes():
    assert "none missing or stale" in run_script("documents", "--photos", 300)
