"""Finds, lists and verifies the backups in a target, which is a folder or a URL. Needs no cluster.

An incremental backup needs its parent, and so on back to a full one: its chain.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from typing import Final, NamedTuple

from kvstore.client.backup.blocks import check_file, read_block
from kvstore.client.backup.manifest import FILE_NAME, Block, Manifest, PartitionCopy, read_manifest
from kvstore.client.backup.markers import SUFFIX
from kvstore.client.backup.results import (
    BackupInfo,
    BackupProgress,
    Location,
    ProgressCallback,
    format_timestamp,
    time_of,
)
from kvstore.client.backup.targets import Target, open_target
from kvstore.core.errors import BackupError, MissingFile
from kvstore.core.text_format import format_names

_NAME: Final = re.compile(r"\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{4}")


def name_of(timestamp: int, random_bits: int) -> str:
    """Return the name of a backup that begins at a timestamp. Names are in the order of time.

    >>> name_of(1_500 << 16, 0xBEEF)
    '19700101T000001.500Z-beef'
    """
    return f"{re.sub('[-:]', '', format_timestamp(timestamp))}-{random_bits:04x}"


def began_ms_of(name: str) -> int:
    """Return the time in the name of a backup. Raises BackupError.

    >>> began_ms_of('19700101T000001.500Z-beef')
    1500
    """
    try:
        return round(datetime.fromisoformat(name.partition("-")[0]).timestamp() * 1000)
    except ValueError as error:
        raise BackupError(f"{name} is named like a backup, but has no valid time: move it out of the target") from error


class Layer(NamedTuple):
    """A partition in one backup."""

    manifest: Manifest
    copy: PartitionCopy


class Catalog:
    """The backups in a target. Its methods block, and raise BackupError."""

    def __init__(self, target: Target) -> None:
        self.target = target
        listed = target.names()
        self.names = [name for name in listed if _NAME.fullmatch(name)]
        """Complete or not, oldest first."""
        stems = (name.removesuffix(SUFFIX) for name in listed if name.endswith(SUFFIX))
        self.marked = set(filter(_NAME.fullmatch, stems))
        """The backups with the marker file of a running backup (`markers.py`). They may have no folder yet."""
        self._manifests: dict[str, Manifest] = {}

    def check_not_empty(self) -> None:
        if self.names:
            return
        outer, _, last = str(self.target).rpartition("/")
        hint = f": it is one backup itself; name the target {outer or '.'} instead" if _NAME.fullmatch(last) else ""
        raise BackupError(f"{self.target} contains no backup{hint}")

    def find(self, name: str) -> Manifest | None:
        """Return the manifest of a backup; None if it has none."""
        if name not in self._manifests:
            try:
                self._manifests[name] = read_manifest(self.target, name)
            except MissingFile:
                return None
        return self._manifests[name]

    def get(self, name: str) -> Manifest:
        """Return the manifest of a complete backup."""
        if name not in self.names:
            raise BackupError(f"{self.target} has no backup {name}; the newest are {format_names(self.names[-5:])}")
        manifest = self.find(name)
        if manifest is None:
            raise BackupError(
                f"{self.target.describe(f'{name}/{FILE_NAME}')} is missing: the backup was interrupted, or is still "
                "being written"
            )
        return manifest

    def newest_first(self, before: str = "") -> Iterator[Manifest]:
        """Yield the complete backups, or those that began before the one with this name."""
        return filter(None, (self.find(name) for name in reversed(self.names) if not before or name < before))

    def chain(self, manifest: Manifest) -> Iterator[Manifest]:
        """Yield a backup and those that it needs, newest first."""
        yield manifest
        while manifest.parent:
            parent = self.find(manifest.parent) if manifest.parent < manifest.name else None
            if parent is None:
                missing = self.target.describe(f"{manifest.parent}/{FILE_NAME}")
                raise BackupError(f"{missing} is missing, and the incremental backup {manifest.name} needs it")
            yield (manifest := parent)

    def layers(self, manifest: Manifest, keyspace_id: int, partition: int) -> list[Layer]:
        """Return the copies of a partition that a restore needs, newest first. The last one has all rows."""
        layers = []
        for each in self.chain(manifest):
            keyspace = each.keyspace(keyspace_id)
            if keyspace is None:
                break
            layers.append(Layer(each, keyspace.partitions[partition]))
            if layers[-1].copy.kind == "whole":
                return layers
        raise BackupError(f"the backups that {self.target.describe(manifest.name)} needs lack one of its keyspaces")

    def describe(self, name: str) -> BackupInfo:
        """Return what the manifest says of a backup. Raises BackupError only for an outage."""
        try:
            manifest = self.find(name)
        except BackupError as error:
            return _with_problem(BackupInfo(name, "incomplete"), _unless_outage(error))
        if manifest is None:
            return BackupInfo(name, "incomplete", problems=(f"{self.target.describe(name)} has no {FILE_NAME}",))
        return info_of(manifest)


def _unless_outage(error: BackupError) -> BackupError:
    """Return the problem of a file. Raise the error if it is an outage, which says nothing about the file."""
    if error.facts.get("is_outage"):
        raise error
    return error


def _with_problem(info: BackupInfo, problem: BackupError) -> BackupInfo:
    may_be_intact = problem.facts.get("is_unreadable") and info.state != "damaged"
    return replace(info, state="unreadable" if may_be_intact else "damaged", problems=(*info.problems, str(problem)))


def info_of(manifest: Manifest) -> BackupInfo:
    timestamps = [
        min(copy.earliest, manifest.instant) for keyspace in manifest.keyspaces for copy in keyspace.partitions
    ]
    return BackupInfo(
        manifest.name,
        "complete",
        manifest.cluster,
        time_of(manifest.instant),
        time_of(max(timestamps, default=manifest.instant)),
        manifest.parent,
        tuple(keyspace.name for keyspace in manifest.named_keyspaces),
        sum(manifest.files),
        tuple(manifest.warnings),
    )


def list_backups(target: Location) -> list[BackupInfo]:
    """Return the backups in a folder or at a URL, oldest first. Only their manifests are read.

    Raises BackupError if the target cannot be read.
    """
    catalog = Catalog(open_target(target))
    return _with_missing_parents(catalog, {name: catalog.describe(name) for name in catalog.names})


def verify_backups(target: Location, backup: str = "", *, progress: ProgressCallback | None = None) -> list[BackupInfo]:
    """Read and check all files of the backups in a target, or of one backup and those that it needs.

    Return them oldest first; those that cannot be restored have `problems`. Raises BackupError if there is none,
    or if the target cannot be read.
    """
    catalog = Catalog(open_target(target))
    catalog.check_not_empty()
    if backup and backup not in catalog.names:
        catalog.get(backup)  # raises the error for an unknown name

    # From the newest to the oldest, so that `backup` can follow the chain of its parents.
    infos: dict[str, BackupInfo] = {}
    for name in reversed(catalog.names):
        if not backup or name == backup:
            infos[name] = catalog.describe(name)
            backup = backup and (infos[name].parent or backup)

    total = sum(info.size_bytes for info in infos.values())
    done = 0
    for name in [name for name, info in infos.items() if info.state == "complete"]:
        for size, problem in check_files(catalog.target, catalog.get(name)):
            if problem:
                infos[name] = _with_problem(infos[name], problem)
            done += size
            if progress is not None:
                progress(BackupProgress(done, total, done))

    return _with_missing_parents(catalog, infos)


def check_files(target: Target, manifest: Manifest) -> Iterator[tuple[int, BackupError | None]]:
    """Yield the size of each data file, and its first problem if it has one. Raises BackupError."""
    blocks: list[list[Block]] = [[] for _ in manifest.files]
    for keyspace in manifest.keyspaces:
        for block in (block for copy in keyspace.partitions for block in copy.pages + copy.log):
            blocks[block.file].append(block)
        if keyspace.claims is not None:
            blocks[keyspace.claims.file].append(keyspace.claims)
    for file, size in enumerate(manifest.files):
        try:
            check_file(target, manifest, file)
            for block in sorted(blocks[file]):
                read_block(target, manifest, block)
        except BackupError as error:
            yield size, _unless_outage(error)
        else:
            yield size, None


def _with_missing_parents(catalog: Catalog, infos: dict[str, BackupInfo]) -> list[BackupInfo]:
    """Return the backups oldest first. One whose parent cannot be restored gets a problem, too."""
    for name in sorted(infos):
        info = infos[name]
        parent = infos.get(info.parent)
        if info.parent and (parent is None or parent.problems):
            cause = "is missing" if parent is None else f"is {parent.state}"
            problem = f"{catalog.target.describe(info.parent)} {cause}, and the incremental backup {name} needs it"
            is_unreadable = parent is not None and parent.state == "unreadable"
            infos[name] = _with_problem(info, BackupError(problem, is_unreadable=is_unreadable))
    return [infos[name] for name in sorted(infos)]
