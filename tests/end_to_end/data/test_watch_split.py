"""On real processes, every kind of watch and the scheduled backups continue through a split and the moves after it."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import grpc
import pytest

import kvstore
from kvstore.local.cluster import ProcessCluster, environment
from kvstore.local.topology import Topology
from kvstore.v1 import kv_pb2, kv_pb2_grpc
from tests.support.client.schedules import TIMEOUT_S, eventually
from tests.support.client.split_watches import both_modes

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]


def by_client(cluster, cursor, **options):
    with (
        kvstore.Client(cluster.url, timeout=TIMEOUT_S) as db,
        db.keyspace("carts").watch(since=cursor, progress=TIMEOUT_S, **options) as events,
    ):
        for event in events:
            assert event.kind in ("put", "lagging")  # a group would wait for ever for a cluster that has ended
            if event.key:
                yield event.key.decode()


def by_group(cluster, cursor):
    return by_client(cluster, cursor, group="mailer")


def by_grpc(cluster, cursor):
    with grpc.insecure_channel(cluster.node("n2").client) as channel:
        for reply in kv_pb2_grpc.KvStub(channel).Watch(kv_pb2.WatchRequest(keyspace="carts", since=cursor)):
            yield from (event.record.key.decode() for event in reply.events)


def by_http(cluster, cursor):
    connection = HTTPConnection(cluster.node("n4").http, timeout=TIMEOUT_S)
    connection.request("GET", "/v1/keyspaces/carts/watch", headers={"Last-Event-ID": cursor})
    try:
        yield from keys_in(
            line.removeprefix(b"data: ") for line in connection.getresponse() if line.startswith(b"data: ")
        )
    finally:
        connection.close()


def by_command(cluster, cursor):
    command = [
        sys.executable,
        "-m",
        "kvstore",
        "-c",
        cluster.url,
        "-k",
        "carts",
        "-o",
        "jsonl",
        "watch",
        f"--since={cursor}",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as process:
        try:
            yield from keys_in(process.stdout)
        finally:
            process.kill()


def keys_in(lines):
    return filter(None, (json.loads(line).get("key") for line in lines))


def collect(keys, seen):
    for key in keys:
        if key == "end":
            return keys.close()
        seen.add(key)


@both_modes
def test_no_reader_misses_a_write(tmp_path, mode):
    seen = {reader: set() for reader in (by_client, by_group, by_grpc, by_http, by_command)}
    with (
        ThreadPoolExecutor(len(seen) + 1) as threads,
        ProcessCluster.create(Topology.plain(4), folder=tmp_path / "cluster") as cluster,
        kvstore.Client(cluster.url, timeout=TIMEOUT_S) as db,
    ):
        db.create_keyspace("carts", mode=mode, partitions=1)
        carts = db.keyspace("carts")
        with carts.watch() as watch:
            readers = [threads.submit(collect, reader(cluster, watch.cursor), keys) for reader, keys in seen.items()]
        written = set()

        def write():
            keys = [f"k{len(written) + nth}" for nth in range(50)]
            carts.put_many(dict.fromkeys(keys, b"v"))
            written.update(keys)

        def have_all_read():
            assert not [reader.result() for reader in readers if reader.done()]
            return all(keys == written for keys in seen.values())

        write()
        eventually(have_all_read)
        db.schedule_backups(tmp_path / "backups", every="5s", keep="1d")
        eventually(lambda: db.backup_schedule().last_node)
        split = threads.submit(db.alter_keyspace, "carts", partitions=4)
        eventually(lambda: write() or split.done())
        split.result()
        eventually(lambda: write() or len({node for each in carts.partitions() for node in each.replicas}) == 4)
        write()
        eventually(have_all_read)
        carts.put("end", b"v", write="all")
        begun = len(kvstore.list_backups(tmp_path / "backups"))
        eventually(
            lambda: any(each.state == "complete" for each in kvstore.list_backups(tmp_path / "backups")[begun + 1 :])
        )
        db.restore(tmp_path / "backups", keyspaces=["carts"], rename="copy")
        assert {key.decode() for key, _ in db.keyspace("copy").scan()} == {*written, "end"}
