"""`keyspace copy` makes the target equal to the source, between all modes."""

import signal
from dataclasses import replace
from itertools import count, pairwise, permutations

import pytest

import kvstore
from kvstore.cli.connection import connect
from kvstore.cli.copying import copier
from kvstore.cli.copying.copier import Copier
from kvstore.cli.copying.read_position import ReadPosition
from kvstore.cli.copying.writer import CopyWriter
from kvstore.client.sync.space import Space
from kvstore.client.sync.watch import Watch
from kvstore.core.errors import FeedCompacted, KvError, WrongType
from kvstore.data_model.change_feed import Cursor
from kvstore.testing import LocalCluster, SimCluster
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.real_client import command_line_on

MODES = ["leader", "multileader", "leaderless"]
NUMBERS = count()


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("data")) as db:
        yield db


def create(db, mode="leader", **settings):
    return db.keyspace(db.create_keyspace(f"k{next(NUMBERS)}", mode=mode, partitions=2, **settings).name)


def copy(db, source, target, *options):
    return command_line_on(db)("keyspace", "copy", source.info().name, target.info().name, *options, "-o", "table")


@pytest.mark.parametrize("modes", list(permutations(MODES, 2)))
def test_a_second_pass_writes_changes_and_deletes(db, modes, monkeypatch):
    monkeypatch.setattr(copier, "BATCH_KEYS", 2)
    source, target = (create(db, mode) for mode in modes)
    source.put_many({"a": b"1", "b": b"", b"\xff": b"\xff", "same": b"1"})
    source.put("session", b"1", ttl=3600)
    assert "compared 5 keys, wrote 5, deleted 0" in copy(db, source, target).text
    assert abs(target.read("session").expires - source.read("session").expires).total_seconds() < 60
    source["session"] = b"1"
    source["a"] = b"2"
    del source["b"]
    assert "add --yes" in copy(db, source, target).err and target["a"] == b"1"
    assert "wrote 2, deleted 1" in copy(db, source, target, "--yes").text
    assert dict(target.scan()) == dict(source.scan()) and target.read("session").expires is None


@pytest.mark.parametrize("modes", [*permutations(MODES, 2), ("leaderless", "leaderless")])
def test_crdts_never_add_up_and_can_be_updated_afterwards(db, modes):
    source, target = (create(db, mode, **({} if mode == "leader" else {"conflicts": "crdt"})) for mode in modes)
    for number in range(3):
        source.counter("hits").add(5)
        source.set("tags").add(number)
        source.set("tags").remove(number - 1)
        source.register("name").assign(number)
        source.map("cart").counter("tea").add(1)
        assert copy(db, source, target, "--yes").code == 0
        assert dict(target.scan()) == dict(source.scan())
    assert "wrote 0, deleted 0" in copy(db, source, target, "--yes").text
    target.counter("hits").add(1)
    assert target.counter("hits").value() == 16
    assert target.increment("hits", 4) == target.counter("hits").value() == 20


def test_a_copy_follows_a_lock_if_the_target_can_have_one(db):
    source, target, leaderless = create(db), create(db), create(db, "leaderless")
    for holder in (b"ada", b"bob"):
        with source.lock("report", ttl="1h", value=holder):
            assert copy(db, source, target, "--yes").code == copy(db, source, leaderless).code == 0
        assert target.lock("report").holder() == holder and not leaderless.exists("report")

    assert copy(db, source, target, "--yes").code == 0 and not target.exists("report")


def test_keys_pass_through_all_modes_with_three_replicas():
    with SimCluster(3) as cluster:
        db = cluster.client()
        spaces = [create(db, mode) for mode in (*MODES, "leader")]
        spaces[0].put("a", b"1")
        for source, target in pairwise(spaces):
            assert "wrote 1" in copy(db, source, target).text


def test_a_leader_that_lacks_the_changes_of_the_watch_is_not_read():
    with SimCluster(3, mode="multileader", partitions=1) as cluster:
        here = cluster.client(near="n1")
        there = cluster.client(near="n2")
        here.put("a", b"1")
        cluster.sleep(1)
        cluster.partition(["n1"])
        with here.watch() as events:
            position = ReadPosition(Cursor.parse(events.cursor))
            here.put_many({"b": b"1", "c": b"1"})
            assert [position.advance(next(events)) for _ in range(2)] == [[], [b"b", b"c"]]
        assert there.get("b") is None
        with pytest.raises(KvError):
            there.session(position.token).get("b", timeout=2)


def test_siblings_are_kept_resolved_or_refused(db):
    source = create(db, "leaderless")
    source.put("cart", b'["tea"]')
    source.put("cart", b'["milk"]')
    for mode in ("leaderless", "multileader"):
        target = create(db, mode)
        assert "wrote 1" in copy(db, source, target).text
        assert [each.value for each in target.read("cart").siblings] == [b'["tea"]', b'["milk"]']
        assert "wrote 0" in copy(db, source, target, "--yes").text
    target = create(db)
    refused = copy(db, source, target)
    assert refused.code == 4 and "--resolve" in refused.err
    copy(db, source, target, "--resolve", "lww")
    assert target["cart"] == b'["milk"]'
    copy(db, source, target, "--resolve", "json-union", "--yes")
    assert target["cart"] == b'["milk","tea"]'


@pytest.mark.parametrize(
    ("settings", "reason"),
    [({"mode": "leaderless"}, "holds a hash"), ({"value_bytes_max": 1024}, "user")],
)
def test_it_stops_at_a_value_that_the_target_cannot_hold(db, settings, reason):
    source = create(db)
    source.hash("user").update({"name": b"x" * 2000})
    done = copy(db, source, create(db, **settings))
    assert done.code == 2 and reason in done.err and "incomplete" in done.err


def test_it_copies_to_another_database_but_not_onto_itself(tmp_path):
    with kvstore.open(tmp_path / "old") as old:
        old.put("a", b"1")
    line = CommandLine()
    line.connect = connect
    command = ["-c", str(tmp_path / "old"), "keyspace", "copy", "default", "default"]
    assert "onto itself" in line(*command).err
    assert line(*command, "--to", str(tmp_path / "new")).code == 0
    with kvstore.open(tmp_path / "new") as new:
        assert new["a"] == b"1"


@pytest.mark.parametrize(("has_caught_up", "code"), [(False, 130), (True, 0)])
def test_the_exit_code_after_ctrl_c_shows_whether_it_had_caught_up(db, monkeypatch, has_caught_up, code):
    step = Copier.step

    def interrupted(self):
        step(self)
        if self.has_caught_up == has_caught_up:
            monkeypatch.setattr(Copier, "step", step)
            signal.raise_signal(signal.SIGINT)

    monkeypatch.setattr(Copier, "step", interrupted)
    monkeypatch.setattr(copier, "QUIET_S", 0)
    source = create(db)
    source.put("a", b"1")
    assert copy(db, source, create(db), "--follow").code == code


@pytest.mark.parametrize("mode", MODES)
def test_it_follows_through_a_pass_an_outage_and_a_gap(mode, monkeypatch):
    def catch_up():
        following.step()
        while not following.has_caught_up:
            following.step()
        assert dict(target.scan()) == dict(source.scan())

    def lose_events(self):
        raise FeedCompacted()

    monkeypatch.setattr(copier, "BATCH_KEYS", 2)
    with SimCluster(1) as cluster:
        source = create(cluster.client(), mode)
        target = create(cluster.client())
        source.put_many(dict.fromkeys("abcdef", b"old"))
        following = Copier(source, target, CopyWriter(target, None), follows=True)
        following.step()
        source["a"] = source["e"] = b"new"
        del source["f"]
        following.step()
        cluster.kill("n1")
        with pytest.raises(KvError):
            catch_up()
        cluster.start("n1")
        catch_up()
        del source["b"]
        with monkeypatch.context() as patch:
            patch.setattr(Watch, "__next__", lose_events)
            following.step()
        catch_up()


@pytest.mark.parametrize("ttl", [None, 7200])
def test_of_equal_siblings_the_last_to_expire_counts(db, ttl):
    source = create(db, "leaderless")
    target = create(db, "leaderless")
    source.put("cart", b"tea", ttl=ttl)
    source.put("cart", b"tea", ttl=600)
    source.put("cart", b"milk")
    copy(db, source, target)
    lasting, brief, _ = source.read("cart").siblings
    copied = target.read("cart").siblings[0]
    assert copied.expires is None if lasting.expires is None else (copied.expires - brief.expires).total_seconds() > 600


def test_a_write_just_before_ctrl_c_is_copied(db, monkeypatch):
    step = Copier.step

    def interrupted(self):
        step(self)
        if self.has_caught_up and "last" not in source:
            source.put("last", b"1")
            signal.raise_signal(signal.SIGINT)

    monkeypatch.setattr(Copier, "step", interrupted)
    monkeypatch.setattr(copier, "QUIET_S", 0.5)
    source = create(db)
    target = create(db)
    assert copy(db, source, target, "--follow").code == 0
    assert target.get("last") == b"1"


@pytest.mark.parametrize("replaced", ["source", "target"])
def test_it_stops_if_a_keyspace_is_replaced(db, monkeypatch, replaced):
    step = Copier.step

    def replacing(self):
        step(self)
        if self.compared == 1:
            db.drop_keyspace(name)
            db.create_keyspace(name, partitions=2)

    monkeypatch.setattr(Copier, "step", replacing)
    monkeypatch.setattr(copier, "BATCH_KEYS", 1)
    source = create(db)
    target = create(db)
    source.put_many(dict.fromkeys("abc", b"new"))
    target.put_many(dict.fromkeys("abc", b"old"))
    name = (source if replaced == "source" else target).info().name
    done = copy(db, source, target, "--yes")
    assert done.code == 2 and "was replaced" in done.err
    assert replaced == "target" or len(list(target.scan())) == 3


def test_a_partly_restored_source_is_refused(db, monkeypatch):
    source = create(db)
    target = create(db)
    target.put("a", b"1")
    info = Space.info
    monkeypatch.setattr(Space, "info", lambda self: replace(info(self), is_incomplete=True))
    assert "restore" in copy(db, source, target, "--yes").err
    assert target["a"] == b"1"


def test_a_transaction_increments_a_copied_counter(db):
    source = create(db, "leaderless", conflicts="crdt")
    target = create(db)
    source.increment("hits", 41)
    source.set("tags").add("new")
    copy(db, source, target)
    with target.transaction() as tx:
        assert [tx.increment("hits"), tx.increment("hits")] == [42, 43]
    assert target.increment("hits") == 44
    with pytest.raises(WrongType):
        target.increment("tags")


@pytest.mark.parametrize("mode", MODES)
def test_a_permanent_key_does_not_get_the_default_ttl(db, mode):
    source = create(db, "leaderless")
    target = create(db, mode, ttl=60)
    target.put("kept", b"old")
    source.put("kept", b"1")
    source.put("brief", b"1", ttl=3600)
    assert "wrote 2" in copy(db, source, target, "--yes").text
    assert target["kept"] == b"1" and target.read("kept").expires is None and target.read("brief").expires
    assert "wrote 0" in copy(db, source, target, "--yes").text


@pytest.mark.parametrize("mode", MODES)
def test_an_expiry_does_not_depend_on_the_clock_of_the_command(mode):
    with SimCluster(1) as cluster:  # its date is long before that of this process
        db = cluster.client()
        source = create(db)
        target = create(db, mode)
        source.put("session", b"1", ttl=3600)
        assert copy(db, source, target).code == 0
        cluster.sleep(1)
        assert target.read("session").expires == source.read("session").expires


@pytest.mark.parametrize("modes", [("leader", "leaderless"), ("leaderless", "multileader")])
def test_the_expiry_of_a_crdt_does_not_depend_on_the_clock_of_the_command(modes):
    with SimCluster(1) as cluster:
        db = cluster.client()
        source, target = (create(db, mode, **({} if mode == "leader" else {"conflicts": "crdt"})) for mode in modes)
        for ttl in (3600, 7200):
            source.counter("hits").add(1)
            source.map("cart").counter("tea").add(1)
            for key in ("hits", "cart"):
                source.expire(key, ttl)

            assert copy(db, source, target, "--yes").code == 0
            cluster.sleep(1)
            assert dict(target.scan()) == dict(source.scan())
            assert all(target.read(key).expires == source.read(key).expires for key in ("hits", "cart"))


@pytest.mark.parametrize("mode", MODES)
def test_the_copy_of_a_single_node_gets_the_usual_replicas(mode, tmp_path):
    with kvstore.open(tmp_path) as db:
        db.create_keyspace("notes", mode=mode)

    with SimCluster(3) as cluster:
        there = cluster.client()
        line = CommandLine()
        line.connect = lambda settings: (
            connect(settings) if settings.cluster == str(tmp_path) else command_line_on(there).connect(settings)
        )
        done = line("-c", str(tmp_path), "keyspace", "copy", "notes", "notes", "--to", "kv://simulated")
        assert done.code == 0, done.err
        usual = there.create_keyspace("usual", mode=mode)
        copied = there.describe_keyspace("notes")
        assert (copied.replicas, copied.read_quorum, copied.write_quorum) == (3, usual.read_quorum, usual.write_quorum)


@pytest.mark.cluster
def test_a_source_with_offline_leaders_is_not_replaced(tmp_path):
    with LocalCluster(1) as cluster:
        db = cluster.client(timeout=30)
        db.create_keyspace("notes", mode="multileader")
        command = ["keyspace", "copy", "notes", "notes2", "--replace", "--yes"]
        with kvstore.open(tmp_path, join=cluster.url, keyspace="notes", name="tablet") as tablet:
            tablet.sync(timeout="1m")
            with tablet.offline():
                tablet.put("lunch", b"pizza")
                assert "(tablet) cannot continue in a copy" in command_line_on(db)(*command).err
            tablet.sync(timeout="1m")

        db.forget_leader("tablet")
        assert command_line_on(db)(*command).code == 0
        assert db.keyspace("notes").get("lunch") == b"pizza"


@pytest.mark.parametrize(("mode", "later_ttl"), [("leaderless", None), ("multileader", 7200)])
def test_a_crdt_lasts_as_long_as_its_last_part(mode, later_ttl):
    with SimCluster(seed=1, mode=mode, conflicts="crdt", partitions=1) as cluster:
        level = {"read": 1, "write": 1} if mode == "leaderless" else {}
        here, there = (cluster.client(near=node).with_options(**level) for node in ("n1", "n3"))
        there.get("hits")
        cluster.partition(["n1", "n2"], ["n3"])
        here.counter("hits", ttl=3600).add(1)
        there.counter("hits", ttl=later_ttl).add(2)
        cluster.heal()
        cluster.settle()

        db = cluster.client(timeout=30)
        assert (
            command_line_on(db)("keyspace", "copy", "default", "new", "--mode", "leader", "--replace", "--yes").code
            == 0
        )
        expires = db.read("hits").expires
        left_s = expires and (expires - cluster.utcnow()).total_seconds()
        assert db.counter("hits").value() == 3 and left_s == (later_ttl and pytest.approx(later_ttl, abs=600))
