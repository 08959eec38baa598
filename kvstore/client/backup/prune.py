"""Removes old and interrupted backups from a target. Needs no cluster. `retention.py` decides which ones.

One listing of the target shows the backups and the marker files of running ones (`markers.py`). A backup that begins
later continues the newest listed backup, or one that was running, and both are kept. So a prune needs no lock, and may
run beside backups and other prunes.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from kvstore.client.backup import markers, retention
from kvstore.client.backup.catalog import Catalog, began_ms_of, check_files
from kvstore.client.backup.manifest import FILE_NAME
from kvstore.client.backup.results import Location
from kvstore.client.backup.retention import Reason, State, Stored
from kvstore.client.backup.targets import Target, open_target
from kvstore.client.basics.deadlines import Duration, clocks, seconds_of
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import BackupError
from kvstore.core.ids import origin_of

_OWN_FILE: Final = re.compile(rf"(\d+\.data|{re.escape(FILE_NAME)})(\.part)?")


@dataclass(frozen=True, slots=True)
class PruneResult:
    """What a prune has removed, or would remove."""

    removed: tuple[str, ...]
    kept: dict[str, str]
    """The other backups, each with the reason."""
    size_bytes: int
    """Of the complete backups among the removed ones."""
    problems: tuple[str, ...] = ()
    """Damage that the prune has found; each names a file."""


def prune_backups(target: Location, *, keep: Duration, dry_run: bool = False) -> PruneResult:
    """Remove the backups that are older than `keep` (seconds, or text like `14d`), and interrupted ones.

    The newest intact backup stays whatever its age, and is verified first. So do running backups, and all that a kept
    one needs. With `dry_run` nothing is removed. Raises BackupError; a prune that has failed can be repeated.
    """
    keep_ms = round(seconds_of(keep, "keep") * 1000)
    catalog = Catalog(open_target(target))
    if not catalog.marked:
        catalog.check_not_empty()
    return Prune(catalog, keep_ms).run(dry_run=dry_run)


class Prune:
    """One prune. Its methods block.

    A scheduled prune has an `origin`, the id of its cluster, and removes no complete backup of another cluster. It runs
    after every backup, so it reads and reports the recent backups only if there is something to remove.
    """

    def __init__(
        self, catalog: Catalog, keep_ms: int, origin: int | None = None, on_progress: Callable[[], None] = lambda: None
    ) -> None:
        self._catalog = catalog
        self._keep_ms = keep_ms
        self._origin = origin
        self._on_progress = on_progress
        self._now_ms = round(clocks.get().wall() * 1000)
        self._problems: list[str] = []
        self._verified: set[str] = set()
        self._expired_markers: list[str] = []
        self._backups: dict[str, Stored] = {}

        names = sorted({*catalog.names, *catalog.marked})
        if origin is None or self._is_any_due(names):
            self._backups = {name: self._backups.get(name) or self._describe(name) for name in names}

    def run(self, *, dry_run: bool = False) -> PruneResult:
        """Raises BackupError."""
        # A backup that fails the verification replaces no older one, so the decision is made again.
        while True:
            backups = list(self._backups.values())
            kept = retention.kept_backups(backups, self._now_ms, self._keep_ms, self._origin)
            removed = retention.removal_order(backups, kept)
            complete = [name for name in removed if self._backups[name].origin is not None]
            if not complete or self._verify_latest(kept):
                break

        size_bytes = sum(sum(self._catalog.get(name).files) for name in complete)
        if not dry_run:
            for name in removed:
                _remove_backup(self._catalog.target, name)
                self._on_progress()
            for name in self._expired_markers:
                self._catalog.target.remove(name + markers.SUFFIX)

        reasons = {name: reason.value for name, reason in kept.items()}
        return PruneResult(tuple(sorted(removed)), reasons, size_bytes, tuple(self._problems))

    def has_found_damage(self, name: str) -> bool:
        """Return whether a data file of this backup or of an ancestor has failed the verification."""
        unvisited = dict(self._backups)  # another prune may have removed the backup, or some of its ancestors
        while (backup := unvisited.pop(name, None)) is not None:
            if backup.state is State.DAMAGED:
                return True
            name = backup.parent
        return False

    def _is_any_due(self, names: list[str]) -> bool:
        """Return whether any backup could be removed.

        This reads only the marked backups, and all up to the first recent one that replaces those before it.
        """
        is_replaced = False
        for name in names:
            if not is_replaced or name in self._catalog.marked:
                backup = self._backups[name] = self._describe(name)
                is_recent = self._now_ms - backup.time_ms <= self._keep_ms
                is_replaced |= is_recent and backup.origin == self._origin and backup.only is None

        kept = retention.kept_backups(list(self._backups.values()), self._now_ms, self._keep_ms, self._origin)
        return len(kept) < len(self._backups)

    def _describe(self, name: str) -> Stored:
        began_ms = began_ms_of(name)
        try:
            return self._read(name, began_ms)
        except BackupError as error:
            if error.facts.get("is_outage"):
                raise
            self._problems.append(f"{error}; all earlier backups are kept until you delete it")
            return Stored(name, State.UNREADABLE, began_ms)

    def _read(self, name: str, began_ms: int) -> Stored:
        is_marked = name in self._catalog.marked
        if is_marked:
            marker = markers.read_marker(self._catalog.target, name)
            if marker is None:
                return Stored(name, State.UNREADABLE, began_ms)
            if marker.expires_ms > self._now_ms:
                return Stored(name, State.RUNNING, began_ms, marker.parent)
            self._expired_markers.append(name)
        manifest = self._catalog.find(name)
        if manifest is None:
            return Stored(name, State.INTERRUPTED if is_marked else State.UNMARKED, began_ms)
        only = frozenset(keyspace.name for keyspace in manifest.named_keyspaces) if manifest.is_partial else None
        instant_ms = wall_of(Timestamp(manifest.instant))
        return Stored(name, State.COMPLETE, instant_ms, manifest.parent, origin_of(manifest.timeline), only)

    def _verify_latest(self, kept: dict[str, Reason]) -> bool:
        """Read the backups that replace the removed ones. Return False at the first damaged one."""
        candidates = retention.restorable(list(self._backups.values()))
        latest = [name for name, reason in kept.items() if reason is Reason.LATEST and name in candidates]
        for name in latest:
            if self._origin in (None, self._backups[name].origin):
                chain = self._catalog.chain(self._catalog.get(name))
                if not all(self._verify(each.name) for each in chain if each.name not in self._verified):
                    return False
        return True

    def _verify(self, name: str) -> bool:
        for _, problem in check_files(self._catalog.target, self._catalog.get(name)):
            self._on_progress()
            if problem:
                self._problems.append(str(problem))
                self._backups[name] = replace(self._backups[name], state=State.DAMAGED)
                return False
        self._verified.add(name)
        return True


def _remove_backup(target: Target, name: str) -> None:
    """The manifest goes first, so that a partly removed backup is never restored. Files of other programs stay."""
    target.remove(f"{name}/{FILE_NAME}")
    for file in filter(_OWN_FILE.fullmatch, target.names(name)):
        target.remove(f"{name}/{file}")
    target.remove_empty_folder(name)
