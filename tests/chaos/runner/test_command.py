"""`kvstore chaos live`: a short run on real processes, and invalid arguments."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos import schedules
from chaos.readers import read_history
from chaos.runner import run
from chaos.runner.command import live

pytestmark = pytest.mark.cluster


@pytest.mark.heavy
def test_registers_survive_two_faults(tmp_path: Path) -> None:
    schedule = tmp_path / "day.toml"
    schedule.write_text(
        'seconds = 5\n[[fault]]\nat = 0.5\nuntil = 2\ndo = "Crash"\nnodes = ["n1"]\n'
        '[[fault]]\nat = 3\nuntil = 4.5\ndo = "Pause"\nnode = "n2"\n'
    )
    history, done = tmp_path / "history.jsonl", tmp_path / "done.toml"
    words = ["--nodes", "3", "--seed", "1", "--schedule", schedule, "--save-history", history, "--save-schedule", done]
    result = CliRunner().invoke(live, [str(word) for word in words])
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-1].startswith("valid: ")
    assert len(read_history(history.read_text()).operations) > 100
    crash, pause = (planned for planned in schedules.read(done).faults if planned.fault in WANTED)
    assert crash.at < pause.at


@pytest.mark.heavy
def test_clients_detect_a_broken_rule(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(run, "QUIET_PHASE_S", 0.5)
    arguments = ["--mode", "leaderless", "--nodes", "3", "--nemesis", "none", "--seconds", "1", "--seed", "1"]
    result = CliRunner().invoke(
        live, [*arguments, "--broken", "writes-merge", "--save-history", str(tmp_path / "day.jsonl")]
    )
    assert result.exit_code == 1, result.output
    reported = result.output.splitlines()
    assert reported[0].endswith("--nodes 3 --broken writes-merge --nemesis none --seconds 1 --seed 1")
    rule = "A write does not replace versions that its client has not seen."
    assert f'note: broken on purpose: writes-merge: the nodes ignore the rule "{rule}"' in reported
    assert reported[-1].startswith("INVALID: ") and " acknowledged writes lost" in reported[-1]


WANTED = [planned.fault for planned in schedules.parse(
    '[[fault]]\nat = 0\ndo = "Crash"\nnodes = ["n1"]\n[[fault]]\nat = 0\ndo = "Pause"\nnode = "n2"\n'
).faults]  # fmt: skip


@pytest.mark.parametrize(
    "words, complaint",
    [
        (["--workload", "regsiter"], "there is no workload regsiter; for mode leader there are: "),
        (["--mode", "leaderless", "--workload", "bank"], "bank is for mode leader"),
        (["--nemesis", "kil"], "there is no fault kil; there are: kill, "),
        (["--schedule", "nowhere.toml"], "nowhere.toml: cannot be read"),
        (["--broken", "lease-end"], "there is no rule lease-end; there are: ballot-on-disk, "),
        (["--broken", "synced-is-kept"], "nodes cannot break the rule synced-is-kept; there are: "),
        (["--broken", "lease-ends", "--cluster", "demo"], "leave out --cluster"),
        (["--broken", "lease-ends", "--previous", "HEAD"], "either --previous or --broken"),
    ],
)
def test_invalid_arguments_are_refused_with_the_valid_choices(words: list[str], complaint: str) -> None:
    result = CliRunner().invoke(live, words)
    assert (result.exit_code, complaint in result.output) == (2, True), result.output


def test_the_catalog_is_listed() -> None:
    result = CliRunner().invoke(live, ["--nemesis", "list"])
    assert result.exit_code == 0
    assert "isolate-leader" in result.output
