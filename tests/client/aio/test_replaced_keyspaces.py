"""What a client holds in a keyspace ends with an error when another client drops and creates that keyspace."""

import pytest

from kvstore import errors
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1, partitions=1) as cluster:
        yield cluster


def replace(cluster, name="default"):
    admin = cluster.client()
    admin.drop_keyspace(name)
    admin.create_keyspace(name, partitions=1)
    cluster.sleep(0.5)


def test_a_snapshot_transaction_does_not_read_the_new_keyspace(cluster):
    db = cluster.client()
    db.put("key", b"value")
    with pytest.raises(errors.TransactionConflict, match="replaced"), db.transaction(level="snapshot") as transaction:
        assert transaction.get("key") == b"value"
        replace(cluster)
        transaction.get("key")


def test_a_lock_is_lost_and_can_be_acquired_again(cluster):
    lock = cluster.client().lock("job", ttl=60)
    fence = lock.acquire()
    with pytest.raises(errors.InvalidRequest):
        lock.renew(timeout="soon")
    assert not lock.lost
    replace(cluster)
    with pytest.raises(errors.LockLost):
        lock.renew()
    assert lock.lost and lock.acquire() > fence


def test_a_consumer_ends_when_the_positions_of_its_group_are_dropped(cluster):
    with pytest.raises(errors.InvalidRequest, match="lost its positions"), cluster.client().watch(group="g") as events:
        cluster.client().drop_keyspace("watch-groups")
        next(events)


def test_a_client_continues_after_its_own_restore(cluster, tmp_path):
    """The reply to the drop may arrive before the ring that lacks the keyspace."""
    db = cluster.client()
    db.put("key", b"saved")
    db.backup(tmp_path)
    for _ in range(3):
        db.put("key", b"later")
        assert db.get("key") == b"later"
        db.restore(tmp_path, replace=True)
        assert db.get("key") == b"saved"
