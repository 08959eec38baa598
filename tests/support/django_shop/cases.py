"""The tests of that project. They run in a process of their own, because Django's settings are global."""

import sys
from datetime import timedelta
from functools import partial
from zoneinfo import ZoneInfo

import pytest
from django.core import checks
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.tasks import TaskResultStatus, default_task_backend, signals, task, task_backends
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings
from django.utils import timezone
from django.utils.safestring import mark_safe
from shop import store, tasks

import kvstore
from kvstore.errors import InvalidRequest, ValueTooLarge
from kvstore.integrations.django import TaskBackend, Worker, WorkerLost, enqueue_in

BACKEND = "kvstore.integrations.django.TaskBackend"
EMPTY = kvstore.JobCounts()


@pytest.fixture(autouse=True)
def no_calls():
    tasks.calls.clear()


@pytest.fixture
def sent():
    """The signals, each with the status of its result."""
    seen = []

    def receive(sender, task_result, signal, **_):
        seen.append((names[signal], sender, task_result.status))

    names = {getattr(signals, f"task_{name}"): name for name in ("enqueued", "started", "finished")}
    for signal in names:
        signal.connect(receive)
    yield seen
    for signal in names:
        signal.disconnect(receive)


def options(queues=("default", "mails"), **given):
    return override_settings(TASKS={"default": {"BACKEND": BACKEND, "QUEUES": queues, "OPTIONS": given}})


def work(*results):
    call_command("kvstore_worker", "--burst")
    for result in results:
        result.refresh()


def queue():
    return default_task_backend.queue("default")


def test_a_task_runs_and_its_result_is_stored(kv_sim, sent):
    result = tasks.echo.enqueue((1, "é"), html=mark_safe("<b>"), status=TaskResultStatus.READY)
    assert tasks.echo.get_result(result.id) == result
    assert (result.status, result.attempts, tasks.calls) == ("READY", 0, [])

    work(result)
    assert result.return_value == [[1, "é"], {"html": "<b>", "status": "READY"}]
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert (result.attempts, result.errors, queue().counts()) == (1, [], EMPTY)
    steps = [("enqueued", "READY"), ("started", "RUNNING"), ("finished", "SUCCESSFUL")]
    assert sent == [(name, TaskBackend, status) for name, status in steps]


def test_a_task_gets_its_context_and_a_worker_keeps_to_its_queues(kv_sim):
    result = tasks.own_state.enqueue()
    call_command("kvstore_worker", "--burst", "--queue", "default")
    assert tasks.own_state.get_result(result.id).status == "READY"
    work(result)
    assert result.return_value == [1, "RUNNING"]


@pytest.mark.parametrize("_", [None, pytest.param("seeded", marks=pytest.mark.kvstore(seeds=1, real_threads=True))])
def test_an_async_task_runs_and_enqueues_another(kv_sim, _):
    result = tasks.add_later.enqueue(1, 2)
    work(result)
    assert (result.return_value, tasks.calls) == (3, ["from a coroutine"])


@pytest.mark.kvstore(seeds=1)
async def test_a_coroutine_enqueues_and_reads(kv_sim):
    result = await tasks.echo.aenqueue(1)
    assert await tasks.echo.aget_result(result.id) == result


@pytest.mark.parametrize("has_zones", [True, False])
def test_a_deferred_task_waits_and_only_a_finished_result_expires(kv_sim, has_zones):
    with options(RESULT_TTL="2s"), override_settings(USE_TZ=has_zones):
        now = timezone.now().astimezone(ZoneInfo("Asia/Tokyo")) if has_zones else timezone.now()
        later = tasks.echo.using(run_after=now + timedelta(seconds=100)).enqueue("later")
        past = tasks.echo.using(run_after=now - timedelta(days=1)).enqueue("past")
        work(past)
        kv_sim.sleep(5)
        work(later)
        assert tasks.calls == ["past"]
        assert tasks.echo.get_result(later.id).task.run_after == later.task.run_after
        with pytest.raises(TaskResultDoesNotExist):
            past.refresh()

        kv_sim.sleep(96)
        work()
        kv_sim.sleep(3)
        assert tasks.calls == ["past", "later"]
        assert list(kv_sim.client().scan(keys_only=True)) == []


@pytest.mark.kvstore(seeds=1)
def test_a_deferred_task_waits_in_virtual_time(kv_sim):
    result = tasks.echo.using(run_after=timezone.now() + timedelta(seconds=6)).enqueue()
    work(result)
    assert result.status == "READY"
    kv_sim.sleep(7)
    work(result)
    assert result.status == "SUCCESSFUL"


@pytest.mark.kvstore(ttl="1s")
def test_a_waiting_task_outlasts_the_ttl_of_its_keyspace(kv_sim):
    result = tasks.echo.enqueue()
    kv_sim.sleep(3)
    assert tasks.echo.get_result(result.id).status == "READY"


@pytest.mark.parametrize(
    ("how", "error"),
    [
        ("raise", ValueError),
        ("raise much", ValueError),
        ("exit", SystemExit),
        ("object", TypeError),
        ("keys", TypeError),
        ("nan", ValueError),
        ("much", ValueTooLarge),
    ],
)
def test_a_task_that_fails_has_its_error_and_does_not_run_again(kv_sim, caplog, how, error):
    result = tasks.misbehave.enqueue(how)
    work(result)
    assert (result.status, [each.exception_class for each in result.errors]) == ("FAILED", [error])
    assert (tasks.calls, queue().counts()) == ([how], EMPTY)
    assert [record.exc_info[0] for record in caplog.records if record.levelname == "ERROR"] == [error]


def test_an_interrupted_task_runs_again(kv_sim):
    result = tasks.misbehave.enqueue("interrupt")
    with pytest.raises(KeyboardInterrupt):
        work()
    work(result)
    assert (result.status, result.attempts) == ("SUCCESSFUL", 2)


def test_a_receiver_that_raises_does_not_repeat_a_task(kv_sim):
    def receive(**_):
        raise ValueError

    result = tasks.echo.enqueue(1)
    signals.task_started.connect(receive)
    signals.task_finished.connect(receive)
    try:
        work(result)
    finally:
        signals.task_started.disconnect(receive)
        signals.task_finished.disconnect(receive)
    assert (result.status, tasks.calls, queue().counts()) == ("SUCCESSFUL", [1], EMPTY)


def test_what_cannot_be_stored_or_run_is_refused_at_once(kv_sim):
    for value, error in [(object(), TypeError), ({1: 2}, TypeError), ("x" * (2 << 20), ValueTooLarge)]:
        with pytest.raises(error):
            tasks.echo.enqueue(value)
    with pytest.raises(InvalidTask, match="priority"):
        tasks.echo.using(priority=1)
    with pytest.raises(InvalidTask, match="could not find"):
        task(tasks.undeclared).enqueue()
    assert list(kv_sim.client().scan()) == []


def test_a_task_may_be_declared_in_a_class_or_for_another_backend(kv_sim):
    results = [tasks.Reports.monthly.enqueue(), tasks.foreign.using(backend="default", priority=0).enqueue()]
    work(*results)
    assert [each.return_value for each in results] == ["ran", "ran"]


def test_a_wrong_id_has_no_result(kv_sim):
    for wrong in ("", "0" * 32, "x" * 100_000, "\udcff", None):
        with pytest.raises(TaskResultDoesNotExist):
            tasks.echo.get_result(wrong)
    with pytest.raises(TaskResultMismatch):
        tasks.query.get_result(tasks.echo.enqueue().id)


# --- transactions ---


def test_a_task_commits_with_data(kv_sim):
    with pytest.raises(ZeroDivisionError), store.db.transaction() as tx:
        dropped = enqueue_in(tx, tasks.echo, "rolled back")
        raise ZeroDivisionError

    store.db.create_keyspace("orders")
    with store.db.keyspace("orders").space("order:").transaction() as tx:
        tx.put("17", b"tea")
        result = enqueue_in(tx, tasks.echo, "committed", task="a name of its own")

    work(result)
    assert (tasks.calls, result.return_value[1]) == (["committed"], {"task": "a name of its own"})
    with pytest.raises(TaskResultDoesNotExist):
        dropped.refresh()


def test_a_task_that_would_miss_its_transaction_is_refused(kv_sim):
    for client in (store.db, kv_sim.client()):
        with pytest.raises(InvalidRequest, match=r"enqueue_in\(tx, echo"), client.transaction():
            tasks.echo.enqueue()
    with pytest.raises(InvalidRequest, match="CLIENT"), kv_sim.client().transaction() as tx:
        enqueue_in(tx, tasks.echo)
    with pytest.raises(InvalidTaskBackend, match="ImmediateBackend"), store.db.transaction() as tx:
        enqueue_in(tx, tasks.foreign)
    assert queue().counts() == EMPTY

    with store.db.transaction(), kvstore.independent():
        tasks.echo.enqueue()
    assert queue().counts().ready == 1


def test_a_worker_closes_old_connections_but_not_that_of_a_test(kv_sim):
    result = tasks.query.enqueue()
    work(result)
    assert (result.return_value, connection.connection) == (7, None)

    with transaction.atomic():
        result = tasks.query.enqueue()
        work(result)
        assert (result.return_value, tasks.query.call()) == (7, 7)


# --- jobs that no task has made ---


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("shop.tasks", "undeclared"),
        ("shop.tasks", "echo.func"),
        ("shop.tasks", "lazy_object"),
        ("shop.tasks", "lazy_object.func"),
        ("this", "s"),
    ],
)
def test_a_job_calls_and_imports_nothing_but_a_declared_task(kv_sim, module, name):
    jobs = kv_sim.client().space(codec=kvstore.codecs.json).queue("django:default:default")
    result = tasks.echo.enqueue()
    with jobs.take() as job:
        jobs.put(job.value | {"module": module, "name": name})

    with options(ATTEMPTS=1):
        work()
    assert (tasks.calls, "this" in sys.modules) == ([], False)
    assert "knows no task" in jobs.list_dead_letters()[0].error
    with pytest.raises(InvalidTask):
        result.refresh()


def test_a_job_that_is_no_call_becomes_a_dead_letter(kv_sim):
    kv_sim.client().queue("django:default:default").put(b"\x80")
    work()
    assert queue().counts() == kvstore.JobCounts(dead=1)


def test_a_task_that_an_old_worker_lacks_waits_for_a_new_one(kv_sim, monkeypatch):
    result = tasks.echo.enqueue()
    with monkeypatch.context() as patch:
        patch.delattr(tasks, "echo")
        work()
    kv_sim.sleep(2)
    work(result)
    assert result.status == "SUCCESSFUL"


# --- faults ---


def test_a_task_fails_when_its_workers_keep_dying_and_can_be_requeued(kv_sim, sent):
    with options(ATTEMPTS=2, VISIBILITY=1):
        result = tasks.echo.enqueue(1)
        for _ in range(2):
            assert queue().take(timeout=0)
            kv_sim.sleep(2)
        work(result)
        assert (result.errors[0].exception_class, tasks.calls) == (WorkerLost, [])
        assert sent[-1] == ("finished", TaskBackend, "FAILED")

        assert queue().requeue_all() == 1
        work(result)
        assert (result.status, tasks.calls) == ("SUCCESSFUL", [1])


def test_a_worker_that_was_paused_leaves_the_result_of_the_next_one(kv_sim, monkeypatch):
    enter = kvstore.Job.__enter__

    def pause_and_enter(job):
        monkeypatch.undo()
        kv_sim.sleep(31)
        work()
        return enter(job)

    result = tasks.echo.enqueue(1)
    monkeypatch.setattr(kvstore.Job, "__enter__", pause_and_enter)
    work(result)
    assert (result.status, result.attempts, tasks.calls) == ("SUCCESSFUL", 1, [1])


@pytest.mark.kvstore(seeds=2, nemesis="kill,partition,kill-worker,pause-worker")
def test_no_task_is_lost_among_faults(kv_sim):
    def serve():
        worker = Worker(queues=["default"])
        workers.append(worker)
        if not is_done:
            worker.run()

    def stop_at_the_end():
        nonlocal is_done
        while len(set(tasks.calls)) < len(results):
            kv_sim.sleep(1)
        is_done = True
        for worker in workers:
            worker.stop()

    with options(VISIBILITY=2, ATTEMPTS=100):
        results, workers, is_done = [tasks.echo.enqueue(number) for number in range(8)], [], False
        with kv_sim.chaos():
            kv_sim.concurrently(serve, serve, stop_at_the_end)
        kv_sim.sleep(20)
        work(*results)
    assert [each.return_value[0] for each in results] == list(range(8))


# --- settings ---


@pytest.mark.parametrize(
    "wrong",
    [{"URL": "x"}, {"RESULT_TTL": 0}, {"RESULT_TTL": None}, {"VISIBILITY": "x"}, {"ATTEMPTS": 0}, {"CLIENT": 1}],
)
def test_a_wrong_option_is_refused_by_name(wrong):
    with options(**wrong), pytest.raises(InvalidTaskBackend, match=next(iter(wrong))):
        task_backends["default"]


def test_the_system_checks_find_a_wrong_client_and_a_missing_app():
    assert checks.run_checks() == []
    for path in ("shop.store.missing", "shop.tasks.calls"):
        with options(CLIENT=path):
            assert [each.id for each in checks.run_checks()] == ["kvstore.E001"]
    with override_settings(INSTALLED_APPS=["shop"]):
        assert [each.id for each in default_task_backend.check()] == ["kvstore.W001"]


def test_the_command_refuses_wrong_arguments(kv_sim):
    command = partial(call_command, "kvstore_worker")
    for argument, reason in [("--queue=x", "no 'x'"), ("--backend=x", "'x'"), ("--threads=0", "at least 1")]:
        with pytest.raises(CommandError, match=reason):
            command(argument)
    with options(queues=[]), pytest.raises(CommandError, match="any queue"):
        command()


@pytest.mark.kvstore(mode="leaderless")
def test_a_worker_ends_with_an_error_that_will_not_pass(kv_sim):
    with pytest.raises(CommandError, match="leader"):
        kv_sim.concurrently(lambda: call_command("kvstore_worker"))


def check_the_client(db, **given):
    with options(**given):
        result = tasks.echo.enqueue()
        assert db.queue("django:default:default").counts().ready == 1
        work(result)
        assert result.status == "SUCCESSFUL"
        tasks.echo.enqueue("left over")


@pytest.mark.parametrize("run", range(2))
def test_the_default_client_uses_the_simulation_of_each_test(kv_sim, run):
    check_the_client(kv_sim.client())


@pytest.mark.parametrize("run", range(2))
def test_the_default_client_uses_the_keyspace_of_each_test(kv_db, run):
    check_the_client(kv_db)


def test_a_test_can_replace_the_client(kv_db, monkeypatch):
    monkeypatch.setattr("shop.store.db", kv_db)
    check_the_client(kv_db, CLIENT="shop.store.db")
