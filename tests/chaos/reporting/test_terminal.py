"""The summary on a console: plain in a pipe, verdict last."""

import io

from rich.console import Console

from chaos.checkers.verdict import Answer, Verdict
from chaos.recording import CheckResult, FaultInterval, Recording
from chaos.reporting.terminal import print_report
from tests.support.chaos.made_recordings import nasty, operation, recording, stale_read


def histories_of(made: Recording, *, terminal: bool = False) -> str:
    stream = io.StringIO()
    print_report(
        made, Console(file=stream, force_terminal=terminal, color_system="standard" if terminal else None, width=60)
    )
    return stream.getvalue()


def test_the_last_line_is_the_verdict() -> None:
    lines = histories_of(recording(operation(1.0, 1.25), operation(5.0, 5.25))).splitlines()
    assert lines[-1] == "valid: 2 acknowledged writes, 0 lost"
    assert lines[-2] == "again: kvstore chaos live --seed 7"
    assert histories_of(stale_read()).splitlines()[-1] == "INVALID: not linearizable"


def test_an_unknown_verdict_says_why() -> None:
    judgement = CheckResult(check="linearizable", verdict=Verdict(Answer.UNKNOWN, ("the time ran out",)))
    assert (
        histories_of(recording(check_results=(judgement,))).splitlines()[-1]
        == "unknown: linearizable: the time ran out"
    )
    assert histories_of(recording(check_results=())).splitlines()[-1] == "unknown: nothing was checked"


def test_colours_are_for_terminals() -> None:
    assert "\x1b[" not in histories_of(stale_read())
    assert "\x1b[" in histories_of(stale_read(), terminal=True)


def test_foreign_names_are_printed_unchanged() -> None:
    made = recording(notes=("[bold]n1[/bold] :smile: said nothing",))
    assert "note: [bold]n1[/bold] :smile: said nothing" in histories_of(made)
    histories_of(nasty())


def test_answers_and_faults_stand_above_each_other() -> None:
    lines = histories_of(recording(operation(0.1, 0.2), operation(2.5, 2.6), operation(9.9, 9.95))).splitlines()
    (answered,) = (line for line in lines if line.startswith("answered"))
    (faults,) = (line for line in lines if line.startswith("faults"))
    assert [place for place, mark in enumerate(answered[9:]) if mark == "█"] == [0, 12, 47]
    assert [place for place, mark in enumerate(faults[9:]) if mark == "▔"] == list(range(9, 20))


def test_a_violation_is_explained() -> None:
    assert "That value was written by c1 (acknowledged at 0.200 s) and had been replaced since." in histories_of(
        stale_read()
    )


def test_only_the_worst_faults_and_the_first_notes_are_printed() -> None:
    faults = tuple(
        FaultInterval(what=f"fault {second}", nodes=(), began=second, ended=second + 0.01) for second in range(1, 31)
    )
    writes = (operation(second, second + 0.01 + second / 100) for second in range(1, 31))
    made = recording(*writes, faults=faults, seconds=40.0, notes=tuple(f"note {number}" for number in range(15)))
    lines = histories_of(made).splitlines()
    assert [line.split()[1] for line in lines if line.startswith("fault ")][1:] == [str(each) for each in range(11, 31)]
    assert "… and 10 more with shorter waits" in lines and "… and 3 more notes, on the page" in lines
    again = (
        "Writes succeeded again 150 ms (p50) or 300 ms (p99) after a fault ended; 30 faults that did not overlap with "
        "others."
    )
    assert again in lines
