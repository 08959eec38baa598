"""A campaign: chooses the next job and handles its outcome.

It begins with the seeds that once failed. Then come new seeds of all modes in turn, and now and then a run on real
processes. A failing seed is reported at once and shrunk next. New seeds continue where earlier campaigns ended.
"""

import signal
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import date
from itertools import cycle
from pathlib import Path
from random import Random

from chaos.campaigns.corpus import CORPUS, KnownSeed, add_seed, read_corpus
from chaos.campaigns.jobs import Job, Live, Outcome, Seed, ShrinkJob
from chaos.campaigns.totals import Bug, Figures
from chaos.campaigns.workers import Workers
from chaos.simulation.command import SECONDS_DEFAULT
from chaos.simulation.run import DRAW_FUNCTIONS
from chaos.workloads.registry import WORKLOADS
from chaos.workloads.workload import LEADER, MODES

FIRST_SEED = 1_000_000
LIVE_SECONDS = 30
LIVE_OVERHEAD_S = 60
"""Seconds that a live run takes in addition: starting nodes, healing and checking."""
NEMESES = ("kill,partition", "all", "pairs", "pause,transfer", "stop,isolate-leader")
SHRINK_RUNS = 150


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The parameters of a campaign."""

    seconds: float
    """Duration in real time."""
    processes: int
    include_live: bool
    """Whether runs on real processes are included."""
    extend_corpus: bool
    """Whether failing seeds are added to the corpus."""
    folder: Path
    """Receives a summary of each failure."""
    corpus: Path = CORPUS
    seeds_done: dict[str, int] = field(default_factory=dict)
    """Seeds that earlier campaigns have run, by mode."""


def jobs(plan: Plan) -> Iterator[Job]:
    """Yield jobs without end."""
    for corpus_seed in read_corpus(plan.corpus):
        yield Seed(corpus_seed.mode, corpus_seed.seed, corpus_seed.seconds)
    seeds = {mode: FIRST_SEED + plan.seeds_done.get(mode, 0) for mode in DRAW_FUNCTIONS}
    rng = Random(f"campaign {sum(seeds.values())}")
    live_jobs = _live_jobs(plan, rng)
    while True:
        if plan.include_live:
            yield next(live_jobs)
        for _ in range(2):
            for mode in DRAW_FUNCTIONS:
                yield Seed(mode, seeds[mode], SECONDS_DEFAULT)
                seeds[mode] += 1


def _live_jobs(plan: Plan, rng: Random) -> Iterator[Live]:
    for mode in cycle(MODES):
        workload = rng.choice([kind.name for kind in WORKLOADS if mode in kind.modes])
        nemesis = rng.choice(NEMESES) + (",hand-over" if mode == LEADER else "")
        yield Live(mode, workload, nemesis, rng.randrange(1 << 16), LIVE_SECONDS, plan.folder)


class Campaign:
    """One campaign. `figures` are its own totals; `report` receives every line worth printing."""

    def __init__(self, plan: Plan, report: Callable[[str], None], on_done: Callable[[Figures], None]) -> None:
        self.plan, self._report, self._on_done = plan, report, on_done
        self.figures = Figures(campaigns=1)
        self.runs_without_verdict = 0
        self._jobs = jobs(plan)
        self._urgent: deque[Job] = deque()
        self._ends_at = time.monotonic() + plan.seconds

    def run(self) -> None:
        """Run jobs until the time is over. After an interrupt the figures are valid, and no process is left."""
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])  # until there are workers to end
        with Workers(self.plan.processes) as workers:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
            while (left := self._ends_at - time.monotonic()) > 0:
                for worker in workers.idle:
                    workers.submit(worker, self.next_job(left))
                for job, outcome in workers.wait_results(left):
                    self.on_done(job, outcome)

    def next_job(self, left: float) -> Job:
        """Return the next job, urgent ones first. Live runs that would be cut short are skipped."""
        if self._urgent:
            return self._urgent.popleft()
        return next(job for job in self._jobs if not isinstance(job, Live) or left > job.seconds + LIVE_OVERHEAD_S)

    def on_done(self, job: Job, outcome: Outcome) -> None:
        """Count the outcome of a job, and report what is wrong."""
        figures = outcome.figures
        if outcome.unknown_reason:
            self.runs_without_verdict += 1
            self._report(f"{outcome.what}: {outcome.unknown_reason}\n  again: {outcome.command}")
        if outcome.violation:
            figures.bugs = [Bug(date.today().isoformat(), f"{outcome.what}: {outcome.violation}", outcome.command)]
            self._report(f"{outcome.what}: {outcome.violation}\n  again: {outcome.command}")
        if isinstance(job, ShrinkJob):
            self._report(f"{outcome.what}\n  again: {outcome.command}")
        if isinstance(job, Seed) and outcome.violation:
            self._follow_up(job, outcome)
        self.figures.add(figures)
        self._on_done(figures)

    def _follow_up(self, job: Seed, outcome: Outcome) -> None:
        """Schedule the shrinking of a failing seed, and add the seed to the corpus."""
        file = self.plan.folder / f"{job.mode}-{job.seed}.toml"
        self._urgent.append(ShrinkJob(job.mode, job.seed, job.seconds, SHRINK_RUNS, file))
        what = outcome.violation.splitlines()[0]
        if self.plan.extend_corpus and add_seed(
            KnownSeed(job.mode, job.seed, date.today(), what, seconds=job.seconds), self.plan.corpus
        ):
            self._report(f"  {job} was added to the corpus")
