"""`close` ends the loop of a synchronous watch."""

import pytest

from kvstore.testing import SimCluster


@pytest.mark.parametrize("options", [{}, {"group": "mailer"}])
def test_close_ends_the_loop(options):
    with SimCluster(1) as cluster:
        db, keys = cluster.client(), []
        with db.watch(**options) as events:
            db.put("a", b"1")
            for event in events:
                keys.append(event.key)
                events.close()
        assert keys == [b"a"]
