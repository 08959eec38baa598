"""Seeded tests that need the real date, or ids that do not repeat."""

from tests.support.user_project import run_pytest

PROJECT = """
import asyncio, time, uuid
import pytest

pytestmark = pytest.mark.kvstore(nodes=1, seeds=2)
issued = time.time()
ids = set()

def test_date(kv_sim):
    assert issued <= time.time() == pytest.approx(kv_sim.utcnow().timestamp(), abs=0.01)
    db = kv_sim.client()
    db.put("a", b"", ttl=60)
    assert db.read("a").expires.timestamp() == pytest.approx(time.time() + 60, abs=1)

def test_ids(kv_sim):
    assert (new := uuid.uuid4()) not in ids
    ids.add(new)

def test_date_and_ids_of_another_test(kv_sim):
    test_ids(kv_sim)
    assert issued <= time.time()

async def test_loop(kv_sim):
    assert asyncio.get_running_loop().time() == kv_sim.now

def test_bug_of_one_id(kv_sim, drawn=[]):
    drawn.append(uuid.uuid4())
    assert drawn[-1] != drawn[0]

@pytest.mark.kvstore(date="2025-06-15")
def test_bug_of_a_named_date(kv_sim):
    assert issued <= time.time()

@pytest.mark.kvstore(date="2028-02-29 23:59")
def test_named_date(kv_sim):
    assert time.strftime("%F %R", time.gmtime(time.time())) == "2028-02-29 23:59"
    db = kv_sim.client()
    db.put("a", b"", ttl=120)
    assert db.read("a").expires.month == 3

@pytest.mark.kvstore(date="29 February")
def test_wrong_date(kv_sim):
    pass

def test_next_one_has_the_simulated_date(kv_sim):
    assert kv_sim.utcnow().year == 2025

@pytest.mark.kvstore(nemesis="kill", seeds=20)
def test_bug(kv_sim):
    assert issued <= time.time()
    db = kv_sim.client()
    with kv_sim.chaos():
        for _ in range(20):
            db.get("a", timeout=0.5)
"""


def test_they_run_again_and_say_so_and_still_find_bugs(tmp_path):
    (tmp_path / "test_shop.py").write_text(PROJECT)
    output = " ".join(run_pytest(tmp_path, "--tb=short").split())

    assert "3 failed, 6 passed, 1 error" in output and "The smallest run that fails has" in output, output
    assert output.count("It ran with the real date") == 3 and output.count("a uuid4 that does not") == 2, output
    assert "Otherwise seed 0 fails in line 10: " in output and "It fails without any fault" in output, output
    assert "::test_bug_of_a_named_date" in output and "date takes a day or time" in output, output
