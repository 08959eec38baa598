"""The files of a run: the report, the recording, and a schedule of the injected faults."""

import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import click

from chaos import recording_files, schedules
from chaos.recording import Recording
from chaos.runner.run import RunResult
from chaos.schedules import Schedule
lazy from chaos.reporting.html import write_report


@dataclass(slots=True)
class OutputFiles:
    """Paths of the files. A path that is not given is derived from the recording's, which defaults to a temporary
    folder.
    """

    report: str | None = None
    recording: str | None = None
    schedule: str | None = None
    history: Path = field(init=False)
    """Receives the history during the run, and the complete recording afterwards."""

    def __post_init__(self) -> None:
        folder = Path() if self.recording else Path(tempfile.mkdtemp(prefix="kvstore-chaos-"))
        self.history = folder / (self.recording or "run.jsonl")

    def save(self, recording: Recording, result: RunResult) -> None:
        """Write all files and print their paths."""
        report = Path(self.report or self.history.with_suffix(".html"))
        schedule = Path(self.schedule or self.history.with_suffix(".toml"))
        injected = Schedule(result.faults, max((at for at, _ in result.faults), default=0.0))
        schedule.write_text(schedules.to_toml(injected, [recording.again]), encoding="utf-8")
        recording_files.save(recording, self.history)
        write_report(recording, report)
        for what, path in {"report": report, "recording": self.history, "schedule": schedule}.items():
            click.echo(f"{what + ':':10} {path}")
