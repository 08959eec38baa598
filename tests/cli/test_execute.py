"""The footer with time and acknowledgements, and errors that occur while a result is printed."""

import time
from collections.abc import Iterator

import pytest

from kvstore.cli.execute import format_timing
from kvstore.cli.results import ResponseInfo
from kvstore.core.errors import NotConnected
from tests.support.cli.fake_client import CommandLine


@pytest.mark.parametrize(
    ("served", "output"),
    [
        (None, "1.9 ms"),
        (ResponseInfo(), "1.9 ms"),
        (ResponseInfo(acknowledged=3, replicas=3), "1.9 ms (3/3 acks)"),
        (ResponseInfo(acknowledged=2), "1.9 ms (2/? acks)"),
        (ResponseInfo(client_ms=0.5, server_ms=0.25, acknowledged=1, replicas=3), "0.50 ms (server 0.2, 1/3 acks)"),
        (ResponseInfo(remarks=["from n2, at most 40 ms old"]), "1.9 ms (from n2, at most 40 ms old)"),
    ],
)
def test_time_line(served: ResponseInfo | None, output: str) -> None:
    assert format_timing(served, 1.94) == output


def test_an_error_in_the_middle_of_a_stream_ends_it_with_its_code(monkeypatch: pytest.MonkeyPatch) -> None:
    kvstore = CommandLine()

    def scan(*_: object, **__: object) -> Iterator[tuple[bytes, bytes]]:
        yield b"a", b"1"
        raise NotConnected("the node is gone")

    monkeypatch.setattr(kvstore.client, "scan", scan)
    run = kvstore("scan")
    assert (run.code, run.text) == (8, "a\t1\n")
    assert run.err.startswith("error: the node is gone\n")


def test_stale_reads_name_their_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    from dataclasses import replace

    from tests.support.cli import fake_client

    kvstore = CommandLine()
    kvstore("put", "a", "1")
    for staleness, output in ((40, "from n2, at most 40 ms old"), ((1 << 32) - 1, "from n2, age unknown")):
        stale = replace(fake_client.READ, node="n2", staleness_ms=staleness)
        monkeypatch.setattr(fake_client, "READ", stale)
        assert f"({output})" in kvstore("get", "a", "-v", is_terminal=True).text


def test_the_time_of_connecting_is_no_latency(monkeypatch: pytest.MonkeyPatch) -> None:
    kvstore = CommandLine()
    connect = kvstore.connect
    now = [0.0]

    def connect_slowly(settings):
        now[0] += 3
        return connect(settings)

    monkeypatch.setattr(time, "perf_counter", lambda: now[0])
    monkeypatch.setattr(kvstore, "connect", connect_slowly)
    assert " 0.00 ms (" in kvstore("put", "a", "1", is_terminal=True).text
