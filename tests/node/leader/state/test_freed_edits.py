"""A refused edit frees the value that it has read without a garbage collection."""

import pytest

from kvstore.core.errors import NotANumber
from kvstore.testing import SimCluster
from tests.support.garbage import VALUE, no_values_in_cycles


def test_replicas_free_the_value_of_a_refused_edit():
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        db.put("k", VALUE)
        cluster.sleep(10)  # until it is flushed
        with no_values_in_cycles():
            for _ in range(3):
                with pytest.raises(NotANumber):
                    db.increment("k")
