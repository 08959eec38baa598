"""Live runs with synchronous clients: their calls are direct, and the checkers judge them."""

from itertools import count

import pytest
from click.testing import CliRunner

from chaos.mutations.rules import RULES
from chaos.runner import run
from chaos.runner.command import live
from kvstore.client.rpc.direct_channel import _Socket
from tests.support.client.direct_calls import lose_reply

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]
FAULTS = (
    'seconds = 6\n[[fault]]\nat = 1.5\nuntil = 3\ndo = "Pause"\nnode = "n2"\n'
    '[[fault]]\nat = 4\nuntil = 5.5\ndo = "Crash"\nnodes = ["n1"]\n'
)


@pytest.fixture
def run_live(monkeypatch, tmp_path):
    """Run with these options, while one of 20 direct calls loses its reply."""
    wait, direct_calls = _Socket.wait_for_reply, count(1)
    monkeypatch.setattr(_Socket, "wait_for_reply", lambda it: wait(it) if next(direct_calls) % 20 else lose_reply(it))
    monkeypatch.setattr(run, "QUIET_PHASE_S", 1.0)

    def invoke(options):
        words = [*options.split(), "--synchronous", "--seed", "1", "--save-history", str(tmp_path / "history")]
        result = CliRunner().invoke(live, words, catch_exceptions=False)
        assert next(direct_calls) > 20, result.output
        return result

    return invoke


@pytest.mark.parametrize(
    ("mode", "workload"), [("leader", "edit"), ("leaderless", "register"), ("multileader", "register")]
)
def test_the_guarantees_hold(run_live, tmp_path, mode, workload):
    (tmp_path / "faults.toml").write_text(FAULTS)
    result = run_live(f"--mode {mode} --workload {workload} --nodes 3 --schedule {tmp_path / 'faults.toml'}")
    assert result.exit_code == 0, result.output


def test_a_checker_objects_to_a_new_operation_id(run_live):
    with RULES["direct-calls-keep-their-id"].broken():
        result = run_live("--workload edit --nodes 1 --nemesis none --seconds 4")
    assert result.output.splitlines()[-1].startswith("INVALID: "), result.output
