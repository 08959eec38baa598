"""import never takes a part of an export for the whole, although a pipe does not carry the exit code."""

import gzip
import os
import select
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import accumulate
from random import Random

import pytest

import kvstore
from kvstore.cli.terminal import Terminal
from kvstore.testing import SimCluster
from tests.support.cli.real_client import command_line_on

FORMS = [("--format", "jsonl"), ("--format", "csv"), ("--format", "csv", "--keep-formulas"), ("--format", "parquet")]


@pytest.fixture(scope="module")
def line(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        db.create_keyspace("copy", partitions=1)
        db.put_many({f"{start}{number}": b"v" * 150 for start in ' `"=é' for number in range(40)})
        db.put_many({f"long{size}": b"=" + b"x" * size for size in range(3_970, 4_100, 9)}, ttl="1h")
        db.put_many({"lines": b"}\n" * 5_000, "blank": b"\n" * 9_000, "noise": Random(1).randbytes(10_000)})
        yield command_line_on(db)


@pytest.mark.parametrize("form", FORMS, ids=" ".join)
def test_import_fails_for_an_export_that_is_killed_after_any_write(line, monkeypatch, form):
    writes = []
    with monkeypatch.context() as patch:
        patch.setattr(Terminal, "write", lambda _, data: writes.append(data))
        assert line("export", *form).code == 0

    *parts, whole = accumulate(writes, initial=b"")
    assert len(parts) > 3 and max(map(len, writes)) <= select.PIPE_BUF
    for part in parts:
        assert line("import", "-", "--dry-run", stdin=part).code == 1, part[-100:]

    assert line("import", "-", "-k", "copy", stdin=whole).code == 0
    assert line("export", "-k", "copy").out == line("export").out


@pytest.mark.parametrize("to", [(), ("--to", "/dev/stdout")])
def test_a_process_that_is_killed_at_a_full_pipe_ends_inside_a_row(line, tmp_path, to):
    with kvstore.open(tmp_path / "data") as db:
        db.put_many({f"{number:05}": b"v" * 37 for number in range(5_000)})  # 64 bytes in a line, which divide a page

    command = [sys.executable, "-m", "kvstore", "-c", str(tmp_path / "data"), "export", *to]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as export:
        first = export.stdout.read(1)
        export.kill()
        export.wait()
        part = first + export.stdout.read()

    assert part.endswith(b"\n{") and line("import", "-", "--dry-run", stdin=part).code == 1


@pytest.mark.parametrize("empty", [b"", gzip.compress(b"")], ids=["plain", "gzip"])
def test_empty_input_needs_an_option(line, empty):
    refused = line("import", "-", stdin=empty)

    assert refused.code == 1 and "kvstore import - --allow-empty" in refused.err
    assert line("import", "-", "--allow-empty", stdin=empty).code == 0


def test_the_start_of_a_value_is_not_stored_as_the_value(line):
    run = line("import", "-", "-k", "copy", stdin=b"key,value,expires,escaped\ncut,the start of")

    assert run.code == 1 and "cut short" in run.err and line("get", "cut", "-k", "copy").code != 0


def test_parquet_in_a_pipe_shows_that_keys_were_omitted():
    with SimCluster(mode="multileader", conflicts="crdt", partitions=1) as cluster:
        here, there = (cluster.client(near=node) for node in ("n1", "n3"))
        here.counter("whole").add(1)
        there.get("whole")
        cluster.partition(["n1", "n2"], ["n3"])
        here.counter("visits", ttl="1h").add(1)
        there.counter("visits", ttl="2h").add(1)
        cluster.heal()
        cluster.settle()
        line = command_line_on(cluster.client())

        exported = line("export", "--format", "parquet")
        run = line("import", "-", stdin=exported.out)

    assert (exported.code, run.code) == (4, 1) and "omitted keys" in run.err and "imported 1 key" in run.text


def test_a_named_pipe_shows_a_failure(line, tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with ThreadPoolExecutor() as pool:
        received = pool.submit(pipe.read_bytes)
        assert line("export", "-k", "missing", "--to", str(pipe)).code != 0

    assert "the export has failed" in line("import", "-", stdin=received.result()).err


def test_the_lines_of_a_value_that_is_cut_are_not_stored_as_keys(line):
    run = line("import", "-", "-k", "copy", stdin=b'key,value,expires,escaped\ntable,"name,age\nbob,7\nc')

    assert run.code == 1 and "cut short" in run.err and line("get", "bob", "-k", "copy").code != 0
