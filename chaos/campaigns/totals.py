"""Totals of all campaigns: runs, faults and bugs, accumulated in a file."""

import fcntl
import os
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from chaos.checkers.excuses import excused_line
from kvstore.core.errors import ConfigError

HOUR = 3600.0


class Bug(msgspec.Struct, frozen=True):
    """A guarantee that was violated."""

    day: str
    """The date on which it was found."""
    what: str
    again: str
    """The command that reproduces it."""


class CampaignTotals(msgspec.Struct):
    """Totals of one campaign, or of all."""

    campaigns: int = 0
    seeds: dict[str, int] = {}
    """Seeds run, by mode of the simulator, without those of the corpus."""
    virtual_seconds: float = 0.0
    live_runs: dict[str, int] = {}
    """Live runs, by replication mode."""
    live_seconds: float = 0.0
    """Duration of live runs, with the start of nodes and the checks."""
    live_client_seconds: dict[str, float] = {}
    """The part of it in which clients ran, by replication mode."""
    operations: int = 0
    """Client operations of live runs."""
    faults: dict[str, int] = {}
    excused: dict[str, int] = {}
    """Anomalies that the checkers excused, by reason."""
    bugs: list[Bug] = []
    claimed: dict[str, int] = {}
    """Numbers that `claim_number` has given out, by series."""

    def add(self, more: "CampaignTotals") -> None:
        """Add other totals to these."""
        for name in self.__struct_fields__:
            setattr(self, name, _sum(getattr(self, name), getattr(more, name)))

    def lines(self) -> list[str]:
        """Format the totals for the terminal."""
        seeds = sum(self.seeds.values())
        runs = sum(self.live_runs.values())
        faults = sorted(self.faults.items(), key=lambda item: -item[1])
        minutes = {mode: int(seconds / 60) for mode, seconds in self.live_client_seconds.items()}
        return [
            f"simulated: {seeds:,} seeds ({_format_counts(self.seeds)}), "
            f"{self.virtual_seconds / HOUR:,.1f} virtual hours",
            f"live: {runs:,} runs ({_format_counts(self.live_runs)}), {self.live_seconds / 60:,.1f} minutes, "
            f"{self.operations:,} operations",
            f"live minutes with clients: {_format_counts(minutes)}",
            f"faults: {sum(self.faults.values()):,}; " + ", ".join(f"{name} {count:,}" for name, count in faults),
            excused_line(self.excused),
            f"violations: {len(self.bugs)}",
        ]


def _sum(one: Any, other: Any) -> Any:
    return dict(Counter(one) + Counter(other)) if isinstance(one, dict) else one + other


def _format_counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in sorted(counts.items())) or "none"


def default_file() -> Path:
    """Return $XDG_STATE_HOME/kvstore/campaigns.json, or ~/.local/state/kvstore/campaigns.json."""
    state = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    return Path(state).expanduser() / "kvstore" / "campaigns.json"


def read_totals(path: Path) -> CampaignTotals:
    """Return the totals so far; empty ones if there is no file. Raise ConfigError."""
    try:
        return msgspec.json.decode(path.read_bytes() or b"{}", type=CampaignTotals)
    except FileNotFoundError:
        return CampaignTotals()
    except msgspec.DecodeError as error:
        raise ConfigError(f"{path}: not a file of campaign totals: {error}") from error


def add_to_file(path: Path, more: CampaignTotals) -> CampaignTotals:
    """Add totals to the file, and return the sum."""
    with _update(path) as figures:
        figures.add(more)
    return figures


def claim_number(path: Path, series: str) -> int:
    """Return the next number of a series, counted from 0. No campaign with this file gets it again."""
    with _update(path) as figures:
        number = figures.claimed.get(series, figures.seeds.get(series, 0))
        figures.claimed[series] = number + 1
    return number


@contextmanager
def _update(path: Path) -> Iterator[CampaignTotals]:
    """Yield the totals of the file and write them back, under a lock: several campaigns may run at the same time."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        figures = read_totals(path)
        yield figures
        written = path.with_suffix(".new")
        written.write_bytes(msgspec.json.format(msgspec.json.encode(figures), indent=1))
        written.replace(path)
