"""Out of a long history, the operations that explain what is wrong, and why in words."""

from collections.abc import Hashable
from pathlib import Path

import pytest

from chaos.checkers import durability
from chaos.checkers.isolation.check import check_lists
from chaos.checkers.linearizable import check
from chaos.history import Operation, Outcome
from chaos.models.register import RegisterModel
from chaos.recording import CheckResult
from chaos.recording_files import load, save
from chaos.reporting.example_timeline import timeline_of
from chaos.reporting.findings import FindingReader
from chaos.reporting.formatting import format_operation
from chaos.reporting.violations import OPERATIONS_MAX, violations_of
from tests.support.chaos.made_recordings import lost_sibling, operation, recording, stale_read


def test_an_explanation_names_the_writer_of_each_value() -> None:
    (state,) = violations_of(stale_read())
    (blamed,) = state.blamed
    assert (blamed.process, blamed.kind, blamed.output) == ("c3", "get", "old")
    assert [one.process for one in state.concurrent] == ["c4"]
    result = " ".join(state.sentences)
    assert "The get of key 'k' by c3 returned 'old'." in result
    assert "written by c1 (acknowledged at 0.200 s) and had been replaced since" in result
    assert "1 operation open at the same time does not explain it" in result


def test_of_a_long_history_little_is_shown_and_gaps_are_marked() -> None:
    writes = [operation(at, at + 0.5, asked=f"v{at}") for at in range(400)]
    others = [operation(at + 0.1, at + 0.2, key="other", asked="x", process="c2") for at in range(400)]
    stale = operation(500, 501, "get", seen="v3", process="c3")
    history = sorted((*writes, *others, stale), key=lambda one: one.invoked_at)
    verdict = check(history, RegisterModel())
    made = recording(*history, check_results=(CheckResult(check="linearizable", verdict=verdict),))
    (state,) = violations_of(made)
    assert state.operations == (writes[3], writes[399], stale)
    assert len(state.left_out) == 1
    assert not set(others) & set(state.operations)


def test_operations_named_in_findings_are_found_again() -> None:
    history = [operation(at, at + 0.5, asked=f"v{at}") for at in range(50)]
    verdict = durability.check(history, {"k": "v3"})
    made = recording(*history, check_results=(CheckResult(check="nothing acknowledged is lost", verdict=verdict),))
    (state,) = violations_of(made)
    assert state.blamed == {history[49]}
    assert state.sentences == ("Key 'k' holds 'v3', older than the acknowledged c1's put 'v49' on 'k' at 49.000 s.",)
    assert state.count == "46 writes lost"
    assert len(state.operations) <= OPERATIONS_MAX


def test_transactions_of_an_anomaly_are_found_again() -> None:
    def transaction(process: str, at: float, *parts: tuple[str, str, object]) -> Operation:
        return Operation(process, "txn", None, parts, parts, at, at + 0.5, Outcome.OK)

    history = (
        transaction("c1", 0.0, ("append", "x", 1)),
        transaction("c2", 1.0, ("r", "x", ())),
        transaction("c2", 2.0, ("r", "x", (1,))),
    )
    made = recording(*history, check_results=(CheckResult(check="serializable", verdict=check_lists(history)),))
    (state,) = violations_of(made)
    assert {history[0], history[1]} == state.blamed
    writer, reader = state.names[history[0]], state.names[history[1]]
    assert f"{reader} must come before {writer}: {reader} read 'x' without the 1 of {writer}." in state.steps


def test_a_finding_without_operations_has_no_chart() -> None:
    verdict = durability.check((), {"k": "from nowhere"})
    (state,) = violations_of(recording(check_results=(CheckResult(check="nothing lost", verdict=verdict),)))
    assert state.sentences == ("Key 'k' holds 'from nowhere', which was never written.",)
    assert state.operations == ()


def test_a_lost_sibling_is_shown_with_its_clocks_and_faults(tmp_path: Path) -> None:
    save(lost_sibling(), tmp_path / "run.jsonl")
    made = load(tmp_path / "run.jsonl")
    (state,) = violations_of(made)
    assert state.count == "2 writes lost"
    assert " ".join(state.sentences) == (
        "c1 wrote 'b' to key 'k', and the write was acknowledged. "
        "A later read by c3 does not return it, and it never comes back. "
        "That read has 'c', whose writer had not seen 'b' and could not replace it. "
        "The read's vector clock covers the write, so a replica had received the value and dropped it."
    )
    assert [(row.event, row.clock) for row in timeline_of(state, made.nodes)] == [
        ("write 'b' (had seen 'a') → ok", "{n1: 2}"),
        ("fault begins: Crash (n1)", ""),
        ("write 'c' (had seen nothing) → ok", "{n2: 1}"),
        ("fault ends: Crash (n1)", ""),
        ("read → 'c'", "{n1: 2, n2: 1}"),
    ]


@pytest.mark.parametrize(
    "output", [frozenset({("a (", 1)}), (("it's", 5, False),), ((1, (2, (3, b")"))),), "x -> ('y',)", -1.5, None]
)
def test_any_operation_in_a_finding_becomes_a_phrase(output: Hashable) -> None:
    read = operation(1e-05, 0.123456789, "read", "a: b", seen=output, process="reader 1")
    reader = FindingReader([read])
    assert reader.operations_in(f"wrong: {read}, then") == [read]
    assert reader.in_words(f"wrong: {read}, then ('a', 'b') (n1)") == (
        f"wrong: {format_operation(read)}, then ['a', 'b'] (n1)"
    )
