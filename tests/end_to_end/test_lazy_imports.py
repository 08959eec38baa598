"""Programs, commands and a node work when Python makes every import lazy. Each needs a fresh process for that."""

import subprocess
import sys
import urllib.request

import pytest
import redis

from kvstore.local.cluster import NODE_COMMAND, ProcessCluster
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

LAZILY = ("/usr/bin/env", "PYTHON_LAZY_IMPORTS=all")
"""Unlike `-X lazy_imports=all`, the variable also reaches the processes that a node starts."""
DIRECTLY = urllib.request.build_opener(urllib.request.ProxyHandler({}))
PROGRAM = """
import sys, kvstore

with getattr(kvstore, sys.argv[1])(sys.argv[2]) as db:
    with db.watch(prefix="greeting") as events, db.transaction() as tx:
        tx.put("greeting", b"hello")
        tx.commit()
        print(next(events).value)

    db.create_keyspace("carts", mode="leaderless", conflicts="merge:lines@1")
    for line in (b"tea", b"milk"):
        db.keyspace("carts").put("cart", line)
    print(db.keyspace("carts").get("cart"))
"""


def python(*arguments):
    done = subprocess.run([*LAZILY, sys.executable, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def run_program_and_commands(opening, target):
    assert python("-c", PROGRAM, opening, target) == ["b'hello'", r"b'milk\ntea\n'"]
    assert python("-m", "kvstore", "-c", target, "get", "greeting") == ["hello"]
    assert "carts" in python("-m", "kvstore", "-c", target, "keyspace", "list")


@pytest.fixture(scope="module")
def cluster():
    with ProcessCluster.create(Topology.plain(1)) as cluster:
        cluster.kill("n1")
        cluster.start("n1", command=(*LAZILY, *NODE_COMMAND))
        yield cluster


def test_an_embedded_database(tmp_path):
    run_program_and_commands("open", str(tmp_path))


def test_a_client(cluster):
    run_program_and_commands("connect", f"{cluster.url}?timeout=60s")


def test_the_other_ports_of_a_node(cluster):
    node = cluster.node("n1")
    with redis.Redis.from_url(f"redis://{node.redis}") as client:
        assert client.hset("user", "name", "ada") == client.sadd("tags", "new") == 1
        assert client.eval("return redis.call('INCR', KEYS[1])", 1, "count") == 1

    with DIRECTLY.open(f"http://{node.http}/v1/keyspaces/redis-0/keys/count") as response:
        assert response.read() == b"1"
    with DIRECTLY.open(f"http://{node.http}/metrics") as response:
        assert b"kvstore_" in response.read()
