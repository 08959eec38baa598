"""The load generator against a real etcd, and against faulty servers."""

import itertools
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bench.harness.workload import OPS, FailureCounter, LoadPlan
from bench.load import run_generator
from bench.stores import etcd_load
from bench.stores.etcd_load import EtcdLoad, LoadFailed, Request
from bench.stores.etcd_peer import EtcdCluster
from bench.stores.hpack import encode_block
from bench.stores.http2 import DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, frame

ROOT = Path(__file__).parents[3]
PREFACE_BYTES = 24
TRAILERS = encode_block([("grpc-status", "0")])

needs_etcd = pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed (Debian: etcd-server)")


@needs_etcd
@pytest.mark.cluster
def test_a_second_of_everything_on_a_real_etcd(tmp_path: Path) -> None:
    """The generator reads back its writes, and compares acknowledgements with etcd's revision."""
    with EtcdCluster(folder=tmp_path) as cluster:

        def loaded(op: str, preload: bool, seconds: float) -> LoadPlan:
            return LoadPlan(
                endpoints=cluster.endpoints,
                op=op,
                outstanding=32,
                seconds=seconds,
                warmup_s=0.1,
                key_count=1_000,
                preload=preload,
                node_pids=cluster.pids,
                connections=2,
            )

        assert run_generator(cluster.generator, loaded("get", preload=True, seconds=0)) is None
        for op in OPS:
            result = run_generator(cluster.generator, loaded(op, preload=False, seconds=0.25))
            assert result is not None
            assert result.errors == 0, result.first_error
            assert result.ops == result.calls * (100 if op == "batch" else 1) > 0
            assert 0 < result.p50_us <= result.p99_us <= result.p999_us
            assert result.cpu_seconds > 0
            assert result.node_cpu_seconds > 0


@needs_etcd
@pytest.mark.cluster
def test_a_get_of_a_key_that_was_never_loaded_is_an_error(tmp_path: Path) -> None:
    with EtcdCluster(nodes=1, folder=tmp_path) as cluster:
        load = EtcdLoad(cluster.endpoints[0], connections=1)
        tally = FailureCounter()
        load.drive(iter([load.single((b"key:000000000000", None))]), 1, tally)
        load.close()
    assert tally.errors == 1
    assert "expected at least" in tally.first_error


class Conflicts(FailureCounter):
    """Counts them."""

    def __init__(self) -> None:
        super().__init__()
        self.conflicts = 0

    def conflicted(self) -> None:
        self.conflicts += 1


@needs_etcd
@pytest.mark.cluster
def test_a_failed_compare_and_set_rewrites_the_key_again(tmp_path: Path) -> None:
    """Eight clients read the key at once, so seven conflict at least once each."""
    with EtcdCluster(nodes=1, folder=tmp_path) as cluster:
        load, tally = EtcdLoad(cluster.endpoints[0], connections=1), Conflicts()
        values = [bytes([number]) * 100 for number in range(8)]
        load.call_once(load.single((b"key", values[0])))
        before = etcd_load._revision(load)
        load.drive((load.rewrite((b"key", value), tally) for value in values), 8, tally)
        written = etcd_load._revision(load) - before
        load.close()
    assert (tally.errors, written) == (0, 8)
    assert tally.conflicts >= 7


def frames(data: bytes) -> Iterator[tuple[int, int, int]]:
    """Kind, flags and stream of the whole frames in what a client sent after its preface."""
    while len(data) >= 9 and len(data) >= (end := 9 + int.from_bytes(data[:3], "big")):
        yield data[3], data[4], int.from_bytes(data[5:9], "big")
        data = data[end:]


def ok(stream: int) -> bytes:
    body = frame(DATA, 0, stream, b"\x00\x00\x00\x00\x03yes")
    return body + frame(HEADERS, END_HEADERS | END_STREAM, stream, TRAILERS)


class Script:
    """A server that answers the first calls of each connection and then performs an action."""

    def __init__(self, answered: int, then: bytes, connections: int) -> None:
        self._answered, self._then, self._connections = answered, then, connections
        self._server = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._server.getsockname()[1]}"

    def serve(self) -> None:
        with self._server:
            for _ in range(self._connections):
                connection, _ = self._server.accept()
                with connection:
                    self._converse(connection)

    def _converse(self, connection: socket.socket) -> None:
        received, done = b"", 0
        while data := connection.recv(65_536):
            received += data
            requested = [stream for kind, flags, stream in frames(received[PREFACE_BYTES:]) if kind == DATA and flags]
            for stream in requested[done : self._answered]:
                connection.sendall(ok(stream))
            done = min(len(requested), self._answered)
            if len(requested) > self._answered:
                connection.sendall(self._then)
                return


@contextmanager
def serving(script: Script) -> Iterator[str]:
    thread = threading.Thread(target=script.serve, daemon=True)
    thread.start()
    yield script.endpoint
    thread.join(30)
    assert not thread.is_alive()


def requests(load: EtcdLoad, count: int) -> Iterator[Request]:
    return itertools.repeat(load.single((b"key", b"value")), count)


def test_a_lost_connection_costs_its_calls_and_is_replaced() -> None:
    """3 calls are answered, the 4th and 5th are lost; on the second connection likewise, until 8 are used up."""
    with serving(Script(answered=3, then=b"", connections=2)) as endpoint:
        load, tally = EtcdLoad(endpoint, connections=1), FailureCounter()
        load.drive(requests(load, 8), 2, tally)
        load.close()
    assert load.acknowledged + tally.errors == 8
    assert 2 <= tally.errors <= 4
    assert tally.first_error == "etcd closed the connection"


def test_goaway_moves_calls_to_a_new_connection() -> None:
    """The server names the last stream it answers, 5, and closes; what came after goes to a new connection."""
    goaway = frame(GOAWAY, 0, 0, (5).to_bytes(4, "big") + bytes(4) + b"restart")
    with serving(Script(answered=3, then=goaway, connections=2)) as endpoint:
        load, tally = EtcdLoad(endpoint, connections=1), FailureCounter()
        load.drive(requests(load, 7), 1, tally)
        load.close()
    assert (load.acknowledged, tally.errors) == (6, 1)
    assert tally.first_error == "the server closes the connection: restart"


def test_a_call_may_consist_of_several_requests() -> None:
    with serving(Script(answered=9, then=b"", connections=1)) as endpoint:
        load, tally = EtcdLoad(endpoint, connections=1), FailureCounter()
        (last,) = requests(load, 1)
        load.drive(iter([(*last[:3], lambda _: last)] * 3), 1, tally)
        assert load._channels[0].http2.call(last[0], last[1]) == 13, "six streams were used before"
        load.close()
    assert (load.acknowledged, tally.errors) == (3, 0)


def test_a_call_is_lost_if_the_server_goes_away_in_the_middle() -> None:
    goaway = frame(GOAWAY, 0, 0, (1).to_bytes(4, "big") + bytes(4) + b"restart")
    with serving(Script(answered=0, then=ok(1) + goaway, connections=2)) as endpoint:
        load, tally = EtcdLoad(endpoint, connections=1), FailureCounter()
        (last,) = requests(load, 1)
        load.drive(iter([(*last[:3], lambda _: last)]), 1, tally)
        load.close()
    assert (load.acknowledged, tally.errors) == (0, 1)
    assert tally.first_error == "the server closes the connection: restart"


def test_a_server_that_closes_every_connection_ends_the_load(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(etcd_load, "RECONNECTS_MAX", 2)
    with serving(Script(answered=0, then=b"", connections=3)) as endpoint:
        load = EtcdLoad(endpoint, connections=1)
        with pytest.raises(LoadFailed, match="closed the connection 3 times"):
            load.drive(requests(load, 100), 1, FailureCounter())
        load.close()


def test_a_server_without_responses_ends_the_load(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(etcd_load, "SILENCE_S_MAX", 0.1)
    with serving(Script(answered=5, then=b"", connections=1)) as endpoint:
        load = EtcdLoad(endpoint, connections=1)
        load._channels[0].socket.setblocking(False)
        load._channels[0].flush = lambda: True  # type: ignore[method-assign]
        with pytest.raises(LoadFailed, match="not answered"):
            load.drive(requests(load, 1), 1, FailureCounter())
        load.close()


def test_acknowledgements_without_revisions_are_rejected() -> None:
    etcd_load._check_revisions(revisions=10, acknowledged=10)
    with pytest.raises(LoadFailed, match="acknowledged 10 writes, its revision advanced by 9"):
        etcd_load._check_revisions(revisions=9, acknowledged=10)


def test_no_server_is_one_line_and_status_1() -> None:
    with socket.create_server(("127.0.0.1", 0)) as closed_soon:
        endpoint = f"127.0.0.1:{closed_soon.getsockname()[1]}"
    plan = LoadPlan(endpoints=(endpoint,), op="put", outstanding=1, seconds=1)
    command = [sys.executable, "-m", "bench.stores.etcd_load", plan.to_json()]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith("load on etcd failed: ")
    assert len(done.stderr.splitlines()) == 1
