"""A report says how much each check has compared, and names the damage of a failed run."""

import io

from rich.console import Console

from chaos.checkers import regular, siblings
from chaos.checkers.verdict import Answer, Checked, verdict_of
from chaos.recording import CheckResult
from chaos.recording_files import lines_of, recording_from
from chaos.reporting.terminal import print_report
from chaos.reporting.violations import violations_of
from tests.support.chaos.leaderless_histories import histories_of, read, seen, write
from tests.support.chaos.made_recordings import recording

LOST = "nothing acknowledged is lost"


def saved_run(verdicts, history=()):
    results = tuple(CheckResult(check=check, verdict=verdict) for check, verdict in verdicts.items())
    return recording_from(lines_of(recording(*history, check_results=results)))


def printed(verdicts):
    stream = io.StringIO()
    print_report(saved_run(verdicts), Console(file=stream))
    return stream.getvalue().splitlines()


def monotonic_reads(quorum):
    reads = [read(at, seen("a", 1), quorum=quorum) for at in (3, 5, 7)]
    return regular.check_monotonic(histories_of(write("a", 1), *reads), 3, quorum_min=2)


def test_only_the_reads_that_could_fail_are_counted():
    assert "✓ monotonic reads: valid (2 reads checked)" in printed({"monotonic reads": monotonic_reads(2)})
    assert "– monotonic reads: not checked: no read was compared" in printed({"monotonic reads": monotonic_reads(1)})


def test_the_headline_does_not_count_losses_that_were_not_checked():
    lines = printed({"monotonic reads": monotonic_reads(2), LOST: verdict_of((), checked=Checked(0, "write"))})
    assert lines[-1] == f"valid: 0 acknowledged writes; NOT checked: {LOST}"


def test_a_run_that_has_compared_nothing_is_not_valid():
    verdicts = {"monotonic reads": monotonic_reads(1)}
    assert saved_run(verdicts).answer is Answer.UNKNOWN
    assert printed(verdicts)[-1].startswith("unknown: nothing was checked")


def test_a_failed_headline_begins_with_the_lost_writes():
    lines = printed({"monotonic reads": verdict_of(("a", "b")), LOST: verdict_of(("c",), lost_writes=272)})
    assert lines[-1] == 'INVALID: 272 acknowledged writes lost, 2 violations of "monotonic reads"'


def test_two_checks_get_different_examples():
    history = (write("a", 1), read(3), write("b", 5, read=["a"]), read(7, seen("a", 1)))
    verdict = regular.check(histories_of(*history), 3)
    first, second = violations_of(saved_run({"one": verdict, "other": verdict}, history))
    assert first.blamed != second.blamed


def test_an_example_has_the_writes_between_a_value_and_its_replacement():
    writes = (write("a", 1), write("b", 3, read=["a"]), write("c", 5, read=["b"]))
    history = (*writes, read(7, seen("a", 1), seen("c", 5)))
    (example,) = violations_of(saved_run({"siblings": siblings.check(histories_of(*history))}, history))
    assert example.operations == history
    assert example.sentences[-1].endswith("the writer of 'b' had seen 'a'; the writer of 'c' had seen 'b'.")
