"""Jobs: one seed, one run on real processes, or the shrinking of one failing seed. Workers execute them.

A worker ends at once when it is asked to. A live run is a process with child processes: it is interrupted as by Ctrl-C,
so that it ends its nodes, and waited for.
"""

import logging
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from chaos.campaigns.totals import CampaignTotals
from chaos.feeds.command import run_guarded as run_feeds_guarded
from chaos.liveness.run import run_liveness_seed
from chaos.recording import Recording
from chaos.recording_files import is_recording, load
from chaos.shrinking.case import Case, to_toml
from chaos.shrinking.shrink import Shrinker
from chaos.shrinking.summary import summarize
from chaos.simulation.command import run_guarded
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.process_pool import freeze_memory
from kvstore.client.arguments.options import ReplicationMode
from kvstore.local.cluster import environment

EXIT_INVALID = 1
"""Exit status of a command that found a violated guarantee."""

UNDOING_FAULTS = ("Mend", "Restart", "Resume", "RoomyDisk", "Heal")
"""Names of faults that only undo others; they are not counted."""

LIVENESS = "liveness"
"""The series of the seeds that time calls after faults."""

FEEDS = "feeds"
"""The series of the seeds that pause a consumer group."""

GRACE_S = 20.0
"""Seconds that a live run has for ending its nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobResult:
    """The outcome of a job."""

    what: str
    """A short description of what was run."""
    figures: CampaignTotals
    violation: str = ""
    """The violation, if a guarantee was violated."""
    command: str = ""
    unknown_reason: str = ""
    """Why there is no verdict; empty if there is one."""


@dataclass(frozen=True, slots=True)
class Seed:
    """A seed of the simulator."""

    mode: str
    seed: int
    seconds: int
    is_new: bool = True
    """False for a seed of the corpus, which the totals do not count."""

    def __str__(self) -> str:
        return f"{self.mode} seed {self.seed}"

    def apply(self) -> JobResult:
        report = run_guarded(self.seed, self.seconds, self.mode)
        faults = {name: count for name, count in report.faults.items() if name not in UNDOING_FAULTS}
        figures = CampaignTotals()
        if self.is_new:
            figures = CampaignTotals(seeds={self.mode: 1}, virtual_seconds=report.seconds, faults=faults)
            figures.excused = dict(report.excused)
        command = f"kvstore chaos sim --mode {self.mode} --seed {self.seed} --seconds {self.seconds} --trace"
        return JobResult(what=str(self), figures=figures, violation=report.message, command=command)


@dataclass(frozen=True, slots=True)
class LivenessSeed:
    """A seed that times every kind of call after its faults."""

    seed: int

    def __str__(self) -> str:
        return f"{LIVENESS} seed {self.seed}"

    def apply(self) -> JobResult:
        with forbid_nondeterminism():
            report = run_liveness_seed(self.seed)
        figures = CampaignTotals(seeds={LIVENESS: 1}, virtual_seconds=report.seconds, faults=dict(report.faults))
        command = f"kvstore chaos liveness --seeds {self.seed}"
        return JobResult(what=str(self), figures=figures, violation="\n".join(report.violations), command=command)


@dataclass(frozen=True, slots=True)
class FeedSeed:
    """A seed that pauses a consumer group through its faults."""

    mode: ReplicationMode
    seed: int

    def __str__(self) -> str:
        return f"{FEEDS} {self.mode} seed {self.seed}"

    def apply(self) -> JobResult:
        report = run_feeds_guarded(self.seed, self.mode)
        figures = CampaignTotals(seeds={FEEDS: 1}, virtual_seconds=report.seconds, faults=dict(report.faults))
        command = f"kvstore chaos feeds --mode {self.mode} --seeds {self.seed}"
        return JobResult(what=str(self), figures=figures, violation="\n".join(report.violations), command=command)


@dataclass(frozen=True, slots=True)
class ShrinkJob:
    """A failing seed to be shrunk."""

    mode: str
    seed: int
    seconds: int
    runs: int
    file: Path

    def __str__(self) -> str:
        return f"{self.mode} seed {self.seed}, shrunk"

    def apply(self) -> JobResult:
        shrinker = Shrinker(Case(mode=self.mode, seed=self.seed, seconds=self.seconds), self.runs)
        case = shrinker.shrink()
        command = f"kvstore chaos sim --play {self.file} --trace"
        self.file.parent.mkdir(parents=True, exist_ok=True)
        self.file.write_text(to_toml(case, (command,)), "utf-8")
        summary = "\n".join(f"    {line}" for line in summarize(case))
        return JobResult(what=f"{self}\n{summary}", figures=CampaignTotals(), command=command)


@dataclass(frozen=True, slots=True)
class Live:
    """A run on real processes."""

    mode: str
    workload: str
    nemesis: str
    seed: int
    seconds: int
    folder: Path
    """Receives the recording if a guarantee was violated."""
    previous: str = ""
    """The release that some of the nodes run."""

    def __str__(self) -> str:
        return f"live {self.mode} {self.workload} seed {self.seed}"

    def apply(self) -> JobResult:
        options = {"mode": self.mode, "workload": self.workload, "nemesis": self.nemesis, "seconds": self.seconds}
        if self.previous:
            options["previous"] = self.previous
        arguments = [word for name, value in options.items() for word in (f"--{name}", str(value))]
        command = " ".join(("kvstore chaos live", *arguments, f"--seed {self.seed}"))

        began = time.monotonic()
        with tempfile.TemporaryDirectory(prefix="kvstore-campaign-") as folder:
            file = Path(folder, "recording.jsonl")
            arguments += ["--seed", str(self.seed), "--save-history", str(file)]
            status, output = _run([sys.executable, "-P", "-m", "chaos", "live", *arguments])
            recording = _recording(file)

            # Only the files of a failed run are kept. One that could not start has no recording.
            last = output.strip().rpartition("\n")[2] or "no output"
            log = self.folder / f"live-{self.mode}-{self.workload}-{self.seed}.log"
            if status:
                self.folder.mkdir(parents=True, exist_ok=True)
                log.write_text(output, "utf-8")
                last = f"{last}; its output: {log}"
            if status and recording is not None:
                saved = log.with_suffix(".jsonl")
                saved.write_bytes(file.read_bytes())
                last = f"{last}; its recording: {saved}"

        figures = CampaignTotals(live_runs={self.mode: 1}, live_seconds=time.monotonic() - began)
        if recording is not None:
            figures.live_client_seconds = {self.mode: recording.seconds}
            figures.operations = len(recording.history)
            figures.excused = dict(recording.excused)
            figures.faults = dict(Counter(band.what for band in recording.faults))
        return JobResult(
            what=str(self),
            figures=figures,
            violation=last if status == EXIT_INVALID else "",
            command=command,
            unknown_reason=last if status not in (0, EXIT_INVALID) else "",
        )


Job = Seed | LivenessSeed | FeedSeed | ShrinkJob | Live


def _run(command: list[str]) -> tuple[int, str]:
    """Run a command, and return its exit status and output. If this process is terminated, end the command and
    its nodes.
    """
    signal.signal(signal.SIGTERM, _on_terminate)
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment(), start_new_session=True
    )
    try:
        output, _ = process.communicate()
    except BaseException:
        process.send_signal(signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=GRACE_S)
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        raise
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    return process.returncode, output


def _recording(file: Path) -> Recording | None:
    """Return the recording, or None if the run did not finish."""
    if not file.exists():
        return None
    with file.open(encoding="utf-8") as lines:
        is_whole = is_recording(next(lines, ""))
    return load(file) if is_whole else None


# --- workers ----------------------------------------------------------------------------------------------------------


def set_up_worker() -> None:
    """Set up a worker process: it ignores Ctrl-C, which the campaign handles by ending its workers."""
    signal.signal(signal.SIGINT, _ignore_signal)
    # otherwise its child processes would inherit the blocked signal
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
    logging.getLogger("kvstore.client").setLevel(logging.ERROR)  # warnings about injected faults would hide failures
    freeze_memory()


def _ignore_signal(number: int, frame: FrameType | None) -> None:
    """Ignore the signal. SIG_IGN would be inherited by child processes, a handler is not."""


def _on_terminate(number: int, frame: FrameType | None) -> None:
    """End the process through its `finally` clauses. Only for code that cannot swallow the exception, as `__del__`
    would: a simulated run has nothing to clean up, and ends at once.
    """
    sys.exit(0)


def run_job(job: Job) -> JobResult:
    """Execute a job in this process."""
    return job.apply()
