"""Decides which backups of a target may be removed (pure). `prune.py` collects the facts and removes the files.

Begin at `kept_backups`. A running backup has a marker file that expires (`markers.py`), and writes its manifest last.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum
from typing import Final

UNMARKED_MS_MIN: Final = 24 * 3_600_000
"""A backup without a manifest and without a marker counts as running for at least this long after its beginning."""


class State(Enum):
    COMPLETE = "it has a manifest, and no damage is known"
    DAMAGED = "it has a manifest, but a data file is missing or changed"
    UNREADABLE = "its manifest or its marker cannot be read, so its parent is unknown"
    RUNNING = "its marker is valid"
    INTERRUPTED = "it has no manifest, and its marker has expired"
    UNMARKED = "it has neither; earlier versions write no markers"


class Reason(StrEnum):
    """Why a backup is kept."""

    LATEST = "no newer intact backup replaces it"
    RECENT = "recent"
    RUNNING = "it may be running"
    UNREADABLE = "it cannot be read"
    FOREIGN = "of another cluster"
    NEEDED = "a kept backup may need it"


@dataclass(frozen=True, slots=True)
class Stored:
    """What is known of one backup. Names are in the order of time, and a parent precedes its children."""

    name: str
    state: State
    time_ms: int
    """Its instant; without a manifest, its beginning."""
    parent: str = ""
    origin: int | None = None
    """Identifies its cluster. Known only from a manifest."""
    only: frozenset[str] | None = None
    """Its keyspaces, unless it is a backup of all."""


def kept_backups(backups: Sequence[Stored], now_ms: int, keep_ms: int, origin: int | None = None) -> dict[str, Reason]:
    """Return the backups to keep. They are given oldest first. With an `origin`, other clusters keep all of theirs."""
    kept = dict.fromkeys(_not_replaced(backups), Reason.LATEST)
    for backup in backups:
        if reason := _own_reason(backup, now_ms - backup.time_ms, keep_ms, origin):
            kept.setdefault(backup.name, reason)
    for backup in reversed(backups):
        if backup.name in kept:
            for name in _possible_parents(backup, backups):
                kept.setdefault(name, Reason.NEEDED)
    return {backup.name: kept[backup.name] for backup in backups if backup.name in kept}


def removal_order(backups: Sequence[Stored], kept: dict[str, Reason]) -> list[str]:
    """Return the other backups, children before their parents: an interrupted prune then leaves whole chains."""
    return [backup.name for backup in reversed(backups) if backup.name not in kept]


def restorable(backups: Sequence[Stored]) -> set[str]:
    """Return the backups that are complete, as are all their ancestors."""
    names: set[str] = set()
    for backup in backups:
        if backup.state is State.COMPLETE and (not backup.parent or backup.parent in names):
            names.add(backup.name)
    return names


def _not_replaced(backups: Sequence[Stored]) -> Iterator[str]:
    """Yield the backups with a keyspace that no newer restorable backup of the same cluster covers."""
    intact = restorable(backups)
    for origin in {backup.origin for backup in backups} - {None}:
        covered: set[str] = set()
        for backup in (each for each in reversed(backups) if each.origin == origin):
            if backup.only is None or not backup.only <= covered:
                yield backup.name
            if backup.name in intact:
                if backup.only is None:
                    break
                covered |= backup.only


def _own_reason(backup: Stored, age_ms: int, keep_ms: int, origin: int | None) -> Reason | None:
    """Return why a backup is kept, whatever the other backups are; None if there is no such reason."""
    match backup.state:
        case State.RUNNING:
            return Reason.RUNNING
        case State.UNMARKED if age_ms <= max(keep_ms, UNMARKED_MS_MIN):
            return Reason.RUNNING
        case State.UNREADABLE:
            return Reason.UNREADABLE
        case State.COMPLETE | State.DAMAGED if age_ms <= keep_ms:
            return Reason.RECENT
        case State.COMPLETE | State.DAMAGED if origin not in (None, backup.origin):
            return Reason.FOREIGN
    return None


def _possible_parents(backup: Stored, backups: Sequence[Stored]) -> list[str]:
    if backup.state is State.UNREADABLE:
        return [each.name for each in backups if each.name < backup.name]
    if backup.state is State.UNMARKED:
        return [each.name for each in backups if each.name < backup.name and each.origin is not None][-1:]
    return [backup.parent] if backup.parent else []
