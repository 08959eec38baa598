"""Every verdict of Porcupine and Knossos, and the operations that the tests of Knossos blame."""

import pytest

from chaos.checkers.linearizable import check
from chaos.checkers.verdict import Answer
from chaos.models.kv import KvModel
from chaos.models.multi_register import MultiRegisterModel
from chaos.models.mutex import MutexModel
from chaos.models.register import RegisterModel
from chaos.readers import read_history
from tests.support.outside_data.cases import published
from tests.support.outside_data.verdicts import judged_cases


def assert_same_verdict(history, register_at_start):
    """None of them needs to be unknown, not even those listed as hard; the bound is a tenth of the usual one."""
    reading = read_history(history.path.read_text())
    if history.model == "cas-register":
        assert reading.initial_value == register_at_start, "the reader knows where its source starts"

    models = {
        "cas-register": RegisterModel(register_at_start),
        "kv": KvModel(""),
        "mutex": MutexModel("free"),
        "multi-register": MultiRegisterModel({":x": 0, ":y": 0}),
    }
    verdict = check(reading.operations, models[history.model], steps_max=200_000)
    assert verdict.answer is (Answer.VALID if history.is_valid else Answer.INVALID)


@pytest.mark.parametrize("history", judged_cases("porcupine"))
def test_verdict_of_porcupine(history):
    assert_same_verdict(history, register_at_start=None)


@pytest.mark.parametrize("history", judged_cases("knossos"))
def test_verdict_of_knossos(history):
    assert_same_verdict(history, register_at_start=0)


@pytest.mark.parametrize(
    ("file", "event"),
    (("rethink-fail-minimal.edn", 4), ("bad-analysis.edn", 14), ("immediate-failure.edn", 3)),
)
def test_the_blamed_operation_is_the_one_the_source_blames(file: str, event: int) -> None:
    """Asserted by knossos' wgl_test.clj as an index of the history; our times count events from 1."""
    reading = read_history(published("knossos", f"data/cas-register/bad/{file}").read_text())
    explanation = check(reading.operations, RegisterModel(0)).counterexample
    assert explanation is not None and explanation.stuck.returned_at == event + 1
