"""What is shown while a run goes on, by a clock of the test's own."""

import io

from rich.console import Console

from chaos.history import Outcome
from chaos.reporting.progress import ProgressDisplay


def test_the_live_line_shows_the_current_state() -> None:
    now = 100.0
    progress = ProgressDisplay(20, Console(file=io.StringIO()), clock=lambda: now)
    for _ in range(30):
        progress.count(Outcome.OK)
    progress.count(Outcome.FAILED, "NotLeader")
    progress.fault_began("Crash n1")
    now = 105.0
    line = progress.line()
    assert "5/20 s" in line
    assert "6 operations/s" in line
    assert "1 error (NotLeader)" in line
    assert line.endswith("Crash n1")
    progress.healed()
    assert progress.line().endswith("no fault")


def test_a_pipe_gets_only_events() -> None:
    stream = io.StringIO()
    now = 0.0
    with ProgressDisplay(20, Console(file=stream), clock=lambda: now) as progress:
        now = 2.5
        progress.fault_began("Partition [halves]")
        progress.count(Outcome.OK)
        now = 4.0
        progress.fault_ended("Partition [halves]")
    assert stream.getvalue().splitlines() == ["    2.5 s  + Partition [halves]", "    4.0 s  - Partition [halves]"]


def test_a_long_line_continues_below_its_text() -> None:
    stream = io.StringIO()
    progress = ProgressDisplay(20, Console(file=stream, force_terminal=True, width=40), clock=lambda: 1.0)
    progress.print_line("  longest without a write: leader 812 ms (names)")
    assert stream.getvalue().splitlines() == [
        "    0.0 s    longest without a write:",
        "             leader 812 ms (names)",
    ]


def test_on_a_terminal_there_is_a_live_line() -> None:
    stream = io.StringIO()
    with ProgressDisplay(20, Console(file=stream, force_terminal=True, width=200)) as progress:
        progress.count(Outcome.OK)
        progress.print_line("n2 leads")
    assert "0/20 s" in stream.getvalue()
    assert "n2 leads" in stream.getvalue()
