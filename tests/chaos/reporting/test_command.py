"""`kvstore chaos report`: of recordings, and of histories of others."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.history import to_json_lines
from chaos.readers import read_history
from chaos.recording_files import save
from chaos.reporting.command import guess_unit
from tests.support.chaos.made_recordings import operation, stale_read


def test_a_recording_becomes_a_page_beside_it(tmp_path: Path) -> None:
    file = tmp_path / "run.jsonl"
    save(stale_read(), file)
    ended = CliRunner().invoke(main, ["report", str(file)])
    assert ended.exit_code == 0, ended.output
    assert ended.output.splitlines()[0] == f"report: {tmp_path / 'run.html'}"
    assert ended.output.splitlines()[-1] == "INVALID: not linearizable"
    assert "INVALID: not linearizable" in (tmp_path / "run.html").read_text(encoding="utf-8")


def test_a_history_is_judged_by_the_model_that_is_named(tmp_path: Path) -> None:
    file, page = tmp_path / "history.jsonl", tmp_path / "page.html"
    file.write_text("\n".join(to_json_lines(stale_read().history)), encoding="utf-8")
    assert CliRunner().invoke(main, ["report", str(file)]).output.splitlines()[-1] == "unknown: nothing was checked"
    ended = CliRunner().invoke(main, ["report", str(file), "--model", "register", "-o", str(page)])
    assert ended.output.splitlines()[-1] == "INVALID: not linearizable"
    assert page.exists()


def test_what_is_no_history_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    for text, wrong in (("nonsense", "line 1: neither"), ("", "line 1: there is no operation")):
        file.write_text(text, encoding="utf-8")
        ended = CliRunner().invoke(main, ["report", str(file)])
        assert ended.exit_code == 2
        assert wrong in ended.output


@pytest.mark.parametrize(
    ("first", "last", "unit"), [(0.5, 2, "s"), (5, 60_000, "ms"), (0, 10**7, "us"), (7, 10**10, "ns")]
)
def test_units_are_guessed_from_their_size(first: float, last: float, unit: str) -> None:
    text = "\n".join(to_json_lines([operation(first, last)]))
    assert guess_unit(read_history(text)) == unit
