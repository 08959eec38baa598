"""The entry point lists its commands, and imports each only when it runs."""

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos import recording_files
from chaos.__main__ import COMMANDS, main
from tests.support.chaos.made_recordings import operation, recording, stale_read

ROOT = Path(__file__).parents[2]


def test_help_lists_every_command() -> None:
    result = CliRunner().invoke(main, ["--help"])
    assert result.exit_code == 0
    for name, (_, _, about) in COMMANDS.items():
        assert name in result.output and about in result.output


def test_an_unknown_command_is_refused() -> None:
    result = CliRunner().invoke(main, ["nonsense"])
    assert result.exit_code == 2
    assert "nonsense" in result.output


def test_help_loads_no_command() -> None:
    script = (
        "import sys\nfrom chaos.__main__ import COMMANDS, main\n"
        "main(['--help'], standalone_mode=False)\n"
        "assert not any(module in sys.modules for module, _, _ in COMMANDS.values())"
    )
    subprocess.run([sys.executable, "-c", script], cwd=ROOT, check=True, capture_output=True, timeout=60)


def test_modes_have_the_aliases_of_keyspace_create() -> None:
    with main.make_context("chaos", ["live"]) as group:
        live = main.get_command(group, "live").make_context("live", ["--mode", "multi-leader"], parent=group)
    assert live.params["mode"] == "multileader"


@pytest.mark.parametrize(
    "words",
    ["demo --report", "live --report", "live --save-history", "live --save-schedule", "sim --save-schedule",
     "shrink --save", "report -o", "export -o"],
)  # fmt: skip
def test_a_file_in_a_missing_folder_is_refused_before_the_run(words, tmp_path):
    result = CliRunner().invoke(main, [*words.split(), str(tmp_path / "missing" / "file")])
    assert result.exit_code == 2
    assert f"there is no folder '{tmp_path}/missing'" in result.output


@pytest.mark.parametrize(
    ("run", "status", "text"),
    [
        (recording(operation(0.1, 0.2, asked="a")), 0, "the model cas-register"),
        (stale_read(), 1, "\ninvalid"),
        (recording(operation(0.1, 0.2, asked="a"), mode="leaderless"), 2, "has no model; `kvstore chaos report "),
    ],
)
def test_check_takes_the_model_from_a_recording(run, status, text, tmp_path):
    recording_files.save(run, tmp_path / "run.jsonl")
    result = CliRunner().invoke(main, ["check", str(tmp_path / "run.jsonl")])
    assert result.exit_code == status and text in result.output


@pytest.mark.parametrize("content", [b"", b"[]", b"{:type :invoke}", b"\xff"])
def test_check_asks_for_the_model_of_another_history(content, tmp_path):
    (tmp_path / "history").write_bytes(content)
    result = CliRunner().invoke(main, ["check", str(tmp_path / "history")])
    assert result.exit_code == 2 and "choose one with --model: bank, " in result.output
