"""The state of consumer groups ends with their keyspace, and only then."""

import pytest

from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.faults import ClockJump
from kvstore.node.feeds import dropped_groups
from kvstore.testing import SimCluster


@pytest.mark.usefixtures("followed_jumps")
def test_only_the_rows_of_dropped_keyspaces_are_deleted(monkeypatch):
    monkeypatch.setattr(dropped_groups, "PAGE_ROWS", 3)
    with SimCluster() as cluster:
        db = cluster.client()
        state = db.keyspace(WATCH_GROUPS)
        rows = {}
        for name, mode in {"first": "leader", "kept": "leader", "split": "multileader", "last": "leaderless"}.items():
            db.create_keyspace(name, mode=mode)
            db.keyspace(name).put("job", b"v")
            with db.keyspace(name).watch(group="workers", snapshot=True) as events:
                next(events)
            rows[name] = {record.key for record in state.scan_records()}.difference(*rows.values())

        foreign = {b"999/of a later keyspace/tag", b"no group"}
        state.put_many(dict.fromkeys(foreign, b""))
        db.alter_keyspace("split", partitions=2)
        db.drop_keyspace("first")
        db.drop_keyspace("last")
        for node in cluster.nodes:
            cluster.inject(ClockJump(node, 40 * 86_400_000))
        cluster.sleep(3)

        assert all(rows.values())
        assert {record.key for record in state.scan_records()} == rows["kept"] | rows["split"] | foreign
