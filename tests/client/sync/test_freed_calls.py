"""A failed call of a synchronous client frees its value without a garbage collection."""

import pytest

import kvstore
from kvstore.core.errors import ValueTooLarge
from tests.support.garbage import no_values_in_cycles


def test_a_failed_call_frees_its_value(tmp_path):
    with kvstore.open(tmp_path / "data") as db, no_values_in_cycles():
        for _ in range(3):
            with pytest.raises(ValueTooLarge):
                db.put("k", bytes(2 << 20), if_absent=True)
