"""Workers run jobs in parallel, and exit with their parent."""

import os
import signal
import subprocess
import sys
import time
from dataclasses import dataclass

import pytest

from chaos.campaigns.jobs import JobResult
from chaos.campaigns.totals import CampaignTotals
from chaos.campaigns.workers import Workers


@dataclass(frozen=True, slots=True)
class Errand:
    """A job for tests."""

    what: str

    def apply(self) -> JobResult:
        match self.what:
            case "sleep":
                time.sleep(3600)
            case "die":
                os.kill(os.getpid(), signal.SIGKILL)
            case "stumble":
                raise LookupError("nothing is here")
        return JobResult(what=str(os.getpid()), figures=CampaignTotals())


@pytest.mark.heavy
def test_each_worker_does_one_job_at_a_time() -> None:
    with Workers(2) as workers:
        first, second = workers.idle
        workers.submit(first, Errand("sleep"))  # type: ignore[arg-type]
        assert workers.idle == [second]
        for _ in range(2):
            workers.submit(second, Errand("tell"))  # type: ignore[arg-type]
            ((job, outcome),) = workers.wait_results(60)
            assert job == Errand("tell") and int(outcome.what) != os.getpid()
        assert not workers.wait_results(0)
    with pytest.raises(ProcessLookupError):
        os.kill(int(outcome.what), 0)


@pytest.mark.parametrize(("what", "error"), (("stumble", LookupError), ("die", RuntimeError)))
@pytest.mark.heavy
def test_the_exception_of_a_job_is_raised_in_the_parent(what: str, error: type[Exception]) -> None:
    with Workers(1) as workers:
        workers.submit(*workers.idle, Errand(what))  # type: ignore[arg-type]
        with pytest.raises(error):
            workers.wait_results(60)


@pytest.mark.heavy
def test_workers_exit_when_their_parent_is_killed() -> None:
    code = "import os; from chaos.campaigns.workers import Workers; Workers(2); print('made', flush=True); os._exit(9)"
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=100, check=False)
    assert result.stdout == "made\n"  # and its end was reached: no process holds the pipe any more
