"""kvstore watch: one line for each event, its end, and the cursor for resuming."""

import json
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, Self

import pytest

from kvstore.client.sync.group_watch import GroupWatch
from kvstore.client.values.records import Sibling
from kvstore.client.values.results import ConsumerGroup, Event, EventKind
from kvstore.core.ids import PartitionId, TimelineId
from kvstore.data_model.change_feed import Cursor
from kvstore.testing import SimCluster
from tests.support.cli.fake_client import CommandLine, FakeClient, version
from tests.support.cli.real_client import command_line_on


def cursor(number: int) -> Cursor:
    return Cursor(TimelineId(1), 1, {(PartitionId(7), ""): b"%d" % number})


def event(number: int, kind: EventKind, key: bytes = b"", value: bytes | None = None, **more: Any) -> Event[bytes]:
    return Event(kind, key, value, version(number) if key else None, place=lambda: cursor(number), **more)


SIBLINGS = (Sibling(b"tea", version(3)), Sibling(b"\xff", version(4)))
EVENTS = [
    event(1, EventKind.PUT, b"a", b"1"),
    event(2, EventKind.DELETE, b"a"),
    event(3, EventKind.CONFLICT, b"cart", b"\xff", siblings=SIBLINGS),
    event(4, EventKind.LAGGING, behind=7.0),
]


class Watched(FakeClient):
    """Yields these events, then raises KeyboardInterrupt."""

    requested: dict[str, Any]

    def watch(self, *key: bytes, **requested: Any) -> Self:
        self.requested = {"key": key, **requested}
        self.delivered = 0
        return self

    @property
    def cursor(self) -> str:
        return str(cursor(self.delivered))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.store.closed += 1

    def __iter__(self) -> Iterator[Event[bytes]]:
        for each in EVENTS:
            self.delivered += 1
            yield each
        raise KeyboardInterrupt


@pytest.fixture
def kvstore() -> CommandLine:
    return CommandLine(Watched())


def test_consumers_lists_the_groups_and_says_why_one_is_unknown() -> None:
    groups = [ConsumerGroup("shop", "mailer", ("a",), 90.2, 100, 0.9), ConsumerGroup("shop", "a\nb", (), error="down")]

    class WithGroups(FakeClient):
        cluster = SimpleNamespace(consumer_groups=lambda timeout: groups)

    lines = CommandLine(WithGroups())("consumers", is_terminal=True).text.splitlines()
    assert lines[1].split() == ["shop", "mailer", "1", "90", "100", "at", "risk"]
    assert lines[2].endswith("unknown: down") and r"a\nb" in lines[2]


def test_output_on_a_terminal(kvstore: CommandLine) -> None:
    run = kvstore("watch", is_terminal=True)
    assert run.code == 0
    assert run.text.splitlines() == [
        "put        a  1",
        "delete     a",
        "conflict   cart  2 siblings",
        "lagging    7 s behind: changes arrive faster than this watch reads them",
    ]
    assert run.err == f"to resume from here: --since {cursor(4)}\n"


def test_output_in_a_pipe(kvstore: CommandLine) -> None:
    run = kvstore("watch", "--prefix", "c", "--since", "x", "-o", "jsonl", "--count", "3")
    rows = [json.loads(line) for line in run.text.splitlines()]
    assert [(row["event"], row["key"], row["value"]) for row in rows] == [
        ("put", "a", "1"), ("delete", "a", None), ("conflict", "cart", None),
    ]  # fmt: skip
    assert rows[2]["siblings"] == ["tea", {"b64": "/w=="}]
    assert [row["cursor"] for row in rows] == [str(cursor(number)) for number in (1, 2, 3)]
    assert isinstance(kvstore.client, Watched)
    options = {"snapshot": False, "group": None, "skip_gaps": False, "expirations": False}
    assert kvstore.client.requested == {"key": (), "prefix": b"c", "since": "x", **options}


def test_a_command_gets_each_event(kvstore: CommandLine, tmp_path: Any) -> None:
    reported = tmp_path / "reported"
    command = f'echo "$KVSTORE_EVENT $KVSTORE_KEY $(cat)" >> {reported}; test "$KVSTORE_EVENT" = put'
    run = kvstore("watch", "--exec", command)
    assert reported.read_text() == "put a 1\ndelete a \n"
    assert run.code == 1 and f"--since {cursor(1)}" in run.err, "the event of the command that failed comes again"


def test_a_key_or_a_prefix(kvstore: CommandLine) -> None:
    assert kvstore("watch", "a", "--prefix", "b").code == 2


def test_notices_are_printed_but_neither_run_the_command_nor_count(kvstore: CommandLine, monkeypatch: Any) -> None:
    notices = [event(0, kind) for kind in (EventKind.LAGGING, EventKind.COMPACTED, EventKind.PROGRESS)]
    monkeypatch.setitem(globals(), "EVENTS", notices + EVENTS)
    run = kvstore("watch", "--count", "1", "--exec", 'test "$KVSTORE_EVENT" = put', "-o", "jsonl")
    assert run.code == 0
    assert [json.loads(line)["event"] for line in run.text.splitlines()] == ["lagging", "compacted", "put"]


def test_a_group_gets_an_event_again_that_an_interrupt_has_dropped(monkeypatch) -> None:
    receive = GroupWatch.__next__

    def interrupted_at_the_second(self):
        if (event := receive(self)).key == b"b":
            raise KeyboardInterrupt
        return event

    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        with db.watch(group="mailer"):
            pass
        for key in "abc":
            db.put(key, b"")

        with monkeypatch.context() as patch:
            patch.setattr(GroupWatch, "__next__", interrupted_at_the_second)
            run = command_line_on(db)("watch", "--group", "mailer", "-o", "json")
        assert run.code == 0 and [row["key"] for row in json.loads(run.text)] == ["a"]
        with db.watch(group="mailer") as events:
            assert next(events).key == b"b"


def test_a_group_fails_at_a_gap_until_it_skips_it_and_can_be_deleted(tmp_path) -> None:
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        with db.watch(group="mailer"):
            pass
        db.backup(tmp_path)
        db.restore(tmp_path, replace=True)
        db.put("after", b"")

        command_line = command_line_on(db)
        watch = ("watch", "--group", "mailer", "--count", "1", "-o", "json")
        run = command_line(*watch)
        assert run.code == 3 and "has missed events" in run.err and "--skip-gaps" in run.err
        assert [row["event"] for row in json.loads(command_line(*watch, "--skip-gaps").text)] == ["compacted", "put"]

        names = ("mailer", "default/mailer", "default/mailer")
        assert [command_line("consumers", "--delete", name).code for name in names] == [2, 0, 1]
        assert db.cluster.consumer_groups() == []
