"""Clients in forked processes: they connect anew, and do not touch the parent's connections."""

import os
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from kvstore.client.api.client import AsyncClient
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.fake_feeds import FeedCluster
from tests.support.client.real_node import served
from tests.support.client.virtual_client import play

ROOT = Path(__file__).parents[3]
FORKING = """
    import os, sys, kvstore
    from kvstore.core.errors import KvError

    def in_child(work):
        "Run it in a child that ends as programs do; returns its exit status."
        sys.stdout.flush()
        child = os.fork()
        if child:
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        try:
            print(work(), flush=True)
        except KvError as error:
            print(type(error).__name__, flush=True)
        sys.exit(0)
"""


def output(program: str, argument: object, **environment: str) -> list[str]:
    """Run a program and return its output. It must succeed in time, with no errors but Python's warning about forks."""
    command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", "-c", dedent(FORKING) + dedent(program)]
    ended = subprocess.run(
        [*command, str(argument)], cwd=ROOT, env=os.environ | environment, capture_output=True, text=True, timeout=60
    )
    assert (ended.returncode, ended.stderr) == (0, "")
    return ended.stdout.splitlines()


@pytest.mark.parametrize("setting", ["", "1"])
def test_a_client_and_its_views_connect_anew_in_a_child(setting: str) -> None:
    program = """
        db = kvstore.Client(sys.argv[1], timeout=30)
        users, session = db.space("user:"), db.session()
        users.put("1", b"Ada")
        session.put("s", b"seen")
        for _ in range(3):
            print(in_child(lambda: (users.get("1"), session.get("s"), in_child(lambda: db.get("user:1")))))
        print(in_child(lambda: db.put("child", b"1") is not None))
        db.put("parent", b"1")
    """
    with served(FakeCluster()) as cluster:
        lines = output(program, cluster.url, **({"GRPC_ENABLE_FORK_SUPPORT": setting} if setting else {}))
    assert lines == ["b'Ada'", "(b'Ada', b'seen', 0)", "0"] * 3 + ["True", "0"]
    writers = [name for partition in cluster.partitions.values() for name in partition.executed]
    assert len(writers) == 4 and len({client for client, _ in writers}) == 2, "processes share no operation ids"


def test_work_begun_before_a_fork_belongs_to_the_parent() -> None:
    """Locks, transactions and scans."""
    program = """
        db = kvstore.Client(sys.argv[1], timeout=30)
        db.put_many({f"row:{i}": b"x" for i in range(10)})
        lock, scan = db.lock("report"), db.scan("row:")
        tx = db.transaction()
        lock.acquire()
        next(scan)
        tx.put("a", b"1")

        left = (None, None, None)
        print(in_child(lambda: (lock.lost, lock.__exit__(*left), tx.rollback())), in_child(lambda: lock.release()))
        print(in_child(lambda: list(scan)), in_child(lambda: tx.__exit__(*left)))
        tx.commit()
        lock.release()
        print(len(list(scan)), db.get("a"))
    """
    with served(FakeCluster()) as cluster:
        lines = output(program, cluster.url)
    assert lines == [
        "(True, None, None)", "LockLost", "0 0", "InvalidRequest", "InvalidRequest", "0 0", "9 b'1'",
    ]  # fmt: skip


def test_a_child_ends_normally_after_the_parent_has_resolved_a_name() -> None:
    program = """
        import asyncio, socket, uvloop
        from kvstore.system.host_names import connect

        with socket.create_server(("127.0.0.1", 0)) as server:
            uvloop.run(connect(asyncio.Protocol, "localhost", server.getsockname()[1], None))
        if not os.fork():
            sys.exit(0)
        print(os.wait()[1])
    """
    assert output(program, "") == ["0"]


def test_a_thread_may_make_the_first_call_after_the_main_thread_has_ended() -> None:
    program = """
        import threading

        def work():
            threading.main_thread().join()
            print(db.get("a", "nothing"))

        db = kvstore.Client(sys.argv[1], timeout=30)
        threading.Thread(target=work).start()
    """
    with served(FakeCluster()) as cluster:
        assert output(program, cluster.url) == ["nothing"]


def test_a_child_also_dials_the_members_that_its_parent_knew() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"1")
        db._runtime._endpoints = ()  # as if the nodes of the URL had left
        db._runtime.on_fork()
        assert await db.get("a") == b"1"

    play(scenario, FakeCluster())


def test_a_watch_continues_in_both_processes() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        assert isinstance(cluster, FeedCluster)
        async with db.watch() as events:
            cluster.write((b"a", b"1"))
            assert (await anext(events)).value == b"1"
            db._runtime.on_fork()  # as a child finds it
            cluster.write((b"a", b"2"))
            assert (await anext(events)).value == b"2"

    play(scenario, FeedCluster())


def test_an_embedded_database_refuses_calls_in_a_child_at_once(tmp_path: Path) -> None:
    program = """
        import time
        db = kvstore.open(sys.argv[1])
        counter = db.counter("c")
        began = time.monotonic()
        print(in_child(lambda: counter.add()), in_child(lambda: db.sync()), in_child(lambda: kvstore.open(sys.argv[1])))
        counter.add()
        reader, writer = os.pipe()
        if not os.fork():
            os.read(reader, 1)  # a child that outlives the database
            sys.exit(0)
        db.close()
        with kvstore.open(sys.argv[1]) as db:
            print(db.counter("c").value())
        os.write(writer, b".")
        os.wait()
    """
    assert output(program, tmp_path / "data") == ["ClientClosed", "ClientClosed", "Unavailable", "0 0 0", "1"]


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not list the threads of libraries")
def test_a_client_starts_no_thread_of_grpc_and_children_can_use_grpcio() -> None:
    program = """
        import grpc
        from kvstore.v1 import admin_pb2, admin_pb2_grpc

        def own_call():
            with grpc.insecure_channel(sys.argv[1].removeprefix("kv://"), [("grpc.enable_http_proxy", 0)]) as channel:
                return len(admin_pb2_grpc.AdminStub(channel).GetRing(admin_pb2.GetRingRequest(), timeout=30).nodes)

        db = kvstore.connect(sys.argv[1], timeout=30)
        db.status()
        print(sum(open(f"/proc/self/task/{each}/comm").read()[:4] != "iou-" for each in os.listdir("/proc/self/task")))
        print(in_child(own_call))
    """
    with served(FakeCluster(nodes=1)) as cluster:
        assert output(program, cluster.url) == ["2", "1", "0"]


def test_the_child_of_a_client_with_grpcio_uses_the_python_channel() -> None:
    program = """
        db = kvstore.connect(sys.argv[1], timeout=30)
        if not os.fork():
            db.put("child", b"1")
            os._exit(0)
        print(os.wait()[1], db.get("child"))
    """
    with served(FakeCluster(nodes=1)) as cluster:
        assert output(program, cluster.url, KVSTORE_GRPC="grpcio", GRPC_ENABLE_FORK_SUPPORT="0") == ["0 b'1'"]


@pytest.mark.parametrize("then", ["", "own.close(); del own"])
def test_children_survive_in_a_program_that_started_grpc_by_itself(then: str) -> None:
    """With an asyncio channel of gRPC's core in the parent, about every fourth child crashes during the fork."""
    program = f"""
        import grpc
        own = grpc.insecure_channel(sys.argv[1].removeprefix("kv://").split(",")[0])
        {then}
        db = kvstore.Client(sys.argv[1], timeout=30)
        for _ in range(20):
            db.put("parent", b"1")
            if not (child := os.fork()):
                db.put("child", b"1")
                os._exit(0)
            print(os.waitpid(child, 0)[1], flush=True)
    """
    with served(FakeCluster()) as cluster:
        assert output(program, cluster.url, GRPC_VERBOSITY="ERROR") == ["0"] * 20
