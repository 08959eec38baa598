"""Tests of an application with `seeds` or `nemesis`. One run of pytest serves all of these."""

import re

import pytest

from chaos.application.call_text import call_text, keys_of
from chaos.application.calls import Call
from chaos.application.case import Case
from chaos.application.explanation import as_text
from chaos.application.trial import Trial, choices_of
from chaos.history import Outcome
from kvstore.errors import InvalidRequest
from kvstore.testing import SimCluster
from tests.support.user_project import run_pytest

PROJECT = """
import asyncio, atexit, functools, itertools, os, random, socket, threading, time
from concurrent.futures import ThreadPoolExecutor
from time import sleep
import kvstore, pytest

pytestmark = pytest.mark.kvstore(nodes=1, seeds=2)
db = kvstore.Client()
jobs = db.queue("jobs")
cached = functools.cache(kvstore.connect)
events = []
runs = itertools.count()

@pytest.fixture(scope="class")
def shared():
    events.append("begin")
    yield
    events.append("end")

class TestFixtures:
    @pytest.fixture
    async def stock(self, kv_sim):
        assert not hasattr(self, "db")
        self.db = kv_sim.async_client()
        await self.db.put("stock", b"1", if_absent=True)
        yield
        events.append(await self.db.get("stock"))

    async def test_method(self, kv_sim, stock, shared, tmp_path):
        await self.db.increment("stock")

def test_scopes():
    assert events == ["begin", b"2", b"2", b"2", "end"]

def test_lasting_objects(kv_sim):
    time.sleep(random.random())
    jobs.put(b"a", delay=0.5)
    with jobs.take(timeout=2) as job:
        cached().put("done", job.value, if_absent=True)
    assert jobs.take(timeout=0.2) is None
    db.close()

def test_race(kv_sim):
    def add():
        db.put("<n>", db.get("<n>", b"") + b"x")
    with kv_sim.chaos():
        kv_sim.concurrently(add, add)
    assert db.get("<n>") == b"xx"

@pytest.mark.kvstore(nemesis="kill", seeds=20)
def test_uncaught(kv_sim):
    with kv_sim.chaos():
        for _ in range(20):
            db.get("a", timeout=0.5)

def test_unseeded(kv_sim):
    for byte in os.urandom(16):
        kv_sim.sleep((1 + byte) / 10_000)
        db.get("a")
    assert False

def test_kept_state(kv_sim):
    assert next(runs) == 0

@pytest.mark.kvstore(nemesis="kill")
def test_no_block(kv_sim): ...

@pytest.mark.kvstore(nemesis="kil")
def test_wrong_name(kv_sim): ...

def test_imported_sleep(kv_sim):
    import late
    began = kv_sim.now
    sleep(1)
    late.sleep(1)
    assert kv_sim.now == pytest.approx(began + 2, abs=0.01)

def put_text():
    try:
        return db.put("a", "text")
    except Exception:
        return None

def test_hidden_mistake(kv_sim):
    put_text()

def test_mistake_of_an_earlier_seed(kv_sim, seeds=itertools.count()):
    if next(seeds) == 0:
        put_text()

@pytest.mark.kvstore(invalid_calls=True)
def test_expected_mistake(kv_sim):
    put_text()

@pytest.mark.kvstore(nemesis="kill,kill-worker")
def test_no_worker(kv_sim):
    with kv_sim.chaos():
        kv_sim.sleep(20)

def test_endless_retry(kv_sim):
    kv_sim.concurrently(lambda: any(put_text() for _ in range(1000)))

listener = socket.create_server(("127.0.0.1", 0))
atexit.register(listener.close)
production = kvstore.Client(f"kv://127.0.0.1:{listener.getsockname()[1]}")

def test_forgotten_fixture():
    production.get("a")

def test_subtest(kv_sim, subtests):
    with subtests.test("stock"):
        assert db.get("stock")

def test_conflict(kv_sim):
    @db.transactional
    def book(tx, guest):
        tx.put("room", tx.get("room", b"") + guest)
    kv_sim.concurrently(lambda: book(b"a"), lambda: book(b"b"))
    assert not list(db.scan("ro"))

def test_named_key(kv_sim):
    for number in range(60):
        db.put(f"k{number}", b"")
    assert False, "k31 is wrong"

def test_hanging(kv_sim):
    def starve():
        jobs.take(timeout=100)
    kv_sim.run(asyncio.to_thread(starve), patience=2)

async def test_socket(kv_sim):
    await asyncio.open_connection(*listener.getsockname())

def test_lock_in_a_pool(kv_sim, monkeypatch):
    lock = threading.Lock()
    def hold():
        with lock:
            db.put("a", b"")
    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(hold)
        monkeypatch.setattr("kvstore.testing.threads.BLOCKED_S", 0.2)
        pool.submit(hold).result()

@pytest.mark.kvstore(real_threads=True)
def test_real_pool(kv_sim, monkeypatch):
    test_lock_in_a_pool(kv_sim, monkeypatch)

@pytest.mark.kvstore(real_threads=True, nemesis="kill-worker")
def test_real_pool_of_a_worker(kv_sim): ...

def test_skipped(kv_sim):
    pytest.skip()

@pytest.mark.xfail(strict=True)
def test_expected(kv_sim):
    assert False
"""


def test_each_kind_of_result(tmp_path):
    (tmp_path / "test_it.py").write_text(PROJECT, "utf-8")
    (tmp_path / "late.py").write_text("from time import sleep", "utf-8")
    output = run_pytest(
        tmp_path, "-p", "asyncio", "--asyncio-mode=auto", "-o", "asyncio_default_fixture_loop_scope=function"
    )
    assert "16 failed, 6 passed, 1 skipped, 1 xfailed, 2 errors" in output, output
    sections = re.findall(r"^_+ [\w ]*?(test_\w+) _+$(.*?)(?=^[_=]{3})", output, re.MULTILINE | re.DOTALL)
    of = {name: " ".join(text.split()) for name, text in sections}

    assert "test_lasting_objects: 2 seeds, 0 faults, 10 calls, 0 in doubt\n" in output
    assert "fails without any fault" in of["test_race"] and of["test_race"].count("put('<n>', b'x') -> ok") == 2
    assert "that fails has 1 " in of["test_uncaught"] and "n1 is killed" in of["test_uncaught"]
    assert "catch kvstore.errors.KvError" in of["test_uncaught"] and "virtual_loop" not in of["test_uncaught"]
    assert "NOT REPEATABLE" in of["test_unseeded"] and "It uses os.urandom at test_it.py:" in of["test_unseeded"]
    assert "NOT REPEATABLE" in of["test_kept_state"] and "It uses" not in of["test_kept_state"]
    assert "No fault was injected" in of["test_no_block"]
    assert "there is no fault kil;" in of["test_wrong_name"]
    assert re.search(r"is INVALID: a value must be bytes.* add invalid_calls=True", of["test_hidden_mistake"])
    assert "Seed 0: The call at" in of["test_mistake_of_an_earlier_seed"]
    assert "no worker has made a call" in of["test_no_worker"]
    assert "100 times in a row, and a retry does not help: a value must be bytes" in of["test_endless_retry"]
    assert "nothing was sent. Let the test request kv_sim" in of["test_forgotten_fixture"]
    assert "No worker was killed or paused. That needs kill-worker" in output
    assert "--kvstore-replay=0" in of["test_subtest"]
    for shown in ("book: tx.commit() -> refused (TransactionConflict on b'room')", "book(b'a') -> ok", "[(b'room', "):
        assert shown in of["test_conflict"]
    assert "put('k31'" in of["test_named_key"] and "put('k3'" not in of["test_named_key"]
    assert "take(timeout=100) -> STILL WAITING" in of["test_hanging"] and "starve at " in of["test_hanging"]
    assert re.search(r"cannot run in virtual time: test_socket at .* uses a socket", of["test_socket"])
    assert re.search(r"blocked at \S+test_it.py:.* add real_threads=True", of["test_lock_in_a_pool"])
    assert "test_real_pool: 2 seeds" in output and "real_threads out of" in of["test_real_pool_of_a_worker"]

    (report,) = tmp_path.rglob("test_race-*.html")
    assert "&lt;n&gt;" in report.read_text("utf-8") and "<n>" not in report.read_text("utf-8")
    assert "has failed before, and still fails" in run_pytest(tmp_path, "-k", "race")


GUEST = """
import random, sys, time, pytest
drawn = set()

@pytest.mark.kvstore(nodes=1, seeds=2)
def test_seeded(kv_sim):
    from chaos import MINE
    time.sleep(1)
    drawn.add(random.random())
    assert len(drawn) == 1 and kv_sim.now > 1

def test_afterwards():
    assert len(drawn) == 2 and "@pytest_ar" not in vars(sys.modules["kvstore.node.node"])
"""
OTHER_PLUGIN = """
import random, time, pytest
pytest.register_assert_rewrite("kvstore")  # as for an installed plugin
began = time.time()

def pytest_runtest_call():
    random.seed(1)  # as pytest-randomly does

def pytest_runtest_logreport(report):
    assert min(report.start, report.stop) > began - 60
"""


def test_the_plugin_is_a_good_guest(tmp_path, monkeypatch):
    package = tmp_path / "suite" / "chaos"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("MINE = 1", "utf-8")
    (package / "test_it.py").write_text(GUEST, "utf-8")
    (tmp_path / "other.py").write_text(OTHER_PLUGIN, "utf-8")
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p other")

    output = run_pytest(tmp_path)
    assert "1 failed, 1 passed" in output and "Seed 1 fails" in output and ".html" in output, output


def test_the_timeline_names_the_key_of_a_call_and_not_its_client():
    with SimCluster(nodes=1) as cluster:
        db = cluster.async_client()
        assert keys_of(db, ["order:27", b"open"]) == {"order:27"}
        assert call_text(db.hash("totals"), "get", ["open"], {}) == "hash('totals').get('open')"


def test_the_timeline_leaves_out_only_longer_runs_of_calls():
    calls = [Call(f"worker {at % 2}", "put", f"put({at})", "", "", at, at, Outcome.OK) for at in range(40)]
    calls[20].outcome = Outcome.UNKNOWN
    text = as_text(Trial(Case(0), "kill", calls), ["It fails."])
    assert "(18 other calls)" in text and all(f"put({at})" in text for at in range(18, 23))


@pytest.mark.parametrize("text", ["7", "-1:none", "7.2:1,8", "7:2@9"])
def test_a_case_survives_as_text(text):
    assert str(Case.parse(text)) == text


def test_removing_faults_leaves_the_others_unchanged():
    choices = choices_of("partition, kill", nodes=3)
    whole = Case(7).plan(choices)
    assert Case(7, (2, 5)).plan(choices) == [whole[1], whole[4]]


@pytest.mark.parametrize("nemesis", ["", [], 3, "wipe", "damage", "partition"])
def test_an_impossible_nemesis_is_refused(nemesis):
    with pytest.raises(InvalidRequest, match="nemesis"):
        choices_of(nemesis, nodes=1)
