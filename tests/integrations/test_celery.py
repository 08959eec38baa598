"""Celery's producers and consumers on a simulated cluster. `test_celery_worker.py` has real workers."""

import asyncio
from pathlib import Path

import pytest
from celery import Celery, chord, group
from celery.exceptions import NotRegistered, WorkerLostError
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

import kvstore
from kvstore.errors import InvalidRequest, WrongMode
from kvstore.integrations.celery import run_tasks
from kvstore.integrations.celery.broker import _cached_broker
from tests.support.cluster.examples import ExampleRunner, examples_of

TRANSPORT = "kvstore.integrations.celery:Transport"
HOUR_S = 3600
MALFORMED = [
    b"\xff",
    b"[]",
    b'{"__type__": "decimal", "__value__": "abc"}',
    b'{"body": "a", "properties": {"body_encoding": "base64", "delivery_tag":"","delivery_info":{"routing_key":""}}}',
]
in_virtual_time = pytest.mark.kvstore(seeds=1)


@pytest.fixture
def app(kv_sim):
    with Celery(set_as_current=False) as app:
        app.conf.update(broker_transport=TRANSPORT, result_backend="kvstore.integrations.celery:Backend")
        app.conf.task_acks_late = True
        yield app


@pytest.fixture
def add(app):
    @app.task(name="add", shared=False)
    def add(a, b):
        return a + b

    return add


@pytest.fixture
def jobs(kv_sim):
    return kv_sim.client().queue("celery/celery")


def consume(app, *queues, prefetch=0):
    """Return a connection with a consumer, and the list of its messages."""
    connection = app.connection_for_read()
    messages = []
    consumer = connection.Consumer([Queue(name) for name in queues or ["celery"]], on_message=messages.append)
    consumer.qos(prefetch_count=prefetch)
    consumer.consume()
    return connection, messages


def drain(connection, seconds=1):
    with pytest.raises(TimeoutError):
        while True:
            connection.drain_events(timeout=seconds)


@in_virtual_time
def test_results_groups_chains_and_chords(app, add, jobs):
    @app.task(shared=False)
    def total(numbers):
        return sum(numbers)

    results = [
        add.delay(1, 2),
        group(add.s(n, n) for n in range(3)).delay(),
        (add.s(1, 1) | add.s(5)).delay(),
        chord(add.s(n, n) for n in range(3))(total.s()),
    ]
    run_tasks(app)
    assert [result.get(timeout=1) for result in results] == [3, [0, 2, 4], 7, 6]
    assert jobs.counts() == kvstore.JobCounts()

    results[0].forget()
    assert app.AsyncResult(results[0].id).state == "PENDING"


@in_virtual_time
def test_a_result_expires(app, kv_sim):
    app.conf.result_expires = 5
    app.backend.mark_as_done("id", 1)
    kv_sim.sleep(6)
    assert app.AsyncResult("id").state == "PENDING"


@in_virtual_time
def test_a_countdown_passes_in_the_queue(app, add, jobs, kv_sim):
    result = add.apply_async((1, 2), countdown=3)
    assert (run_tasks(app, wait=2), jobs.counts().delayed) == (0, 1)
    assert (run_tasks(app, wait=2), result.result) == (1, 3)


@in_virtual_time
def test_a_task_has_more_retries_than_a_job_has_attempts(app, jobs):
    @app.task(bind=True, max_retries=11, shared=False)
    def stubborn(self):
        if self.request.retries < 11:
            raise self.retry(countdown=0.1)
        return "done"

    result = stubborn.delay()
    assert (run_tasks(app), result.result, jobs.counts()) == (12, "done", kvstore.JobCounts())


@in_virtual_time
def test_a_rejected_message_is_a_dead_letter(app, add, jobs):
    add.delay(1, 2)
    connection, messages = consume(app)
    with connection:
        connection.drain_events(timeout=5)
        messages[-1].reject()

    (letter,) = jobs.list_dead_letters()
    assert "Celery has rejected" in letter.error


@in_virtual_time
def test_requeues_back_off_and_use_attempts_but_shutdowns_do_not(app, add, jobs, kv_sim, monkeypatch):
    for module in ("broker", "intake"):
        monkeypatch.setattr(f"kvstore.integrations.celery.{module}.ATTEMPTS", 3)
    monkeypatch.setattr("kvstore.integrations.celery.transport.current_app", app)  # as in a worker
    result = (add.s(1, 2) | add.s(3)).delay()
    redelivered = []
    for is_requeued in [False] * 4 + [True] * 3:
        connection, messages = consume(app)
        with connection:
            connection.drain_events(timeout=5)
            if is_requeued:
                redelivered.append(messages[0].delivery_info["redelivered"])
                messages[0].requeue()
        if is_requeued:
            assert jobs.counts() == kvstore.JobCounts(delayed=1)
            kv_sim.sleep(2 ** (len(redelivered) - 1))

    assert redelivered == [False, True, True]

    assert run_tasks(app) == 0
    for failed in (result.parent, result):
        with pytest.raises(WorkerLostError, match="no worker has completed the task"):
            failed.get(timeout=1)

    assert jobs.requeue_all() == 1
    assert (run_tasks(app), app.AsyncResult(result.id).get()) == (2, 6)


@in_virtual_time
def test_a_message_whose_consumer_fails_uses_an_attempt(app, add, jobs):
    add.delay(1, 2)
    with app.connection_for_read() as connection, pytest.raises(ZeroDivisionError):
        connection.Consumer([Queue("celery")], on_message=lambda _: 1 / 0).consume()
        connection.drain_events(timeout=5)
    assert jobs.counts() == kvstore.JobCounts(delayed=1)


@in_virtual_time
def test_a_foreign_job_is_a_dead_letter(app, add, jobs):
    jobs.put_many(MALFORMED)
    add.delay(1, 2)
    assert (run_tasks(app), jobs.counts()) == (1, kvstore.JobCounts(dead=len(MALFORMED)))


@in_virtual_time
def test_a_foreign_broadcast_is_skipped(app, kv_sim, caplog):
    news = Exchange("news", type="fanout")
    messages = []
    with app.connection_for_read() as connection:
        connection.Consumer([Queue("mine", news)], on_message=messages.append).consume()
        for value in MALFORMED:
            kv_sim.client().put("celery-broadcasts/news", value)
        connection.Producer().publish("goal", exchange=news)
        drain(connection)
    assert [message.payload for message in messages] == ["goal"]
    assert caplog.text.count("malformed") == len(MALFORMED)


@in_virtual_time
def test_run_tasks_finds_all_queues_and_fails_an_unknown_task(app, add, jobs):
    app.conf.task_routes = {"add": {"queue": "routed"}}
    results = [
        add.delay(1, 1),
        add.apply_async((1, 2), queue=Queue("mail/eu", routing_key="mail/eu")),
        (add.s(1, 1) | add.s(2).set(queue="later")).delay(),
    ]
    unknown = app.send_task("unknown")
    assert (run_tasks(app), [result.result for result in results]) == (4, [2, 3, 4])
    assert (type(unknown.result), jobs.counts()) == (NotRegistered, kvstore.JobCounts(dead=1))


@in_virtual_time
def test_storing_a_result_outlasts_an_outage_and_reading_does_not(app, kv_sim, monkeypatch):
    monkeypatch.setattr("kvstore.integrations.celery.backend.TIMEOUT_S", 1)
    app.backend.mark_as_started("id")
    kv_sim.kill(*kv_sim.nodes)
    with pytest.raises(kvstore.errors.KvError):
        app.backend.get_state("id")

    def mend_later():
        kv_sim.sleep(5)
        kv_sim.mend()

    kv_sim.concurrently(lambda: app.backend.mark_as_done("id", 1), mend_later)
    assert app.AsyncResult("id").state == "SUCCESS"


@pytest.mark.kvstore(seeds=1, ttl="1s")
def test_bindings_and_lasting_results_outlast_the_ttl_of_their_keyspace(app, kv_sim):
    app.conf.result_expires = None
    app.backend.mark_as_done("id", 1)
    with app.connection_for_write() as connection:
        Queue("sport", Exchange("news"), "ball").declare(channel=connection.default_channel)
        kv_sim.sleep(3)
        connection.Producer().publish("goal", exchange="news", routing_key="ball")
    assert app.AsyncResult("id").state == "SUCCESS"


@in_virtual_time
@pytest.mark.parametrize(
    ("visibility", "seconds"), [(5, 12), pytest.param(30, HOUR_S, marks=[pytest.mark.heavy, pytest.mark.timeout(1200)])]
)
def test_a_long_task_is_delivered_once(app, add, jobs, kv_sim, visibility, seconds):
    app.conf.broker_transport_options = {"visibility": visibility}
    add.delay(1, 2)
    first, held = consume(app)
    first.drain_events(timeout=5)
    second, others = consume(app)
    with first, second:
        kv_sim.kill(kv_sim.client().where("celery/celery/due/").leader)
        for _ in range(seconds // 12):  # the simulation takes a call of five minutes for stuck
            drain(second, 12)
        drain(first)
        held[0].ack()
    assert (len(held), others, jobs.counts()) == (1, [], kvstore.JobCounts())


@in_virtual_time
def test_the_prefetch_count_covers_all_queues_and_closing_returns_the_messages(app, add, kv_sim):
    queues = [kv_sim.client().queue(f"celery/{name}") for name in "ab"]
    for name in "aaabbb":
        add.apply_async((1, 2), queue=name)

    connection, messages = consume(app, "a", "b", prefetch=3)
    with connection:
        drain(connection)
        assert len(messages) == sum(queue.counts().running for queue in queues) == 3
        messages[0].ack()
        drain(connection)
        assert len(messages) == 4
    assert sum(queue.counts().ready for queue in queues) == 5


@in_virtual_time
@pytest.mark.parametrize(("prefetch", "delay_ms"), [(1, 40), (4, 0)])
def test_queues_with_a_backlog_take_turns_and_keep_their_order(app, add, kv_sim, prefetch, delay_ms):
    for number in range(8):
        for name in "ab":
            add.apply_async((name, number), queue=name)
    for node in kv_sim.nodes if delay_ms else ():
        kv_sim.slow(node, delay_ms)

    connection, messages = consume(app, "a", "b", prefetch=prefetch)
    with connection:
        for number in range(2 + 2 * prefetch):
            connection.drain_events(timeout=5)
            kv_sim.sleep(0.6)
            messages[number].ack()

    arguments = [message.payload[0] for message in messages]
    for name in "ab":
        numbers = sorted(number for queue, number in arguments if queue == name)
        assert len(numbers) >= len(messages) // 3 and numbers == list(range(len(numbers)))


@in_virtual_time
def test_a_queue_that_another_worker_has_emptied_keeps_no_room(app, add, kv_sim):
    connection, messages = consume(app, "a", "b", prefetch=2)
    with connection:
        for name in "aaaab":
            add.apply_async((1, 2), queue=name)
            drain(connection, 0.3)
        kv_sim.client().queue("celery/b").take(timeout=5).finish()

        for message in messages[:]:
            message.ack()
        drain(connection)
        assert len(messages) == 4


@in_virtual_time
@pytest.mark.parametrize(("verdict", "left"), [("ack", kvstore.JobCounts()), ("reject", kvstore.JobCounts(dead=1))])
def test_a_verdict_counts_if_the_program_exits_without_closing_its_connection(app, add, jobs, verdict, left):
    add.delay(1, 2)
    connection, messages = consume(app)
    connection.drain_events(timeout=5)
    getattr(messages[0], verdict)()

    connection.transport.broker.db.close()  # as the exit does
    _cached_broker.cache_clear()
    assert jobs.counts() == left


@in_virtual_time
def test_an_acknowledgement_counts_if_the_program_exits_just_as_it_is_applied(app, add, jobs):
    add.delay(1, 2)
    connection, messages = consume(app, prefetch=1)
    connection.drain_events(timeout=5)
    broker = connection.transport.broker

    async def acknowledge_and_exit():
        messages[0].ack()
        await asyncio.sleep(0)  # the task that holds the job has got the verdict, but has not run yet
        await broker.space.close()

    broker.loop.run(acknowledge_and_exit())
    _cached_broker.cache_clear()
    assert jobs.counts() == kvstore.JobCounts()


@in_virtual_time
def test_a_message_that_needs_no_acknowledgement_is_finished_although_its_consumer_fails(app, add, jobs):
    add.delay(1, 2)
    with app.connection_for_read() as connection, pytest.raises(ZeroDivisionError):
        connection.Consumer([Queue("celery")], on_message=lambda _: 1 / 0, no_ack=True).consume()
        connection.drain_events(timeout=5)
    assert jobs.counts() == kvstore.JobCounts()


@in_virtual_time
def test_purge_leaves_the_running_tasks(app, add, jobs):
    for countdown in (None, None, 60):
        add.apply_async((1, 2), countdown=countdown)
    connection, _ = consume(app, prefetch=1)
    with connection:
        connection.drain_events(timeout=5)
        assert connection.default_channel.queue_declare("celery", passive=True).message_count == 2
        assert app.control.purge() == 2
        assert jobs.counts() == kvstore.JobCounts(running=1)


@in_virtual_time
def test_a_topic_exchange_uses_the_bindings_of_other_connections(app, add, kv_sim):
    news = Exchange("news", type="topic")
    with app.connection_for_read() as connection:
        Queue("sport", news, "sport.#").declare(channel=connection.default_channel)

    with app.connection_for_write() as connection:
        connection.Producer().publish("goal", exchange="news", routing_key="sport.ball")
        with pytest.raises(InvalidRequest, match="no queue is bound"):
            connection.Producer().publish("rain", exchange=news, routing_key="weather")
    assert kv_sim.client().queue("celery/sport").counts().ready == 1


@in_virtual_time
def test_a_task_commits_with_data(app, add, kv_sim):
    db = kv_sim.client()
    db.create_keyspace("orders")
    with pytest.raises(ZeroDivisionError), db.transaction() as tx:
        add.apply_async((1, 1), tx=tx)
        raise ZeroDivisionError

    with db.keyspace("orders").space("order/", codec=kvstore.codecs.json).transaction() as tx:
        tx.put("17", "tea")
        single = add.apply_async((2, 2), tx=tx)
        several = group(add.s(3, 3), add.s(4, 4)).apply_async(tx=tx)
        chained = (add.s(1, 1) | add.s(5)).apply_async(tx=tx)
        assert run_tasks(app, wait=0.5) == 0
    assert (run_tasks(app), single.result, several.get(timeout=1), chained.result) == (5, 4, [6, 8], 7)


@in_virtual_time
def test_a_chord_takes_a_transaction_only_after_a_task(app, add, jobs, kv_sim):
    work = group(add.s(1), add.s(2)) | add.s([0])
    with kv_sim.client().transaction() as tx, pytest.raises(InvalidRequest, match="chord"):
        work.apply_async([1], tx=tx)
    assert jobs.counts() == kvstore.JobCounts()

    with kv_sim.client().transaction() as tx:
        result = (add.s(1, 1) | work).apply_async(tx=tx)
    run_tasks(app)
    assert result.result == [3, 4, 0]


def test_a_transaction_of_another_cluster_is_refused(add, tmp_path):
    with kvstore.open(tmp_path) as db, db.transaction() as tx, pytest.raises(InvalidRequest, match="another cluster"):
        add.apply_async((1, 2), tx=tx)


@pytest.mark.parametrize(
    ("settings", "options", "reason"),
    [
        ({}, {"priority": 3}, "no priorities"),
        ({}, {"tx": "tx"}, "tx must be a transaction"),
        ({"result_backend": "rpc://"}, {}, "rpc://"),
    ],
)
def test_refusals(app, jobs, settings, options, reason):
    app.conf.update(settings)
    with pytest.raises(InvalidRequest, match=reason):
        app.send_task("add", **options)
    assert jobs.counts() == kvstore.JobCounts()


@pytest.mark.kvstore(mode="leaderless")
def test_a_keyspace_without_a_leader_is_refused(app):
    with pytest.raises(WrongMode):
        app.send_task("add")


@in_virtual_time
def test_an_outage_is_an_operational_error_and_a_consumer_outlasts_it(app, add, kv_sim):
    add.delay(1, 2)
    connection, messages = consume(app)
    with connection:
        drain(connection)
        kv_sim.kill(*kv_sim.nodes)
        with pytest.raises(OperationalError):
            add.apply_async((1, 2), retry=False)
        messages[0].ack()

        kv_sim.mend()
        add.delay(3, 4)
        drain(connection, 5)
    assert [message.payload[0] for message in messages] == [[1, 2], [3, 4]]


@in_virtual_time
def test_a_test_does_not_reach_the_broker_url_of_production(app, add, jobs):
    app.conf.broker_url = "kv://production.invalid:7401"
    add.delay(1, 2)
    assert jobs.counts().ready == 1


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("kvs://ada:s3cret@a:1,b:2/shop", "kvs://a:1,b:2/shop"),
        ("ada:s3cret@a", "kv://**"),
        ("kv://a?password=s3cret", "kv://**"),
        ("kv://ada:s3cret", "kv://**"),
    ],
)
def test_the_url_is_shown_without_its_password(url, shown):
    assert Connection(url, transport=TRANSPORT).as_uri() == shown


@pytest.mark.cluster
def test_the_files_of_the_guide(tmp_path):
    page = (Path(__file__).parents[2] / "docs/guides/tasks.md").read_text(encoding="utf-8")
    section = page.partition("\n## Django\n")[0]  # that section has files of the same names
    files = {example.text.partition("\n")[0]: example.text for example in examples_of(section)}
    for name in ("shop.py", "orders.py", "test_orders.py"):
        (tmp_path / name).write_text(files[f"# {name}"], encoding="utf-8")

    runner = ExampleRunner(tmp_path)
    command = "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python -m pytest -p kvstore.testing.plugin -o kvstore_nodes=1"
    assert "2 passed" in runner.script(command)
