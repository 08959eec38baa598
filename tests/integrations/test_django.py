"""The backend of `django.tasks`, in projects from `startproject`. Django's settings are global, so only child
processes import it. Most tests are in tests/support/django_shop/cases.py.
"""

import json
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest

import kvstore
from kvstore.local.cluster import environment
from kvstore.testing import LocalCluster
from tests.support.user_project import run_pytest

ROOT = Path(__file__).parents[2]
SETTINGS = """
INSTALLED_APPS += ["shop", "kvstore.integrations.django"]
TASKS = {
    "default": {
        "BACKEND": "kvstore.integrations.django.TaskBackend",
        "QUEUES": ["default", "mails"],
        "OPTIONS": {"CLIENT": "shop.store.db"},
    },
    "immediate": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
}
"""
CONFTEST = """
import os
import django

os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
django.setup()
"""

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


@pytest.fixture
def empty_project(tmp_path):
    subprocess.run([sys.executable, "-m", "django", "startproject", "mysite", tmp_path], check=True)
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    (tmp_path / "conftest.py").write_text(CONFTEST)
    return tmp_path


@pytest.fixture
def project(empty_project):
    shutil.copy(ROOT / "tests/support/django_shop/tasks.py", empty_project / "shop")
    append(empty_project / "shop/store.py", "import kvstore\n\ndb = kvstore.Client()\n")
    append(empty_project / "mysite/settings.py", SETTINGS)
    return empty_project


def append(path, text):
    with path.open("a", encoding="utf-8") as file:
        file.write(text)


@contextmanager
def manage(project, cluster, *arguments):
    command = [sys.executable, "manage.py", *arguments]
    variables = environment() | {"KVSTORE_URL": cluster.url}
    with subprocess.Popen(command, cwd=project, env=variables, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def shell(project, cluster, code):
    with manage(project, cluster, "shell", "--no-imports", "-c", f"from shop.tasks import *\n{code}") as process:
        output = process.communicate()[0]
    assert process.returncode == 0
    return output


def wait_until(condition):
    while not condition():
        time.sleep(0.02)


def test_the_tests_of_a_project(project):
    shutil.copy(ROOT / "tests/support/django_shop/cases.py", project / "test_shop.py")
    output = run_pytest(project, "-o", "kvstore_nodes=1")
    assert re.search(r"= \d+ passed in ", output), output


def test_the_guide(empty_project):
    section = (ROOT / "docs/guides/tasks.md").read_text("utf-8").partition("\n## Django\n")[2].partition("\n## ")[0]
    for path, code in re.findall(r"```python\n# (\S+\.py)\n(.*?)```", section, re.DOTALL):
        append(empty_project / path, code)
    output = run_pytest(empty_project, "-o", "kvstore_nodes=1")
    assert "= 2 passed in " in output, output


def test_sigterm_lets_the_running_task_end_and_leaves_the_next(project):
    with LocalCluster(nodes=1) as cluster, manage(project, cluster, "kvstore_worker") as worker:
        ids = shell(project, cluster, "print(wait_for_file.enqueue('.').id, echo.enqueue().id)").split()
        wait_until((project / "started").exists)
        worker.send_signal(signal.SIGTERM)
        assert any("Stopping" in line for line in worker.stdout)
        (project / "go").touch()
        assert worker.wait() == 0

        statuses = shell(project, cluster, f"print(*(echo.get_backend().get_result(each).status for each in {ids}))")
        assert statuses == "SUCCESSFUL READY\n"


def test_a_second_signal_does_not_wait_for_the_task(project):
    with LocalCluster(nodes=1) as cluster, manage(project, cluster, "kvstore_worker") as worker:
        shell(project, cluster, "wait_for_file.enqueue('.')")
        wait_until((project / "started").exists)
        worker.send_signal(signal.SIGINT)
        assert any("Stopping" in line for line in worker.stdout)
        worker.send_signal(signal.SIGTERM)
        assert worker.wait() == -signal.SIGTERM


@pytest.mark.heavy
@pytest.mark.timeout(900)
def test_no_task_is_lost_while_every_node_and_a_worker_are_killed(project):
    count = 1000
    runs = project / "runs"
    runs.touch()

    def wait_for_runs(number):
        wait_until(lambda: runs.read_text().count("\n") >= number)

    # An enqueue that raises is not repeated, so that a second run is always one of the queue.
    produce = f"""
import json, kvstore
ids = {{}}
for number in range({2 * count}):
    try:
        ids[number] = log_run.enqueue("runs", number, 0.05).id
    except kvstore.errors.KvError:
        continue
    if len(ids) == {count}:
        break
    time.sleep(0.02)
print(json.dumps(ids))
"""
    worker = ("kvstore_worker", "--threads", "2")
    with (
        LocalCluster(nodes=3) as cluster,
        manage(project, cluster, *worker),
        manage(project, cluster, *worker) as victim,
        manage(project, cluster, "shell", "--no-imports", "-c", f"from shop.tasks import *\n{produce}") as producer,
    ):
        for turn, node in enumerate(cluster.nodes):
            wait_for_runs(100 + 250 * turn)
            cluster.kill(node)
            wait_for_runs(200 + 250 * turn)
            cluster.start(node)
        wait_for_runs(800)
        victim.kill()

        ids = json.loads(producer.communicate()[0])
        jobs = cluster.client().queue("django:default:default")
        wait_until(lambda: jobs.counts() == kvstore.JobCounts())
        read = f"print(*(log_run.get_result(each).return_value for each in {list(ids.values())}))"
        values = shell(project, cluster, read)

    ran = Counter(runs.read_text().split())
    lost = ids.keys() - ran.keys()
    twice = sum(times > 1 for times in ran.values())
    refused = max(map(int, ids)) + 1 - count
    print(f"{len(ids)} tasks: {len(lost)} lost, {twice} ran twice; {refused} calls of enqueue raised")
    assert (len(ids), lost, values.split()) == (count, set(), list(ids))
