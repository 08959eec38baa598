"""A cursor is valid as long as its writes are kept, and a consumer group skips only those that are gone."""

from contextlib import suppress
from itertools import takewhile

import pytest

from kvstore.errors import FeedCompacted, KvError, PreconditionFailed
from kvstore.node.leader.state import apply_batches
from kvstore.testing import SimCluster
from tests.support.client.backups import kinds, restored
from tests.support.node.causal_feeds import fail_feed_copies
from tests.support.node.disks import table_bytes

SHORT_LOG = {"raft": {"log_entries_max": 64}, "storage": {"flush_interval_ms": 100}}


def received(events):
    until_idle = takewhile(lambda each: each.kind != "progress", events)
    return [each.value or each.kind for each in until_idle if each.kind != "lagging"]


def consume(db, **options):
    with db.watch(prefix="mail:", group="mailer", progress=2, **options) as events:
        return received(events)


def pass_days(cluster, db, days=9):
    """After a week, even the last answers of a client are forgotten."""
    for node in cluster.nodes:
        cluster.shift_clock(node, days * 86_400)
    for _ in range(4):
        cluster.sleep(16)
        db.put("clock", b"")


def write_mails(db, padding=b""):
    """Rewrite one key in ways that the log alone does not decide. Return the values."""
    values = [b"%d%b" % (number, padding) for number in range(60)]
    for committed, updated in zip(values[::2], values[1::2], strict=True):
        with db.transaction() as tx:
            tx.put("mail:1", committed)
        db.put("mail:1", updated, if_version=db.read("mail:1"))
        with suppress(PreconditionFailed):
            db.put("mail:1", b"refused", if_absent=True)
    return values


@pytest.mark.detects("answers-last-with-the-feed")
@pytest.mark.parametrize("settings", [{}, SHORT_LOG], ids=["log", "archive"])
@pytest.mark.usefixtures("followed_jumps")
def test_a_group_gets_every_write_after_days_and_a_failover(settings):
    with SimCluster(3, partitions=2, settings=settings) as cluster:
        db = cluster.client()
        consume(db)
        values = write_mails(db)
        pass_days(cluster, db.space("other"))
        pass_days(cluster, db)
        cluster.kill(*cluster.nodes)
        for node in cluster.nodes[1:]:
            cluster.start(node, wait=False)
        cluster.sleep(10)
        assert consume(db) == values


@pytest.mark.usefixtures("followed_jumps")
def test_an_incremental_backup_reads_only_the_log_after_days(tmp_path):
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        db.backup(tmp_path)
        write_mails(db)
        pass_days(cluster, db)
        assert kinds(tmp_path, db.backup(tmp_path, incremental=True)) == {"log"}
        assert restored(db, tmp_path) == dict(db.scan())


@pytest.mark.detects("new-replica-completes-its-archives")
@pytest.mark.usefixtures("followed_jumps")
def test_a_stopped_group_continues_on_a_new_replica():
    settings = SHORT_LOG | {"raft": {"log_entries_max": 200}}
    with SimCluster(2, partitions=1, replicas=1, settings=settings) as cluster:
        db = cluster.client()
        consume(db)
        values = write_mails(db, b"." * 30_000)
        (partition,) = db.partitions()
        db.create_keyspace("busy", replicas=1)
        for number in range(800):
            db.keyspace("busy").put(f"k{number}", b"")
        pass_days(cluster, db)
        assert any(node["archive_bytes"] > 1 << 20 for node in db.status().nodes)

        db.cluster.move(partition.group, [node for node in cluster.nodes if node not in partition.replicas])
        db.cluster.wait()
        pass_days(cluster, db)
        assert consume(db) == values


@pytest.mark.detects("skipped-writes-are-recorded")
@pytest.mark.usefixtures("followed_jumps")
def test_a_write_that_was_held_back_and_never_repeated_is_no_gap(monkeypatch):
    apply_batch = apply_batches.apply_batch

    def with_locked_key(state, batch, timestamp):
        return None if b"mail:locked" in batch.keys else apply_batch(state, batch, timestamp)

    monkeypatch.setattr(apply_batches, "apply_batch", with_locked_key)
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        consume(db)
        with pytest.raises(KvError):
            db.increment("mail:locked", timeout=0.1)
        cluster.kill("n1")
        cluster.start("n1")
        db.put("mail:1", b"sent")
        pass_days(cluster, db)
        assert consume(db) == [b"sent"]


@pytest.mark.parametrize("is_watched", [True, False])
@pytest.mark.usefixtures("followed_jumps")
def test_answers_end_with_the_feed(is_watched):
    with SimCluster(1, partitions=1, settings=SHORT_LOG if is_watched else {}) as cluster:
        db, machine = cluster.client(), cluster._cluster.machines["n1"]
        if is_watched:
            db.watch().close()
        write_mails(db)
        cluster.sleep(10)
        assert table_bytes(machine, b"o") > 500

        pass_days(cluster, db)
        for _ in range(300):
            db.put("clock", b"")
        pass_days(cluster, db, days=0)
        assert table_bytes(machine, b"o") == 0


@pytest.mark.usefixtures("followed_jumps")
def test_lost_expirations_are_reported_and_the_writes_delivered():
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        with db.watch(prefix="mail:", expirations=True) as events:
            cursor = events.cursor
        db.put("mail:1", b"short", ttl=1)
        db.put("mail:2", b"long")
        pass_days(cluster, db)

        with db.watch(prefix="mail:", since=cursor, progress=2) as events:
            assert received(events) == [b"short", b"long"]
        with db.watch(prefix="mail:", since=cursor, expirations=True, progress=2) as events:
            with pytest.raises(FeedCompacted, match="iterate again"):
                next(events)
            assert events.cursor == cursor
            assert received(events) == [b"short", b"long"]

        with pytest.raises(FeedCompacted, match="skip_gaps"):
            consume(db, expirations=True, since=cursor)
        assert consume(db, expirations=True, skip_gaps=True) == ["compacted", b"short", b"long"]


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_a_group_continues_at_the_oldest_kept_write_and_logs_the_gap(mode, caplog):
    settings = SHORT_LOG | {each: {"log_bytes_max": 16_384} for each in ("leaderless", "multileader")}
    with SimCluster(3, mode=mode, partitions=1, feed_bytes_max=16_384, settings=settings) as cluster:
        db = cluster.client()
        consume(db)
        values = [b"%1000d" % number for number in range(300)]
        for number, value in enumerate(values):
            db.put(f"mail:{number}", value)
        cluster.sleep(10)

        gap, *kept = consume(db, skip_gaps=True)
        assert gap == "compacted" and len(kept) >= 8
        assert sorted(kept) == values[-len(kept) :]
        assert "the group mailer may have missed events of keyspace default" in caplog.text


@pytest.mark.usefixtures("followed_jumps")
def test_a_group_with_snapshots_gets_no_put_whose_expiration_is_lost():
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        with db.watch(prefix="mail:", expirations=True) as events:
            cursor = events.cursor
        db.put("mail:1", b"short", ttl=1)
        db.put("mail:2", b"long")
        pass_days(cluster, db)
        with pytest.raises(FeedCompacted):
            consume(db, expirations=True, since=cursor)
        assert consume(db, expirations=True, snapshot=True) == ["compacted", b"long"]


def wipe(cluster, node):
    cluster.settle()
    cluster.kill(node)
    cluster.wipe(node)
    cluster.start(node)
    cluster.sleep(30)


@pytest.mark.parametrize("wiped", ["n1", "n1 n2", "n1 n3"])
def test_a_wiped_leader_lets_a_group_read_the_log_of_another(wiped):
    with SimCluster(3, mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        consume(db)
        values = [b"%d" % number for number in range(30)]
        for value in values:
            db.put(b"mail:" + value, value)
        for node in wiped.split():
            wipe(cluster, node)

        db = cluster.client(near="n1")
        (group,) = db.cluster.consumer_groups()
        assert group.state in ("stopped", "at risk")
        assert consume(db) == values


@pytest.mark.parametrize(("cut_s", "first_kind"), [(10, "put"), (45, "compacted")])
def test_a_watch_waits_a_while_for_the_leaders_that_have_its_writes(cut_s, first_kind, monkeypatch):
    fail_feed_copies(monkeypatch)
    with SimCluster(3, mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        with db.watch() as watch:
            cursor = watch.cursor
        db.put("mail", b"1")
        wipe(cluster, "n1")
        cluster.partition(["n1"])
        cluster.sleep(3)

        def first_event():
            with db.watch(since=cursor, snapshot=True) as watch:
                return next(event.kind for event in watch if event.kind != "lagging")

        def heal():
            cluster.sleep(cut_s)
            cluster.heal()

        assert cluster.concurrently(first_event, heal)[0] == first_kind


@pytest.mark.parametrize("wiped", ["n1 n2 n3", "n2 n3 n1", "n3 n1 n2"])
def test_a_group_continues_in_the_longest_log_if_all_leaders_have_a_gap(wiped, monkeypatch):
    fail_feed_copies(monkeypatch)
    with SimCluster(3, mode="multileader", partitions=1) as cluster:
        db = cluster.client(near="n1")
        consume(db)
        for number, node in enumerate(wiped.split()):
            db.put(f"mail:{number}", b"%d" % number)
            wipe(cluster, node)
        assert consume(cluster.client(near="n1"), skip_gaps=True) == ["compacted", b"1", b"2"]


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
@pytest.mark.usefixtures("followed_jumps")
def test_a_paused_group_gets_puts_that_have_expired_since(mode):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        consume(db)
        for value in (b"first", b"second"):
            db.put("mail:1", value, ttl=1)
            cluster.sleep(3)
        pass_days(cluster, db, days=1)
        assert consume(db)[:2] == [b"first", b"second"]


def test_a_group_with_snapshots_gets_the_writes_since_a_restore(tmp_path):
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        db.create_keyspace("mails")
        consume(db.keyspace("mails"), snapshot=True)
        db.backup(tmp_path, keyspaces=["mails"])
        db.drop_keyspace("mails")
        db.restore(tmp_path)
        db.keyspace("mails").put("mail:1", b"new")
        assert consume(db.keyspace("mails"), snapshot=True) == [b"new"]
