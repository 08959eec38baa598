"""import of exported CRDTs, on a real node: it merges, and refuses only the lines that it cannot import."""

import json
from collections.abc import Iterator

import pytest

import kvstore
from kvstore.crdt.state import MAGIC
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.real_client import command_line_on

PLAIN = b'{"key":"p","value":"x"}\n'


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kvstore.Client]:
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        for mode in ("leaderless", "multileader"):
            for name in (mode, f"{mode}-2"):
                db.create_keyspace(name, mode=mode, conflicts="crdt", partitions=1)
        yield db


@pytest.fixture
def line(db: kvstore.Client) -> CommandLine:
    return command_line_on(db)


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_an_import_merges_what_was_exported_with_later_updates(
    line: CommandLine, db: kvstore.Client, mode: str
) -> None:
    space = db.keyspace(mode)
    space.counter("n").add(3)
    space.set("s").add("x", "y")
    exported = line("export", "-k", mode).out
    space.counter("n").add(5)
    space.set("s").remove("x")
    space.set("s").add("z")
    for _ in range(2):
        run = line("import", "-", "-k", mode, stdin=exported)
        assert run.code == 0 and run.text.startswith("imported 2 keys")
        assert space.counter("n").value() == 8 and space.set("s").value() == {"y", "z"}


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_plain_value_is_the_only_line_refused(line: CommandLine, db: kvstore.Client, mode: str) -> None:
    space = db.keyspace(mode)
    for key in ("a", "b"):
        space.counter(key).add(3)
    run = line("import", "-", "-k", f"{mode}-2", stdin=PLAIN + line("export", "-k", mode).out)
    assert run.code == 2 and "; 1 line refused" in run.text
    assert run.err.startswith("line 1: ") and run.err.count("\n") == 1
    assert db.keyspace(f"{mode}-2").counter("a").value() == db.keyspace(f"{mode}-2").counter("b").value() == 3


def test_a_multileader_keyspace_refuses_another_value_from_elsewhere(line: CommandLine, db: kvstore.Client) -> None:
    here, there = db.keyspace("multileader"), db.keyspace("multileader-2")
    here.counter("c").add(3)
    exported = line("export", "c", "-k", "multileader").out
    for _ in range(2):  # the second import finds an equal value
        assert line("import", "-", "-k", "multileader-2", stdin=exported).code == 0
        assert there.counter("c").value() == 3
    there.counter("c").add(5)
    run = line("import", "-", "-k", "multileader-2", "-o", "json", stdin=exported)
    assert run.code == 2 and json.loads(run.out)["refused"] == 1
    assert "'c' has another value" in run.err and there.counter("c").value() == 8
    there.delete("c")
    assert line("import", "-", "-k", "multileader-2", stdin=exported).code == 0 and there.counter("c").value() == 3


@pytest.mark.detects("imports-drop-leader-dots")
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_exports_of_two_leader_keyspaces_do_not_erase_each_other(line, db, mode):
    codes = []
    for names in (["ann", "bob"], ["ann", "bob"], ["cy", "di"]):
        db.delete("names")
        db.set("names").add(*names)
        codes.append(line("import", "-", "-k", mode, stdin=line("export", "names").out).code)
    assert codes == [0, 0, 2]
    assert db.keyspace(mode).set("names").value() == {"ann", "bob"}
    db.keyspace(mode).set("names").remove("ann")
    assert db.keyspace(mode).set("names").value() == {"bob"}


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_an_import_brings_a_deleted_value_back_once(line, db, mode):
    space = db.keyspace(mode)
    space.counter("visits").add(5)
    exported = line("export", "visits", "-k", mode).out
    for _ in range(2):
        space.delete("visits")
        for expected in (5, 6):
            assert line("import", "-", "-k", mode, stdin=exported).code == 0
            assert space.counter("visits").value() == expected
            space.counter("visits").add(1)


def import_renamed(line, keyspace, source, target, form="jsonl"):
    exported = line("export", source, "-k", keyspace, "--format", form).out
    renamed = exported.replace(source.encode(), target.encode())
    return line("import", "-", "-k", keyspace, "--format", form, stdin=renamed).code


@pytest.mark.parametrize("form", ["jsonl", "csv"])
@pytest.mark.parametrize("source", ["older", "newer"])
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_the_export_of_another_key_is_merged_or_refused(line, db, mode, source, form):
    space = db.keyspace(mode)
    prefix = f"team:{source}:{form}:"
    for name in ("older", "target", "newer"):
        space.set(prefix + name).add(name)
    code = import_renamed(line, mode, prefix + source, prefix + "target", form)
    expected = (0, {"target", source}) if mode == "leaderless" else (2, {"target"})
    assert (code, space.set(prefix + "target").value()) == expected


def test_exports_of_another_counter_count_once(line, db):
    space = db.keyspace("leaderless")
    space.counter("sold:all").add(100)
    for expected in (107, 114):
        space.counter("sold:south").add(7)
        for _ in range(2):
            assert import_renamed(line, "leaderless", "sold:south", "sold:all") == 0
            assert space.counter("sold:all").value() == expected


def test_a_plain_value_that_begins_like_a_crdt_is_copied_unchanged(line, db):
    space = db.space(codec=kvstore.codecs.stored)
    space.put("odd:1", MAGIC + b"text")
    assert import_renamed(line, "default", "odd:1", "odd:2") == 0
    assert space.get("odd:2") == MAGIC + b"text"
