"""A holder knows of its loss before its key expires. Renewal needs no help from the application's thread."""

import os
import signal
import subprocess
import sys
from math import inf

import pytest

import kvstore
from kvstore import codecs
from kvstore.errors import DeadlineExceeded, InvalidRequest, LockHeld, LockLost
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.testing import LocalCluster, SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


def hold_lease(db):
    lease = db.lease(3)
    lease.put("a", b"1")
    return lease


def hold_lock(db):
    lock = db.lock("a", 3, renew=True)
    lock.acquire()
    return lock


def hold_leadership(db):
    election = db.election("a", 3)
    election.campaign(b"1")
    return election


each_holder = pytest.mark.parametrize("hold", [hold_lease, hold_lock, hold_leadership])


@each_holder
def test_a_holder_that_is_cut_off_gives_up_before_its_key_expires(cluster, hold):
    held = hold(cluster.client())
    assert not held.wait_lost(7.5)
    cluster.inject(ClientWeather(NetworkFaults(reset_per_mille=1000)))
    assert held.wait_lost(3)
    cluster.inject(ClientWeather(NetworkFaults()))
    other = cluster.client()
    assert other.exists("a")
    cluster.sleep(4)
    assert held.wait_lost(0)
    assert not other.exists("a")


@pytest.mark.detects("holders-read-the-clock")
def test_a_paused_holder_knows_of_its_loss_before_any_timer_runs(cluster):
    db = cluster.client()
    lease = hold_lease(db)
    runtime = db._inner._runtime
    clock = runtime.clock
    runtime.clock = lambda: clock() + 3
    assert lease.lost


@each_holder
def test_renewal_ends_with_the_keyspace(cluster, hold):
    db = cluster.client()
    db.create_keyspace("held", partitions=1)
    held = hold(db.keyspace("held"))
    db.drop_keyspace("held")
    assert held.wait_lost(3)


def test_renewal_outlasts_the_timeout_block_in_which_it_began(cluster):
    with kvstore.timeout(0.5):
        lock = hold_lock(cluster.client())
    assert not lock.wait_lost(7)


def test_a_block_reports_a_loss_in_the_background_and_the_lock_is_usable_again(cluster):
    db = cluster.client()
    lock = db.lock("a", 3, renew=True)
    with pytest.raises(LockLost), lock:
        db.lock("a").force_release()
        cluster.sleep(2)
    with lock:
        cluster.sleep(5)
        assert 1 < lock.remaining < 3
    assert lock.wait_lost()
    assert not db.exists("a")


def test_a_lock_is_tried_or_awaited_without_a_limit(cluster):
    db = cluster.client()
    assert db.lock("short", timeout=0.001).acquire()
    fence = db.lock("a", 20).acquire(blocking=False)
    assert fence
    lock = db.lock("a", timeout=inf)
    began = cluster.now
    assert lock.acquire(blocking=False) == 0
    with pytest.raises(LockHeld):
        lock.acquire(timeout=0)
    assert cluster.now - began < 0.2
    with pytest.raises((LockHeld, DeadlineExceeded)), kvstore.timeout(2):
        lock.acquire()
    with pytest.raises(InvalidRequest, match="timeout=SECONDS"):
        lock.acquire(5)
    assert lock.acquire() > fence


def test_the_codec_of_a_space_reads_its_locks(cluster):
    db = cluster.client().space(codec=codecs.json)
    with db.lock("a"), db.lock("b", 1, renew=True, value={"port": 1}):
        cluster.sleep(2)
        assert isinstance(db.lock("a").holder(), str)
        assert db.lock("b").holder() == {"port": 1}


HOLDER = """
import os, sys, time
import kvstore

with kvstore.connect(sys.argv[1]) as db, db.election("boss", 4) as election:
    with db.lease(4) as lease, db.lock("lock", 4, renew=True) as lock:
        lease.put("api", b"1")
        election.campaign(b"first")
        if os.fork() == 0:
            sys.exit(0 if lease.lost and lock.lost and not election.is_leader else 1)
        status = os.wait()[1]
        time.sleep(4.5)
        print(status, lease.lost, lock.lost, election.is_leader, flush=True)
        input()
        print(lease.lost, lock.lost, election.is_leader, flush=True)
        os._exit(0)
"""


def test_a_real_process_forks_sleeps_and_is_paused():
    with LocalCluster(1) as cluster:
        db = cluster.client()
        command = [sys.executable, "-c", HOLDER, cluster.url]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
            try:
                assert holder.stdout.readline() == "0 False False True\n"
                assert len(list(db.space(codec=codecs.stored).scan())) == 3
                os.kill(holder.pid, signal.SIGSTOP)
                for name in ("api", "lock", "boss"):
                    db.lock(name).acquire(timeout=60)
                os.kill(holder.pid, signal.SIGCONT)
                assert holder.communicate("\n", 60)[0] == "True True False\n"
            finally:
                holder.kill()
