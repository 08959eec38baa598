"""Stock Celery workers on real nodes."""

import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest
from celery import chord

import kvstore
from tests.support.client.celery_tasks import add, app, fail_once, hang_once, record, total
from tests.support.client.schedules import eventually

pytestmark = pytest.mark.cluster
ROOT = Path(__file__).parents[2]
PATIENCE_S = 90


def kill(worker):
    with suppress(ProcessLookupError):
        os.killpg(worker.pid, signal.SIGKILL)
    worker.wait()


@pytest.fixture
def start_worker(kv_db):
    workers = []

    def start(*options, visibility="30s"):
        name = f"w{len(workers)}@test"
        command = [sys.executable, "-m", "celery", "-A", "tests.support.client.celery_tasks", "worker", "-n", name]
        environment = {**os.environ, "VISIBILITY": visibility}
        workers.append(subprocess.Popen([*command, "-c", "2", *options], cwd=ROOT, env=environment, process_group=0))
        return workers[-1]

    yield start
    for worker in workers:
        kill(worker)


@pytest.mark.parametrize("pool", ["prefork", "threads", pytest.param("gevent", marks=pytest.mark.heavy)])
def test_a_worker_runs_tasks_and_obeys_remote_control(kv_db, start_worker, pool):
    worker = start_worker("--pool", pool, "--queues", "celery,other")
    results = [
        add.apply_async((1, 2), queue="other"),
        add.apply_async((2, 2), countdown=0.5),
        fail_once.delay(),
        chord(add.s(n, n) for n in range(3))(total.s()),
    ]
    assert [result.get(timeout=PATIENCE_S, interval=0.1) for result in results] == [3, 4, 1, 6]

    inspect = app.control.inspect(["w0@test"], timeout=5)
    assert "add" in eventually(inspect.registered)["w0@test"]
    app.control.revoke("unwanted")
    assert inspect.revoked() == {"w0@test": ["unwanted"]}
    add.apply_async((1, 1), task_id="unwanted")
    eventually(lambda: kv_db.queue("celery/celery").counts() == kvstore.JobCounts())
    assert app.AsyncResult("unwanted").state == "REVOKED"

    worker.terminate()
    assert worker.wait(PATIENCE_S) == 0


@pytest.mark.parametrize("victim", ["worker", pytest.param("child", marks=pytest.mark.heavy)])
def test_the_task_of_a_killed_worker_comes_again(kv_db, start_worker, victim):
    worker = start_worker("--without-mingle", visibility="3s")
    result = hang_once.delay()
    child = int(eventually(lambda: kv_db.get("hanging")))
    if victim == "child":
        os.kill(child, signal.SIGKILL)
    else:
        kill(worker)
        start_worker("--without-mingle", "--pool", "solo")
    assert result.get(timeout=PATIENCE_S, interval=0.1) == "again"


@pytest.mark.heavy
def test_a_new_worker_learns_what_is_revoked_and_sends_events(start_worker):
    start_worker()
    eventually(lambda: app.control.revoke("unwanted", destination=["w0@test"], reply=True, timeout=5))
    start_worker("--task-events")
    assert eventually(app.control.inspect(["w1@test"], timeout=5).revoked) == {"w1@test": ["unwanted"]}

    events = []
    with app.connection_for_read() as connection:
        app.events.Receiver(connection, handlers={"*": events.append}).capture(limit=1, timeout=PATIENCE_S)
    assert events[0]["type"] == "worker-heartbeat"


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_no_task_is_lost_while_every_node_and_a_worker_are_killed(kv_cluster, kv_db, start_worker, tmp_path):
    tasks = 1_000
    runs = tmp_path / "runs"
    runs.touch()
    workers = [start_worker(), start_worker()]

    def send(numbers):
        for number in numbers:
            record.delay(number, str(runs))

    def wait_for_runs(count):
        eventually(lambda: len(runs.read_text().split()) >= count)

    # Each fault strikes while tasks are running and waiting, and further ones are sent during it.
    send(range(200))
    for step, node in enumerate(kv_cluster.nodes, 1):
        wait_for_runs(200 * step - 150)
        kv_cluster.kill(node)
        send(range(200 * step, 200 * step + 200))
        kv_cluster.start(node)
    wait_for_runs(650)
    kill(workers[0])
    send(range(800, tasks))
    start_worker()

    eventually(lambda: kv_db.queue("celery/celery").counts() == kvstore.JobCounts())
    counts = Counter(map(int, runs.read_text().split()))
    print(f"{tasks - len(counts)} tasks were lost, and {sum(count > 1 for count in counts.values())} ran twice")
    assert sorted(counts) == list(range(tasks))
