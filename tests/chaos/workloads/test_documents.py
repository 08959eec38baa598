"""The workload of documents passes under faults, and its checker objects to each kind of damage."""

import json

import pytest

from chaos.checkers import indexes, queries
from chaos.checkers.indexes import COMPLETE, NO_ORPHANS, QUERIES, UNIQUE, Snapshot
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome, to_json_lines
from chaos.readers import read_history
from chaos.runner import devices, run, run_config
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated
from chaos.workloads.causal_documents import CausalDocuments
from chaos.workloads.documents import CLAIMED, Documents, check_refusals
from kvstore.testing.sim_device import SimDevice

ADA = b'{"email": "e1", "tags": ["old"]}'
EMAIL = b"index/E\ne1\0\0"
TAG = b"index/T\nold\0\0"


def catalog(is_ready=True):
    email = {"field": "email", "id": "E", "unique": True, "ready": True}
    tags = {"field": "tags", "id": "T", "unique": False, "ready": is_ready}
    return json.dumps({"E": email, "T": tags}).encode(), 0


SOUND = {b"indexes": catalog(), b"doc/a": (ADA, 0), EMAIL: (b"a", 0), TAG + b"a": (b"a", 0)}


def failed_in(changes, *answers):
    rows = tuple((key, row) for key, row in (SOUND | changes).items() if row is not None)
    audit = Operation("c1", "audit", "users/", None, Snapshot(rows, answers), 1, 2, Outcome.OK)
    recorded = read_history("\n".join(to_json_lines([audit]))).operations
    return [name for name, verdict in indexes.check(recorded, [("email",)]).items() if verdict.findings]


@pytest.mark.parametrize(
    "changes, expected",
    [
        ({}, []),
        ({EMAIL: None}, [COMPLETE]),
        ({TAG + b"a": None}, [COMPLETE]),
        ({TAG + b"a": None, b"indexes": catalog(is_ready=False)}, []),
        ({EMAIL: (b"a", 9)}, [COMPLETE]),
        ({b"doc/a": (ADA, 5), EMAIL: (b"a", 4), TAG + b"a": (b"a", 9)}, [COMPLETE]),
        ({b"doc/a": (ADA, 5), EMAIL: (b"a", 9), TAG + b"a": (b"a", 9)}, []),
        ({b"doc/a": (ADA, 5)}, [NO_ORPHANS]),
        ({b"doc/a": None}, [NO_ORPHANS]),
        ({b"doc/a": None, EMAIL: (b"a", 9), TAG + b"a": (b"a", 9)}, []),
        ({b"doc/a": (ADA.replace(b"e1", b"e2"), 0)}, [COMPLETE, NO_ORPHANS]),
        ({b"index/X": (b"a", 0)}, [NO_ORPHANS]),
        ({b"index/X": (b"a", 0), b"dropped": (b'["X"]', 0)}, []),
        ({b"doc/b": (ADA, 0), TAG + b"b": (b"b", 0)}, [COMPLETE, UNIQUE]),
        (dict.fromkeys(SOUND), [COMPLETE]),
    ],
)
def test_the_checker_objects_to_a_damaged_index(changes, expected):
    assert failed_in(changes) == expected


@pytest.mark.parametrize("keys, expected", [((b"a",), []), ((), [QUERIES]), ((b"a", b"a"), [QUERIES])])
def test_a_query_must_agree_with_the_scan(keys, expected):
    assert failed_in({}, indexes.Answer("tags", "old", "", keys)) == expected


@pytest.mark.parametrize(
    "kind, output, expected",
    [("trespass", CLAIMED, Answer.VALID), ("trespass", None, Answer.INVALID), ("neighbour", CLAIMED, Answer.INVALID)],
)
def test_exactly_the_trespasses_are_refused(kind, output, expected):
    assert check_refusals([Operation("c1", kind, b"k", "put", output, 1, 2, Outcome.OK)]).answer is expected


@pytest.fixture(autouse=True)
def many_restores(monkeypatch):
    """A short run must have some, whatever it draws."""
    monkeypatch.setattr(Documents, "mix", (*Documents.mix, ("restore", 40)))


def run_seed(seed, seconds):
    return run_simulated(RunPlan("sim", "leader", "documents", "kill,split", seconds=seconds, seed=seed, nodes=3))


@pytest.mark.detects("claims-refuse-plain-writes")
def test_documents_under_faults():
    recording, _ = run_seed(1, seconds=6)
    assert recording.answer is Answer.VALID, recording.check_results
    assert [each.check for each in recording.check_results if each.verdict.is_unchecked] == []
    assert {"restore", "trespass", "create-index"} <= {each.kind for each in recording.history if each.is_answered}


def test_a_seed_determines_a_run_with_restores(monkeypatch):
    monkeypatch.setattr(run, "QUIET_PHASE_S", 0.5)
    _, played = run_seed(0, seconds=2)
    assert any(each.kind == "restore" for each in played.history)
    assert run_seed(0, seconds=2)[1] == played


@pytest.mark.detects("derived-indexes-follow-their-rows")
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_documents_without_a_leader_under_faults(mode):
    recording, _ = run_simulated(RunPlan("sim", mode, "documents", "partition", seconds=2, seed=1, nodes=3))
    assert recording.answer is Answer.VALID, recording.check_results
    assert [each.check for each in recording.check_results if each.verdict.is_unchecked] == []


def run_with_devices(monkeypatch):
    monkeypatch.setattr(run, "QUIET_PHASE_S", 0.3)
    monkeypatch.setattr(run_config, "USUAL_PARTITIONS", 1)
    monkeypatch.setattr(devices, "TURNS_MAX", 4)
    monkeypatch.setattr(devices, "POWER_ON_S_MAX", 1.5)
    monkeypatch.setattr(devices, "POWER_OFF_S_MAX", 0.1)
    monkeypatch.setattr(CausalDocuments, "clients", 1)
    monkeypatch.setattr(CausalDocuments, "mix", (("put", 1), ("audit", 1)))
    return run_simulated(RunPlan("sim", "multileader", "documents", "wipe", seconds=3, seed=1, nodes=3))[0]


def test_devices_write_and_query_also_offline_and_make_the_final_reads(monkeypatch):
    recording = run_with_devices(monkeypatch)
    assert recording.answer is Answer.VALID, recording.check_results

    answered = [each for each in recording.history if each.outcome is Outcome.OK]
    for name in CausalDocuments.devices:
        for process in (name, f"{name} offline"):
            assert {each.kind for each in answered if each.process == process} == {"put", "audit"}
        assert any(each.output.steady for each in answered if (each.process, each.kind) == (f"{name} offline", "audit"))
        assert any(each.is_final and each.process.startswith(name) for each in answered)
        assert any(each.startswith(name) and "power cut" in each for each in recording.notes)


@pytest.mark.heavy
def test_a_device_that_misses_the_last_writes_is_noticed(monkeypatch):
    monkeypatch.setattr(SimDevice, "go_online", lambda device: None)
    verdicts = {each.check: each.verdict.answer for each in run_with_devices(monkeypatch).check_results}
    assert verdicts[devices.CHECK_DEVICES] is verdicts[run.CHECK_SAME_READS] is Answer.INVALID


@pytest.mark.parametrize(
    "found, expected",
    [
        ([(b"b", "2"), (b"a", "1"), (b"new", "0")], []),
        ([(b"a", "1"), (b"b", "2")], [queries.COMPLETE]),
        ([(b"b", "2")], [queries.COMPLETE]),
        ([(b"b", "2"), (b"a", "1"), (b"new", "Lima")], [queries.MATCHING]),
    ],
)
def test_the_checker_of_queries_objects_to_a_wrong_result(found, expected):
    def text(rank):
        return json.dumps({"city": "Lima" if rank == "Lima" else "Oslo", "rank": rank}).encode()

    steady = ((b"a", (text("1"),)), (b"b", (text("0"), text("Lima"), text("2"))))
    result = queries.Result("city", "Oslo", "rank", tuple((key, text(rank)) for key, rank in found))
    audit = Operation("c1", "audit", "users/", None, queries.Audit(steady, (result,)), 1, 2, Outcome.OK)
    recorded = read_history("\n".join(to_json_lines([audit]))).operations
    assert [name for name, verdict in queries.check(recorded).items() if verdict.findings] == expected
