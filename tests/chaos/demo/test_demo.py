"""The demo from beginning to end, without a terminal: real nodes, the faults of the script, one verdict, one report."""

import re
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.demo import command, script
from chaos.runner import run
from kvstore.core.errors import NotReady


@pytest.mark.cluster
@pytest.mark.heavy
def test_nothing_is_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Uses shorter faults than the real demo; elections and catching up take as long as usual."""
    (tmp_path / "run").mkdir(mode=0o700)
    for name, folder in (("XDG_RUNTIME_DIR", tmp_path / "run"), ("XDG_STATE_HOME", tmp_path)):
        monkeypatch.setenv(name, str(folder))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(script, "PAUSE_S", 0.5)
    monkeypatch.setattr(script, "FAULT_DURATION_S", 1.5)
    monkeypatch.setattr(run, "QUIET_PHASE_S", 0.5)
    done = CliRunner().invoke(command.demo, ["--drawn", "0"])
    *calls, reported, last = done.output.splitlines()
    assert re.fullmatch(r"OK: [0-9,]+ acknowledged writes, 0 lost", last) and done.exit_code == 0, done.output
    for word in ("kill -9 n", "kill -STOP n", "the network is cut: n1 n4 | n2 n3 n5", "the laptop is back", "✓ carts"):
        assert any(word in line for line in calls), word
    assert re.search(r"ann has 70, bob 30.*vector clock \{n\d: 1, n\d: 1\}.*has repaired n\d", done.output, re.DOTALL)
    assert re.search(
        r"n6 joins.*moves have ended.* n6 [1-9].*cluster leave n.*moves have ended", done.output, re.DOTALL
    )
    assert calls[-1].startswith("excused anomalies: ")
    report = Path(reported.removeprefix("report, for a browser: "))
    assert "linearizable" in report.read_text(encoding="utf-8")
    assert sorted(path.name for path in tmp_path.iterdir()) == sorted([report.name, "run"]), "data is removed"
    assert list((tmp_path / "run" / "kvstore").iterdir()) == []


def test_a_demo_that_cannot_run_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(*_: object) -> bool:
        raise ExceptionGroup(
            "tasks", [ExceptionGroup("more", [NotReady("n1 is slow\nits log")]), NotReady("n1 is slow")]
        )

    monkeypatch.setattr(command, "run_demo", run)
    done = CliRunner().invoke(command.demo, ["--report", "nowhere"])
    assert (done.exit_code, done.output) == (1, "FAILED: NotReady: n1 is slow\n")
