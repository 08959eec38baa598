"""kvstore merge: lists merge functions, and shows the smallest values for which one breaks a law."""

import json
from pathlib import Path

import pytest

from tests.support.cli.fake_client import CommandLine


@pytest.fixture
def kvstore() -> CommandLine:
    return CommandLine(unreachable=True)


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A module with a merge function that breaks a law, and a configuration that names it."""
    lines = "import kvstore\nlast = kvstore.merge_function('last', form='json', samples=[1, 2])(lambda a, b: b)\n"
    (tmp_path / "our_merging.py").write_text(lines)
    monkeypatch.syspath_prepend(tmp_path)
    return "our_merging"


def test_a_lawful_function_passes(kvstore: CommandLine) -> None:
    run = kvstore("merge", "check", "json-union")
    assert run.code == 0 and run.text.startswith("OK  json-union@1 is commutative, associative, idempotent")
    assert run.err == "testing json-union@1 with its samples and similar values ...\n"


def test_an_unlawful_function_is_shown_with_a_counterexample(kvstore: CommandLine, module: str) -> None:
    run = kvstore("merge", "check", f"{module}:last")
    assert run.code == 1 and run.text.splitlines() == [
        "a node would reject last@1: it is not commutative",
        "    a            0",
        "    b            1",
        "    merge(a, b)  1",
        "    merge(b, a)  0",
    ]
    document = json.loads(kvstore("merge", "check", f"{module}:last", "-o", "json").text)
    assert document["lawful"] is False and document["counterexample"]["merge(a, b)"] == "1"


def test_all_are_listed_with_those_of_a_configuration(kvstore: CommandLine, module: str, tmp_path: Path) -> None:
    file = tmp_path / "n1.toml"
    file.write_text(
        kvstore("node", "show-config").text.replace("functions = []", f'functions = ["{module}:last", "nowhere:x"]')
    )
    rows = [row.split("\t") for row in kvstore("merge", "list", "--config", str(file)).text.splitlines()]
    assert [row[0] for row in rows] == ["json-union@1", "lines@1", "longest@1", "last@1", ""]
    assert rows[3][1:] == ["json", "merge.functions", f"{module}:last", ""] and "cannot be imported" in rows[4][4]
    assert kvstore("merge", "check", "last", "--config", str(file)).code == 1
    run = kvstore("merge", "check", "last")
    assert run.code == 2 and "kvstore merge list shows all merge functions" in run.err
