"""queue status, dead and requeue, on a real node."""

import csv
import io
import json

import pytest

import kvstore
from kvstore.cli.completion import NameSources, candidates, words_for
from kvstore.cli.entry_point import make_registry
from kvstore.cli.verbs import queues
from tests.support.cli.real_client import command_line_on

HOSTILE = '=cmd()\t"a",\n\x1b[2Jb'


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        yield db


@pytest.fixture
def db(node):
    node.delete_range("mails/")
    return node


@pytest.fixture
def line(db):
    return command_line_on(db)


@pytest.fixture
def ids(db):
    queue = db.queue("mails")
    ids = queue.put_many([b"ada", b"bob", b"eve"])
    for error in (HOSTILE, KeyError("to"), ""):
        queue.take().reject(error)
    queue.put(b"later", delay=3_600)
    return ids


def test_status_counts_the_jobs(line, ids):
    counts = {"ready": 0, "delayed": 1, "running": 0, "dead": 3}
    assert json.loads(line("queue", "status", "mails", "-o", "json").text) == counts
    assert line("queue", "status", "mails", "-o", "csv").text == "ready,delayed,running,dead\n0,1,0,3\n"
    assert "kvstore queue dead mails" in line("queue", "status", "mails", is_terminal=True).err


def test_an_error_stays_text_in_every_format(line, ids):
    letters = json.loads(line("queue", "dead", "mails", "-o", "json").text)
    assert [(each["id"], each["attempts"], each["error"], each["value"]) for each in letters] == [
        (ids[0], 1, HOSTILE, "ada"),
        (ids[1], 1, "KeyError: 'to'", "bob"),
        (ids[2], 1, "", "eve"),
    ]

    first, *_ = csv.DictReader(io.StringIO(line("queue", "dead", "mails", "-o", "csv").text))
    assert (first["error"], first["escaped"]) == (f"'{HOSTILE}", "error")
    assert [row.count("\t") for row in line("queue", "dead", "mails").text.splitlines()] == [4, 4, 4]
    assert "\x1b" not in line("queue", "dead", "mails", is_terminal=True).text


@pytest.mark.parametrize(("limit", "count"), [("2", 2), ("3", 3), ("all", 3)])
def test_a_list_that_is_cut_says_so(line, ids, monkeypatch, limit, count):
    monkeypatch.setattr(queues, "PAGE_LETTERS", 2)
    run = line("queue", "dead", "mails", "--limit", limit)
    assert [row.split("\t")[0] for row in run.text.splitlines()] == ids[:count]
    assert ("--limit all" in run.err) == (count < 3)


def test_only_a_terminal_has_a_default_limit(line, ids, monkeypatch):
    monkeypatch.setattr("kvstore.cli.listings.TERMINAL_ROWS", 2)
    piped = line("queue", "dead", "mails")
    assert (piped.code, piped.err, len(piped.text.splitlines())) == (0, "", 3)

    shown = line("queue", "dead", "mails", "-o", "jsonl", is_terminal=True)
    assert (shown.code, len(shown.text.splitlines())) == (1, 2) and "--limit all" in shown.err


def test_requeue_refuses_before_it_acts(line, db, ids):
    mistakes = [(), (ids[0], "--all"), ("--all",), ("not-an-id",), ("00ff",), (ids[0], "--read", "1")]
    assert [line("queue", "requeue", "mails", *words).code for words in mistakes] == [2, 2, 2, 2, 3, 2]
    assert db.queue("mails").counts().dead == 3

    assert line("queue", "requeue", "mails", ids[0]).text == "1\n"
    assert json.loads(line("queue", "requeue", "mails", "--all", "--yes", "-o", "json").text) == {"requeued": 2}
    assert line("queue", "requeue", "mails", "--all").text == "0\n"
    assert db.queue("mails").counts() == kvstore.JobCounts(ready=3, delayed=1)


@pytest.mark.parametrize(("words", "code"), [(["status"], 0), (["dead"], 0), (["requeue", "--all"], 3)])
def test_a_mistyped_name_gets_a_hint(line, ids, words, code):
    run = line("queue", *words, "mials")
    assert run.code == code
    assert "no job or dead letter of a queue mials" in run.err


def test_the_names_of_queues_are_completed(db, ids):
    db.queue("my mails").put(b"")
    db.put("motto", b"")
    names = NameSources(keys=lambda begun: db.scan(begun, keys_only=True))

    assert [each.text for each in candidates(make_registry(), "queue dead ma", names)] == ["mails"]
    assert words_for(queues.COMMANDS[0].arguments[0], names, "m") == ["mails", "my mails"]


def test_a_requeue_that_stops_partway_says_so(line, db):
    db.put_many({f"mails/dead/{number:04x}": b"" for number in range(100)} | {"mails/dead/other": b""})
    run = line("queue", "requeue", "mails", "--all", "--yes")
    assert run.code and "at least 100" in run.err and "Nothing was written" not in run.err
    assert db.queue("mails").counts().ready == 100
