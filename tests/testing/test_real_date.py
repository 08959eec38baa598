"""A seeded test gets another date, other ids or another clock only if its marker asks for them."""

import re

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

async def test_loop(kv_sim):
    assert asyncio.get_running_loop().time() == kv_sim.now

@pytest.mark.kvstore(date="now")
def test_asks_for_date(kv_sim):
    test_date(kv_sim)

@pytest.mark.kvstore(random_ids=True)
def test_asks_for_ids(kv_sim):
    test_ids(kv_sim)

@pytest.mark.kvstore(loop_from_zero=True)
async def test_asks_for_loop(kv_sim):
    await test_loop(kv_sim)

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

@pytest.mark.kvstore(nemesis="kill", seeds=20, date="now")
def test_bug(kv_sim):
    assert issued <= time.time()
    db = kv_sim.client()
    with kv_sim.chaos():
        for _ in range(20):
            db.get("a", timeout=0.5)
"""
WITHOUT_SEEDS = """
import time, pytest

@pytest.mark.kvstore(nodes=1, date="now", random_ids=True)
def test_now(kv_sim):
    assert kv_sim.utcnow().timestamp() == pytest.approx(time.time(), abs=600)

@pytest.mark.kvstore(nodes=1, random_ids="no")
def test_no_switch(kv_sim):
    pass
"""


def test_a_failure_stays_and_says_what_the_marker_can_ask_for(tmp_path):
    (tmp_path / "test_shop.py").write_text(PROJECT)
    (tmp_path / "test_unseeded.py").write_text(WITHOUT_SEEDS)
    output = run_pytest(tmp_path, "--tb=short")
    sections = re.findall(r"^_+ [\w ]*?(test_\w+) _+$(.*?)(?=^[_=]{3})", output, re.MULTILINE | re.DOTALL)
    of = {name: " ".join(text.split()) for name, text in sections}

    assert "4 failed, 6 passed, 2 errors" in output, output
    assert 'date="now"' in of["test_date"] and "random_ids=True" in of["test_ids"]
    assert "loop_from_zero=True" in of["test_loop"]
    assert "date takes a day or time" in of["test_wrong_date"] and "True or False" in of["test_no_switch"]

    # All runs of a test begin at the same real time, so they repeat, and a failure is shrunk.
    assert "test_asks_for_date: 2 seeds, 0 faults, 4 calls, 0 in doubt\n" in output
    assert re.search(r'The smallest run that fails has .* put date="\d{4}-[\d :-]+" in the marker', of["test_bug"])
