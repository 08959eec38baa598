"""The protocol of Valkey, and a load on three real servers, which is skipped where Valkey is not installed."""

import asyncio
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from bench.harness.store import StoreAbsent, StoreFailed
from bench.harness.workload import LoadFailed
from bench.load import Measurement
from bench.stores.valkey_load import WAITAOF, Valkey, encode, parse, run
from bench.stores.valkey_peer import ValkeyServers


def test_replies_are_parsed_wherever_the_data_is_cut() -> None:
    data = b"+OK\r\n$4\r\na\r\nb\r\n$-1\r\n$0\r\n\r\n*2\r\n:1\r\n:2\r\n"
    for cut in range(len(data)):
        replies = []
        assert parse(parse(data[:cut], replies) + data[cut:], replies) == b""
        assert replies == [b"OK", b"a\r\nb", None, b"", b"1", b"2"]


def test_an_error_reply_fails_the_load() -> None:
    with pytest.raises(LoadFailed, match="ERR syntax"):
        parse(b"-ERR syntax error\r\n", [])


@pytest.mark.parametrize("replicas", [0, 1])
async def test_pipelined_writes_count_only_after_their_waitaof(replicas: int) -> None:
    expected = encode(b"SET", b"a", b"1") + encode(b"SET", b"b", b"2") + WAITAOF
    received = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.readexactly(len(expected)))
        writer.write(b"+OK\r\n+OK\r\n*2\r\n:1\r\n:%d\r\n" % replicas)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        db = Valkey(outstanding=512, pipeline=8)
        await db.connect(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", 1)
        results = await asyncio.gather(db.put(b"a", b"1"), db.put(b"b", b"2"), return_exceptions=True)
        db.close()
    assert received == [expected]
    assert [type(result) for result in results] == [bytes if replicas else OSError] * 2


@pytest.mark.skipif(shutil.which("valkey-server") is None, reason="Valkey is not installed (Debian: valkey-server)")
@pytest.mark.cluster
def test_every_load_runs_and_the_servers_leave_no_trace(tmp_path: Path) -> None:
    measurement = Measurement(op="put", outstanding=4, seconds=0.1, warmup_s=0.0, key_count=200)
    with ValkeyServers(tmp_path) as servers:
        has_ifeq = tuple(map(int, servers.version.split(".")[:2])) >= (8, 1)
        for op, pipeline in [("put", 1), ("mixed", 3), ("batch", 1), *[("rmw", 1)] * has_ifeq]:
            result = asyncio.run(run(replace(measurement, op=op, pipeline=pipeline).plan_for(servers)))
            assert result.errors == 0, result.first_error
    assert list(tmp_path.iterdir()) == []


def test_an_absent_or_failing_server_is_reported(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(StoreAbsent, match="apt-get install valkey-server"):
        ValkeyServers()
    program = tmp_path / "valkey-server"
    program.write_text("#!/bin/sh\necho no disk left\nexit 1\n")
    program.chmod(0o755)
    with pytest.raises(StoreFailed, match="no disk left"), ValkeyServers(tmp_path):
        raise AssertionError("it must not have started")
