"""Histories of transactions that other checkers have judged: Elle, dbcop, IsoVista, PolySI and Cobra."""

import json
from pathlib import Path
from typing import Any

import pytest

from chaos.checkers.isolation.check import check_lists, check_registers
from chaos.checkers.isolation.levels import LEVELS
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.readers import ParsedHistory, read_history
from chaos.readers.sessions import read_cobra, read_dbcop
from tests.support.outside_data.cases import published, transcribed_cases, transcription

OUTCOMES = {"ok": Outcome.OK, "fail": Outcome.FAILED, "info": Outcome.UNKNOWN}
CYCLES = {"G0": "G0", "G1c": "G1", "G-single": "G2", "G-nonadjacent": "G2", "G2-item": "G2", "lost-update": "G2"}

# Checks whose "valid" means that elle was configured not to look, or which give it facts that our histories lack.
NOT_ASKED = {
    ("writes-follow-reads-inference", '{"wfr_keys": false}'): "without an inference that serializability allows",
    (
        "g2-item-needs-version-order",
        '{"transaction_order": {"0": 1, "1": 4, "2": 2, "3": 3}}',
    ): "needs commit timestamps",
}


def frozen(value: Any) -> Any:
    return tuple(map(frozen, value)) if isinstance(value, list) else value


def elle_history(case: Any) -> list[Operation]:
    """Without invocations there is no order in it, neither of time nor of processes."""
    begun: dict[Any, int] = {}
    operations = []
    for now, event in enumerate(case["history"]):
        if event["type"] == "invoke":
            begun[event["process"]] = now
            continue
        outcome = OUTCOMES[event["type"]]
        start, end, process = 0, 1, now
        if case["has_invocations"]:
            start, end, process = begun.pop(event["process"]), now, event["process"]
        parts = frozen(event["value"])
        answer = parts if outcome is Outcome.OK else None
        returned = None if outcome is Outcome.UNKNOWN else end
        operations.append(Operation(process, "txn", None, parts, answer, start, returned, outcome))
    return sorted(operations, key=lambda operation: operation.invoked_at)


def elle_checks() -> list[Any]:
    found = []
    for file, judge in (("list_append", check_lists), ("rw_register", check_registers)):
        for case in transcription(f"elle/{file}_cases.json"):
            for number, one in enumerate(case["checks"]):
                why = NOT_ASKED.get((case["id"], json.dumps(one["options"])))
                marks = () if why is None else pytest.mark.skip(reason=why)
                found.append(pytest.param((judge, case, one), id=f"{file}/{case['id']}/{number}", marks=marks))
    return transcribed_cases(found, 47)


@pytest.mark.parametrize("check", elle_checks())
def test_elle(check) -> None:
    """Asked for levels, the verdict has to be the same; asked for anomalies, they have to be there or not."""
    judge, case, asked = check
    for model in asked.get("models", ()):
        level = LEVELS[model.replace("strong-serializable", "strict-serializable")]
        assert (judge(elle_history(case), level).answer is Answer.VALID) is asked["valid"]
    found = [anomaly.name for anomaly in judge(elle_history(case)).anomalies]
    for anomaly in asked.get("anomalies", ()):
        if "counts" in asked:
            assert found.count(anomaly) == asked["counts"].get(anomaly, 0)
        elif asked["valid"] is True:
            assert anomaly not in found
            assert anomaly not in [CYCLES.get(name) for name in found] or case["id"] in ("strong-si-realtime",)
    if "anomalies" in asked and asked["valid"] is False:
        assert found


@pytest.mark.parametrize(
    ("file", "level", "valid"),
    (
        pytest.param("huge-scc.edn", "strict-serializable", False, marks=pytest.mark.heavy),
        ("si-without-g-single.edn", "snapshot-isolation", True),
        ("si-without-g-single.edn", "repeatable-read", False),
    ),
)
def test_elle_files(file: str, level: str, valid: bool) -> None:
    """The verdicts are those of Elle's list_append_test.clj."""
    path = published("elle", f"histories/{file}")
    assert (check_lists(read_history(path.read_text()).operations, LEVELS[level]).answer is Answer.VALID) is valid


# What the sources call these levels keeps the order of sessions. Not asked: causal, prefix and read-atomic, which are
# no levels of ours, and read-committed, which there forbids to read something newer first, and here is Adya's.
SESSION_LEVELS = {
    "serializable": "strong-session-serializable",
    "snapshot-isolation": "strong-session-snapshot-isolation",
}


def register_cases() -> list[Any]:
    found = []
    for case in transcription("register_txn_cases/cases.json"):
        result = {**case["also_computed_here"], **case["expected"]}
        found += [
            pytest.param((case["sessions"], SESSION_LEVELS[level], valid), id=f"{case['id']}/{level}")
            for level, valid in result.items()
            if level in SESSION_LEVELS
        ]
    return transcribed_cases(found, 38)


@pytest.mark.parametrize("case", register_cases())
def test_register_cases(case) -> None:
    sessions, level, valid = case
    written = {(key, value) for session in sessions for parts in session for how, key, value in parts if how == "w"}
    operations = []
    for number, session in enumerate(sessions):
        for parts in session:
            read = tuple(
                (how, key, None if value == 0 and (key, 0) not in written else value) for how, key, value in parts
            )
            operations.append(Operation(number, "txn", None, read, read, 0, 1, Outcome.OK))
    assert check_registers(operations, LEVELS[level]).answer is (Answer.VALID if valid else Answer.INVALID)


POLYSI = "artifact/PolySIHistories"
SNAPSHOT, SERIAL = SESSION_LEVELS["snapshot-isolation"], SESSION_LEVELS["serializable"]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("source", "file", "level", "valid"),
    [
        ("polysi", f"{POLYSI}/violations/dgraph/history.bincode", SNAPSHOT, False),
        ("polysi", f"{POLYSI}/violations/galera/galera.txt", SNAPSHOT, False),
        ("polysi", f"{POLYSI}/violations/yugabyte/yugabyte.txt", SNAPSHOT, False),
        ("polysi", f"{POLYSI}/fig7/10_100_15_10000_0.5_uniform/hist-00000/history.bincode", SNAPSHOT, True),
        ("polysi", f"{POLYSI}/fig7/20_10_15_10000_0.5_uniform/hist-00000/history.bincode", SNAPSHOT, True),
        ("isovista", "history/bugs/pg_ser_bug.txt", SERIAL, False),
        ("isovista", "history/bugs/yugabyte_tcc.txt", SNAPSHOT, False),
        ("isovista", "history/bugs/yugabyte_tcc.txt", SERIAL, False),
        ("cobra", "one-shot-chengRW/chengRW-100", "serializable", True),
        ("cobra", "one-shot-chengRW/chengRW-300", "serializable", True),
        ("cobra", "one-shot-chengRW/chengRW-1000", "serializable", True),
        ("cobra", "ser-violation/cock-G2", "serializable", False),
        ("cobra", "ser-violation/yuga-G2-a", "serializable", False),
    ],
)
def test_databases(source: str, file: str, level: str, valid: bool) -> None:
    """The sources keep violations in folders of their own, apart from the histories of their benchmarks.

    None of them has to stay unknown, though most of their writes are blind.
    """
    path = published(source, file)
    assert check_registers(read(path).operations, LEVELS[level]).answer is (Answer.VALID if valid else Answer.INVALID)


def read(path: Path) -> ParsedHistory:
    if path.is_dir():
        return read_cobra([log.read_bytes() for log in sorted(path.glob("*.log"))])
    return read_dbcop(path.read_bytes()) if path.suffix == ".bincode" else read_history(path.read_text())
