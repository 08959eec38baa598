"""A transactional function or a block reaches data only through its `tx`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from inspect import getattr_static, isfunction

import pytest

import kvstore
from kvstore import codecs
from kvstore.client.sync.space import Space
from kvstore.errors import InvalidRequest
from kvstore.testing import SimCluster

ELSEWHERE = "make this call before or after the transaction"


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    return cluster.client()


def fill_batch(db):
    with db.batch() as batch:
        batch.put("a", b"1")


REFUSED = {
    "get": (lambda db: db.get("a"), "tx.get(…)"),
    "read": (lambda db: db.read("a"), "tx.read(…)"),
    "exists": (lambda db: db.exists("a"), "tx.read(…).exists"),
    "in": (lambda db: "a" in db, "tx.read(…).exists"),
    "no transactions": (lambda db: db.keyspace("carts").get("a"), ELSEWHERE),
    "get_many": (lambda db: db.get_many(["a"]), "tx.get_many(…)"),
    "read_many": (lambda db: db.read_many(["a"]), "tx.get_many(…)"),
    "scan": (lambda db: list(db.scan()), "tx.scan(…)"),
    "scan_records": (lambda db: list(db.scan_records()), "tx.scan(…)"),
    "history": (lambda db: db.history("a"), ELSEWHERE),
    "put": (lambda db: db.put("a", b"1"), "tx.put(…)"),
    "write": (lambda db: db.write("a", b"1"), "tx.put(…)"),
    "resolve": (lambda db: db.resolve("a", b"1"), "tx.put(…)"),
    "put_many": (lambda db: db.put_many({"a": b"1"}), "tx.put(…) in a loop"),
    "update": (lambda db: db.update("a", lambda old: b"1"), "tx.update(…)"),
    "delete": (lambda db: db.delete("a"), "tx.delete(…)"),
    "erase": (lambda db: db.erase("a"), "tx.delete(…)"),
    "delete_range": (lambda db: db.delete_range("a"), "tx.delete(…) in a loop"),
    "increment": (lambda db: db.increment("a"), "tx.increment(…)"),
    "append": (lambda db: db.append("a", b"1"), "tx.append(…)"),
    "swap": (lambda db: db.swap("a", b"1"), "tx.swap(…)"),
    "pop": (lambda db: db.pop("a"), "tx.pop(…)"),
    "expire": (lambda db: db.expire("a", 5), "tx.expire(…)"),
    "persist": (lambda db: db.persist("a"), "tx.persist(…)"),
    "batch": (fill_batch, "tx.put(…) in a loop"),
    "counter": (lambda db: db.counter("a").add(), "tx.counter(…).add(…)"),
    "set": (lambda db: db.set("a").add("x"), "tx.set(…).add(…)"),
    "hash": (lambda db: db.hash("a").value(), "tx.hash(…).value(…)"),
    "members": (lambda db: db.members("a").add("x"), "tx.members(…).add(…)"),
    "documents": (lambda db: db.documents("d/", dict).put("a", {}), "tx.documents('d/', …).put(…)"),
    "index": (lambda db: db.documents("d/", dict).create_index("a"), ELSEWHERE),
    "space": (lambda db: db.space("p:").get("a"), "tx.space('p:').get(…)"),
    "codec": (lambda db: db.space(codec=codecs.json).get("a"), "tx.space('', codec=…).get(…)"),
    "keyspace": (lambda db: db.keyspace("log").put("a", b"1"), "tx.keyspace('log').put(…)"),
    "with_options": (lambda db: db.with_options(timeout=1).get("a"), "tx.get(…)"),
    "session": (lambda db: db.session().get("a"), "tx.get(…)"),
    "transaction": (lambda db: db.transaction(), "function(tx, …)"),
    "run_transaction": (lambda db: db.run_transaction(lambda tx: None), "function(tx, …)"),
    "transactional": (lambda db: db.transactional(fill_batch)(), "fill_batch(tx, …)"),
    "queue": (lambda db: db.queue("q").put(b"1"), "queue.put(…, tx=tx)"),
    "take": (lambda db: db.queue("q").take(timeout=0), ELSEWHERE),
    "lock": (lambda db: db.lock("l").acquire(), ELSEWHERE),
    "lease": (lambda db: db.lease(5).put("a", b"1"), ELSEWHERE),
    "election": (lambda db: db.election("e").campaign(b"1"), ELSEWHERE),
}
NOT_TRIED = {
    "they are allowed": "info where replicas partitions why_not_gc outcome watch mirror claims claim_of",
    "they take the path of one above": "edit read_stored register multi_register flag maximum minimum map",
    "they are loops over other calls": "parameters to_arrow write_arrow mapping",
}


def test_each_method_of_a_space_is_decided():
    methods = {name for name in dir(Space) if name[0] != "_" and isfunction(getattr_static(Space, name))}
    assert methods <= {*REFUSED, *" ".join(NOT_TRIED.values()).split()}


def in_function(db, call):
    db.run_transaction(lambda tx: call(db))


def in_block(db, call):
    with db.transaction():
        call(db)


@pytest.mark.parametrize(
    "inside",
    [
        pytest.param(in_function, marks=pytest.mark.detects("function-uses-only-tx")),
        pytest.param(in_block, marks=pytest.mark.detects("block-uses-only-tx")),
    ],
)
def test_a_call_without_tx_is_refused_and_the_error_shows_the_corrected_one(db, inside):
    db.create_keyspace("log")
    db.create_keyspace("carts", mode="leaderless")
    db.keyspace("carts").get("a")
    wrong = {}
    for name, (call, corrected) in REFUSED.items():
        with pytest.raises(InvalidRequest, match=r"nothing was sent.*kvstore\.independent") as refused:
            inside(db, call)
        if corrected not in str(refused.value):
            wrong[name] = str(refused.value)
    assert not wrong
    assert not [*db.scan(), *db.keyspace("log").scan()]


def test_an_embedded_database_refuses_the_reads_that_need_no_request(tmp_path):
    with kvstore.open(tmp_path) as db:
        db.get("a")
        with pytest.raises(InvalidRequest, match=r"write tx\.get\("):
            db.run_transaction(lambda tx: db.get("a"))
        assert db.get("a") is None


def test_an_independent_call_takes_effect_although_the_function_raises(db):
    db.create_keyspace("users")

    @db.transactional
    def log_in(tx):
        tx.keyspace("users").get("password")
        tx.get("is_locked")
        with kvstore.independent():
            db.increment("failures")
        raise PermissionError

    with pytest.raises(PermissionError):
        log_in()
    assert db.get("failures") == b"1"


def test_a_block_allows_independent_calls_and_all_calls_after_its_end(db):
    add = db.transactional(lambda tx: tx.increment("a"))
    for end in ("commit", "rollback"):
        with db.transaction() as tx:
            with kvstore.independent():
                add()
            getattr(tx, end)()
            add()
    assert add() == 5


def test_the_task_of_a_block_is_refused_only_while_the_block_is_open(cluster):
    db = cluster.async_client()

    async def add_later():
        await asyncio.sleep(5)
        return await db.increment("a")

    async def main():
        with pytest.raises(InvalidRequest, match="nothing was sent"):
            async with db.transaction():
                later = asyncio.create_task(add_later())
                await asyncio.gather(db.increment("a"))
        return await later

    assert cluster.run(main()) == 1


@pytest.mark.parametrize("level", ["serializable", "snapshot"])
def test_the_block_of_a_generator_binds_its_own_code_but_not_its_caller(db, level):
    def users():
        with db.transaction(level=level) as tx:
            for key in tx.scan("user:", keys_only=True):
                yield key
                with pytest.raises(InvalidRequest, match=r"write tx\.get\("):
                    db.get(key)

    db.put_many({"user:1": b"", "user:2": b""})
    for key in users():
        db.run_transaction(lambda tx, key: tx.put(b"seen:" + key, b""), key)
        db.increment("users")
    assert db.get("users") == b"2"


def test_the_block_of_an_asynchronous_generator_binds_it_after_an_await_but_no_task_of_its_caller(cluster):
    db = cluster.async_client()

    async def values():
        async with db.transaction() as tx:
            yield await tx.get("a")
            await asyncio.sleep(1)  # the caller's task runs meanwhile
            await db.put("b", b"")

    async def main():
        with pytest.raises(InvalidRequest, match="nothing was sent"):
            async for _ in values():
                task = asyncio.create_task(db.put("a", b""))
        await task
        return await db.get_many(["a", "b"])

    assert cluster.run(main()) == {"a": b""}


def test_a_generator_that_its_caller_drops_ends_its_block(db):
    def values():
        with db.transaction(strategy="pessimistic") as tx:
            yield tx.get_for_update("a")

    for _ in values():
        break
    db.put("a", b"", timeout=1)


def test_the_rule_holds_where_a_generator_has_passed_its_transaction_on(db):
    def transactions():
        with db.transaction() as tx:
            yield tx

    def delegating():
        yield from transactions()

    for block in (transactions, delegating):
        with contextmanager(block)(), pytest.raises(InvalidRequest, match="nothing was sent"):
            db.put("a", b"")
    for tx in transactions():
        tx.put("b", b"")
        with pytest.raises(InvalidRequest, match="nothing was sent"):
            db.put("a", b"")
    assert db.get_many(["a", "b"]) == {"b": b""}


@pytest.mark.parametrize("write", [lambda tx: tx.put("n", b"stale"), lambda tx: tx.counter("c").add(1)])
def test_the_caller_of_a_generator_cannot_write_with_its_transaction_after_a_plain_call(db, write):
    def transactions():
        with db.transaction() as tx:
            yield tx

    for tx in transactions():
        db.get("n")  # it would not be validated
        with pytest.raises(InvalidRequest, match="this write was refused"):
            write(tx)
    assert db.get_many(["n", "c"]) == {}


def test_a_generator_itself_may_write_after_the_plain_calls_of_its_caller(cluster, db):
    def values():
        with db.transaction() as tx:
            yield tx.get("a")
            tx.put("a", b"")

    async def async_values(other):
        async with other.transaction() as tx:
            yield await tx.get("b")
            await asyncio.gather(tx.put("b", b""))

    async def main(other):
        async for _ in async_values(other):
            await other.get("c")

    for _ in values():
        db.get("c")
    cluster.run(main(cluster.async_client()))
    assert db.get_many(["a", "b"]) == {"a": b"", "b": b""}


def test_a_batch_from_before_a_transaction_takes_no_write_inside_it(db):
    with db.batch() as batch, db.transaction(), pytest.raises(InvalidRequest, match="nothing was sent"):
        batch.put("mail", b"")
    assert not db.exists("mail")


@pytest.mark.parametrize("confirm", [lambda events: events.confirm(), next])
def test_a_transaction_confirms_no_event_of_a_group(db, confirm):
    with db.watch(group="g") as events:
        db.put("a", b"")
        db.put("a", b"later")
        with pytest.raises(InvalidRequest, match=r"confirm\(\) after the transaction"), db.transaction():
            assert next(events).value == b""
            confirm(events)
    with db.watch(group="g") as events:
        assert next(events).value == b""


def test_a_joined_function_has_the_rule_for_its_own_keys_also_in_a_block_or_a_thread_pool(tmp_path):
    with kvstore.open(tmp_path) as db, ThreadPoolExecutor(1) as pool:
        users = db.space("user:")
        register = users.transactional(lambda tx: users.put("ada", b"1"))

        with pytest.raises(InvalidRequest, match=r"write tx\.put\("), db.transaction() as tx:
            register(tx)
        with pytest.raises(InvalidRequest, match=r"write tx\.put\("):
            db.run_transaction(lambda tx: pool.submit(register, tx).result())
        assert pool.submit(db.get, "user:ada").result() is None


def test_the_change_of_a_plain_update_may_use_the_client(db):
    db.put("name", b"Ada")
    assert db.update("copy", lambda old: db.get("name")) == b"Ada"
    assert db.documents("u/", dict).update("1", lambda old: {"name": db.get("name").decode()}) == {"name": "Ada"}


def test_a_function_may_make_administrative_calls(db):
    @db.transactional
    def inspect(tx):
        db.create_keyspace("log", if_absent=True)
        db.cluster.consumer_groups()
        return db.info().mode, db.where("a").partition >= 0, len(db.nodes()), len(db.replicas("a").copies)

    assert inspect() == ("leader", True, 1, 1)


def test_renewals_watches_and_mirrors_continue_during_a_function(cluster, db):
    db.queue("q").put(b"1")
    lock = db.lock("l", ttl=3, renew=True)
    with lock, db.queue("q", visibility=3).take() as job, db.watch("a", group="g") as events:

        @db.transactional
        def work(tx):
            with db.mirror("a") as mirror:
                cluster.client().put("a", b"1")
                cluster.sleep(20)
                lock.renew()
                job.extend()
                job.finish(tx=tx)
                return next(events).value, mirror["a"], lock.lost

        assert work() == (b"1", b"1", False)
    assert db.queue("q").take(timeout=5) is None


def test_a_refused_release_leaves_the_lock_and_the_job_held(db):
    db.queue("q").put(b"1")
    with db.lock("l") as lock, db.queue("q").take() as job:
        for end in (lock.release, job.finish, job.retry, job.reject):
            with pytest.raises(InvalidRequest, match="nothing was sent"):
                db.run_transaction(lambda tx, end: end(), end)
        assert not lock.lost
    assert db.queue("q").take(timeout=60) is None


@pytest.mark.parametrize(("around", "mails"), [(nullcontext, b"1"), (kvstore.independent, b"2")])
def test_only_the_task_of_the_committed_attempt_writes(cluster, around, mails):
    db, other, tasks = cluster.async_client(), cluster.async_client(), []

    async def send_mail():
        await asyncio.sleep(5)
        await db.increment("mails")

    @db.transactional
    async def order(tx):
        await tx.increment("a")
        with around():
            tasks.append(asyncio.create_task(send_mail()))
        if len(tasks) == 1:
            await other.increment("a")

    async def main():
        await order()
        await asyncio.gather(*tasks, return_exceptions=True)
        return await db.get("mails")

    assert cluster.run(main()) == mails


def test_a_thread_that_inherits_the_context_is_refused_too(tmp_path):
    with kvstore.open(tmp_path) as db, pytest.raises(InvalidRequest, match=r"write tx\.put\("):
        db.run_transaction(lambda tx: asyncio.run(asyncio.to_thread(db.put, "a", b"1")))
